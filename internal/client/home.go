package client

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/mountcall"
	"dfs/internal/client/dial"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
)

// maxHomeBackoff bounds the pause between attempts to find a home, which count against the lease.
const maxHomeBackoff = 250 * time.Millisecond

// keepHome attaches the client to another node whenever it loses its home.
func (s *session) keepHome() {
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.homeless:
		}
		for backoff := dial.MinBackoff; !s.tryAttach(); backoff = min(2*backoff, maxHomeBackoff) {
			if !tasks.Sleep(s.ctx, backoff) {
				return
			}
		}
	}
}

// tryAttach asks one of the connected nodes to become the home. If that fails, it dials two more.
func (s *session) tryAttach() bool {
	s.mu.Lock()
	s.home = 0
	if connected := slices.Collect(maps.Keys(s.links)); len(connected) > 0 {
		s.home = connected[rand.IntN(len(connected))]
	}
	select {
	case <-s.homeless: // concerns the previous candidate
	default:
	}
	home := s.home
	s.mu.Unlock()
	if home != 0 {
		_, err := clientlink.Attach.Call(s.ctx, s.to(home), rpc.None{})
		s.mu.Lock()
		if s.home == home { // otherwise it has been lost already, and keepHome will try again
			s.problem = err
		}
		s.mu.Unlock()
		if err == nil {
			s.log.Info("attached to another home", "home", home)
			return true
		}
		s.endIfRefused(err)
	}
	s.Dial(s.first.Node) // no other may be known yet
	nodes := s.cluster.Load().Nodes
	for _, i := range rand.Perm(len(nodes))[:min(len(nodes), 2)] {
		s.Dial(nodes[i].Node)
	}
	return false
}

// loseHome starts the search for a new home if node is the present one.
func (s *session) loseHome(node ids.NodeID, reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if node == s.home {
		if s.problem == nil {
			s.homeLost = time.Now()
		}
		s.home = 0
		s.problem = reason
		tasks.Poke(s.homeless)
	}
}

// noteProblem records a failure as the reason why there is no home, if there is none.
func (s *session) noteProblem(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.problem != nil {
		s.problem = err
	}
}

// currentHome returns the home node, or why there is none.
func (s *session) currentHome() (ids.NodeID, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.problem != nil {
		return 0, s.problem
	}
	return s.home, nil
}

// learn applies an update, unless its sender is no longer the home.
func (s *session) learn(from ids.NodeID, kind clientlink.Kind, body []byte) error {
	s.learning.Lock()
	defer s.learning.Unlock()
	s.mu.Lock()
	current := from == s.home
	s.mu.Unlock()
	if !current {
		return nil
	}
	if kind == clientlink.KindPlacement {
		return s.place(body)
	}
	c, err := rpc.Unmarshal[clientlink.Cluster](body)
	if err == nil {
		s.cluster.Store(&c)
		tasks.Poke(s.clusterChanged)
	}
	return err
}

// toHome is the transport for requests to the home. It fails with errs.Unavailable if there is none.
func (s *session) toHome(ctx context.Context, request []byte) ([]byte, error) {
	home, err := s.currentHome()
	if err != nil {
		return nil, errs.New(errs.Unavailable, "the client has no home node: %v", err)
	}
	return s.to(home)(ctx, request)
}

// ask sends a request to the home, and retries until a node answers it. It fails with
// errs.Interrupted if ctx ends first.
func ask[Req any](ctx context.Context, s *session, method rpc.Method[Req, rpc.None], req Req) error {
	for backoff := dial.MinBackoff; s.ctx.Err() == nil; backoff = min(2*backoff, maxHomeBackoff) {
		_, err := method.Call(ctx, s.toHome, req)
		if !errors.Is(err, errs.Unavailable) {
			return err
		}
		if !tasks.Sleep(ctx, backoff) {
			return errs.New(errs.Interrupted, "waiting for a node: %v", err)
		}
	}
	return context.Cause(s.ctx)
}

// maxWatchRequests leaves room for other requests among those that a node serves at once.
const maxWatchRequests = clientlink.MaxRequests / 2

// watch implements fusefs.Config.Watch by asking the home.
func (s *session) watch(ctx context.Context, req mountcall.WatchRequest) (mountcall.WatchReply, error) {
	select {
	case s.watching <- struct{}{}:
		defer func() { <-s.watching }()
	case <-ctx.Done():
		return mountcall.WatchReply{}, errs.Interrupted
	}
	req.Path = "" // the mount has resolved it, and it may be longer than a request
	return mountcall.Watch.Method.Call(ctx, s.toHome, req)
}

// Members returns the nodes and clients that may have files open, in ascending order.
func (s *session) Members() []ids.NodeID { return slices.Clone(s.cluster.Load().Members) }

// Silent reports whether the locks of a node or of another client may be revoked.
func (s *session) Silent(holder ids.NodeID) bool {
	c := s.cluster.Load()
	if !holder.IsClient() {
		return slices.Contains(c.Silent, holder)
	}
	return holder <= c.LastClient && !slices.Contains(c.Members, holder)
}

// Fence asks the home to fence a lock holder. It fails with errs.NotPermitted unless the holder is
// silent.
func (s *session) Fence(ctx context.Context, holder ids.NodeID, incarnation uint32) error {
	return ask(ctx, s, clientlink.Fence, clientlink.Holder{ID: holder, Incarnation: incarnation})
}
