package client

import (
	"context"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/fs/fsstore"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/sched"
	"dfs/internal/rpc"
	"dfs/shards"
	"dfs/shards/placement"
	"dfs/shards/router"
)

// A remote is the store of one incarnation, and implements fsstore.Cluster for it.
type remote struct {
	*session
	router *router.Router
	store  *fsstore.Store

	layout    atomic.Pointer[layout]
	routed    chan struct{} // closed once layout is set
	setRouted func()
}

// layout is what the client derives from a placement.Map.
type layout struct {
	space     placement.Space
	namespace []ids.Subgroup
	preferred []ids.Subgroup
	roomy     [][]ids.Subgroup
}

// newRemote creates the router and the store, and starts s. The caller must call close.
func newRemote(s *session, c *config.Config, journal *os.File) *remote {
	w := &s.first.Welcome
	r := &remote{session: s, routed: make(chan struct{})}
	r.setRouted = sync.OnceFunc(func() { close(r.routed) })
	r.layout.Store(&layout{})
	cfg := router.Config{
		Self: w.Client, Incarnation: w.Incarnation, Shards: w.Shards, Send: s.Send, Dial: s.Dial, OnFenced: s.end,
		Query: fsstore.Query, Timeout: time.Duration(c.Soft), Monotonic: sched.SinceBoot, Logger: s.log,
		Seen: s.dialer.Seen,
	}
	r.router = router.New(cfg)
	r.store = fsstore.New(fsstore.Config{
		Router: r.router, Cluster: r, Self: w.Client, Incarnation: w.Mount, Shards: w.Shards,
		Clock: s.dialer.Clock, NoLeases: c.Leases == config.NoLeases, WriteBack: c.Leases == config.WriteBack,
		Logger: s.log, Journal: journal,
	})
	s.running.Go(func() { r.router.Run(s.ctx) })
	s.start(r.router, r.setPlacement)
	s.running.Go(r.reportLosses)
	return r
}

// reportLosses keeps the home informed of the mount's losses, because a client has no metrics of its own.
func (r *remote) reportLosses() {
	var reported control.Losses
	var reportedTo *link
	tasks.Every(r.ctx, clientlink.Interval, func() {
		losses := r.store.LossStats()
		r.mu.Lock()
		home := r.links[r.home]
		r.mu.Unlock()
		if losses.Count == 0 || losses == reported && home == reportedTo {
			return
		}
		if _, err := clientlink.ReportLosses.Call(r.ctx, r.toHome, losses); err == nil {
			reported = losses
			reportedTo = home
		}
	})
}

// close fails the calls in flight and closes the connections. It is idempotent.
func (r *remote) close() {
	if rolledBack(r.session) != nil { // the router may not have heard of it
		r.store.Losses().Close(true)
	}
	r.store.Close()
	r.session.close()
}

// setPlacement applies an encoded placement.Map.
func (r *remote) setPlacement(body []byte) error {
	m, err := rpc.Unmarshal[placement.Map](body)
	if err != nil {
		return err
	}
	if len(m.Owner) != r.first.Shards+1 {
		return errs.New(errs.Invalid, "received the routes of %d subgroups", len(m.Owner))
	}
	r.router.SetRoutes(router.Routes{Owner: m.Owner, Nodes: m.Nodes, Full: m.Full(), Born: m.Born, Undone: m.Undone})
	preferred := m.Preferred(r.first.Client, r.PreferredShards())
	r.layout.Store(&layout{m.Space(), m.NamespaceShards(), preferred, m.Roomy()})
	r.setRouted()
	return nil
}

// awaitRoutes waits until the home has described the cluster.
func (r *remote) awaitRoutes(ctx context.Context) error {
	select {
	case <-r.routed:
		return nil
	case <-r.ctx.Done():
		return context.Cause(r.ctx)
	case <-ctx.Done():
		if errors.Is(ctx.Err(), context.Canceled) {
			return ctx.Err()
		}
		return errs.New(errs.Unavailable, "timed out waiting for the layout of the cluster")
	}
}

// RoomyShards returns the data shards for the bytes of large files; see placement.Map.Roomy.
func (r *remote) RoomyShards() [][]ids.Subgroup { return r.layout.Load().roomy }

// PreferredShards returns the data shards for new files, or nil if any will do.
func (r *remote) PreferredShards() []ids.Subgroup { return r.layout.Load().preferred }

// NamespaceShards returns those for single small files; see placement.Map.NamespaceShards.
func (r *remote) NamespaceShards() []ids.Subgroup { return r.layout.Load().namespace }

// Absent returns nil. Only nodes delete orphans, and need to know the absent mounts.
func (r *remote) Absent() []ids.NodeID { return nil }

// Capacity returns the space of the cluster.
func (r *remote) Capacity() shards.Capacity { return shards.Capacity(r.layout.Load().space) }
