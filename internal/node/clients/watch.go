package clients

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
)

// maxUnserved is how long a node without a quorum remains a home. It exceeds the duration of a view
// change, and leaves its clients most of a lease to attach elsewhere.
const maxUnserved = 3 * time.Second

// maxForgotten bounds the records of revoked clients that one tick deletes.
const maxForgotten = 8

var (
	errStopping = errs.New(errs.Unavailable, "the node is stopping")
	// errNewKeys makes a client connect again, and so learn of the new authority.
	errNewKeys = errs.New(errs.Unavailable, "the node has replaced its keys")
)

// Run sends heartbeats and updates, and expires silent clients, until ctx ends. It then closes all
// connections and waits for them.
func (s *Server) Run(ctx context.Context) {
	ticker := time.NewTimer(clientlink.Interval)
	defer ticker.Stop()
	defer s.stop()
	for {
		registryChanged, routesChanged := s.inform()
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			ticker.Reset(tasks.Aligned(clientlink.Interval))
			s.tick(ctx)
		case <-s.wake:
		case <-registryChanged:
		case <-routesChanged:
		}
	}
}

func (s *Server) stop() {
	s.mu.Lock()
	for _, c := range s.conns {
		c.Close(errStopping)
	}
	s.conns = nil
	s.closeProgramsLocked(errStopping)
	s.mu.Unlock()
	s.serving.Wait()
}

// inform closes the connections that are no longer authorized (CN2), and sends changes to the
// clients whose home this node is. It returns channels that are closed when it is due again.
func (s *Server) inform() (registryChanged, routesChanged <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var placement []byte
	if len(s.conns) > 0 { // before the roll: a fenced client must not learn of a group that lacks its fence
		placement, routesChanged = s.cfg.Backend.Placement()
	}
	l := s.roll()
	trust := s.cfg.Trust()
	s.informProgramsLocked(l, trust)
	var cluster []byte
	latest := rpc.Marshal(s.cfg.Root.Landmark())
	for id, c := range s.conns {
		switch r := l.records[id]; {
		case r == nil || r.Revoked || r.Incarnation != c.incarnation || l.fenced[id] >= c.mount:
			c.Close(errs.New(errs.AccessDenied, "the mount was revoked, replaced or fenced"))
		case c.hello.Authority != trust.Authority:
			c.Close(errNewKeys)
		case !c.home:
		case r.Home != s.cfg.Self || s.unserved >= maxUnserved:
			c.home = false
			c.Send(clientlink.KindDisown, nil)
		default:
			if cluster == nil {
				cluster = s.encodeCluster(l, trust)
			}
			c.sendChanged(clientlink.KindLandmark, &c.landmark, latest)
			c.sendChanged(clientlink.KindCluster, &c.cluster, cluster)
			c.sendChanged(clientlink.KindPlacement, &c.placement, placement)
		}
	}
	return l.changed, routesChanged
}

func (s *Server) encodeCluster(l *roll, trust identity.Trust) []byte {
	v := s.cfg.Backend.View()
	return rpc.Marshal(clientlink.Cluster{
		Nodes: v.Nodes, Members: slices.Concat(v.Members, l.members), Silent: slices.Sorted(maps.Keys(v.Silent)),
		LastClient: l.last, Trust: trust,
	})
}

// sendChanged sends body unless it equals *last, the previous frame of its kind.
func (c *conn) sendChanged(kind clientlink.Kind, last *[]byte, body []byte) {
	if body != nil && !bytes.Equal(*last, body) {
		*last = body
		c.Send(kind, body)
	}
}

// tick accounts for one clientlink.Interval (CN4).
func (s *Server) tick(ctx context.Context) {
	v := s.cfg.Backend.View()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tickProgramsLocked()
	heard := make(map[ids.NodeID]time.Duration, len(s.conns))
	for id, c := range s.conns {
		heard[id] = c.Tick()
		if heard[id] >= clientlink.Lease {
			c.Close(errs.New(errs.Unavailable, "the client is silent"))
		}
	}
	if !v.Serving {
		s.unserved += clientlink.Interval
		if s.unserved >= maxUnserved {
			s.silence = nil // clients cannot attach without a quorum, so they get a new lease
		}
		return
	}
	s.unserved = 0
	for _, c := range s.conns {
		s.noteConnectionLocked(ctx, c)
	}
	now := s.cfg.Clock()
	maps.DeleteFunc(s.buildReported, func(_ ids.NodeID, at time.Time) bool { return now.Sub(at) >= buildReportPeriod })
	for c := range s.programs {
		s.noteConnectionLocked(ctx, c)
	}
	leader := v.InView[0] == s.cfg.Self
	before := s.silence
	s.silence = map[ids.NodeID]time.Duration{}
	l := s.roll()
	mayForget := leader && len(v.InView) == len(v.Nodes)
	for id, r := range l.records {
		switch {
		case r.Revoked && !r.ended() && leader:
			s.write(ctx, id, func(ctx context.Context) error { return s.Revoke(ctx, id) })
		case r.Revoked && mayForget && id != l.last && now.Sub(r.Since) > retention && len(s.busy) < maxForgotten:
			s.write(ctx, id, func(ctx context.Context) error { return s.forget(ctx, r) })
		case r.live() && (r.Home == s.cfg.Self || leader && !slices.Contains(v.InView, r.Home)):
			silence, connected := heard[id]
			if !connected {
				silence = before[id] + clientlink.Interval
			}
			s.silence[id] = silence
			if silence >= clientlink.Lease {
				s.write(ctx, id, func(ctx context.Context) error { return s.expire(ctx, r) })
			}
		}
	}
}

// buildReportPeriod is how often a node may try to replace an older release in the record of its program.
const buildReportPeriod = time.Minute

// noteConnectionLocked records that a client has followed a rotation of the keys, or that a program runs
// another release. It does not wait, because all clients reconnect at once after a rotation.
func (s *Server) noteConnectionLocked(ctx context.Context, c *conn) {
	r := s.roll().records[c.hello.Client]
	if r == nil {
		return
	}
	upgraded := c.hello.Action == clientlink.Call && !s.busy[r.ID] && s.buildIsDueLocked(r, c.hello.Build)
	if upgraded {
		s.buildReported[r.ID] = s.cfg.Clock()
		upgraded = s.charge(payer{client: r.ID}, requestCost) == nil
	}
	if upgraded || r.Generation < c.generation {
		s.write(ctx, r.ID, func(ctx context.Context) error {
			return s.update(ctx, r.ID, func(r *record) error {
				r.Generation = max(r.Generation, c.generation)
				if upgraded {
					r.Build = c.hello.Build
				}
				return nil
			})
		})
	}
}

// buildIsDueLocked reports whether the node should now put a process's build into the record r of its program.
//
// Several processes of one program may run different releases, and the record should have the oldest. So the node
// reports an older format at once. Any other release may replace the recorded one only if no process on this node
// runs that. A process on another node would write it back, so the node tries only now and then: each write uses
// up some of the ration that also admits the program's calls.
func (s *Server) buildIsDueLocked(r *record, b dataformat.Build) bool {
	if b.Formats.Newest < r.Build.Formats.Newest {
		return true
	}
	if _, recently := s.buildReported[r.ID]; recently || b == r.Build {
		return false
	}
	for c := range s.programs {
		if c.hello.Client == r.ID && c.hello.Build == r.Build {
			return false
		}
	}
	return true
}

// write runs fn in the background, unless an earlier one for the same client is running. The next
// tick retries after a failure. The caller holds s.mu.
func (s *Server) write(ctx context.Context, id ids.NodeID, fn func(context.Context) error) {
	if s.busy[id] {
		return
	}
	s.busy[id] = true
	s.serving.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		if err := fn(ctx); err != nil {
			s.cfg.Logger.Debug("failed to update a client's record", "client", id.ClientNumber(), "reason", err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.busy, id)
	})
}
