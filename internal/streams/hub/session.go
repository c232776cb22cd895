package hub

import (
	"cmp"
	"container/list"
	"context"
	"maps"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// A localSession implements session.Session, whose documentation is the contract of its methods.
type localSession struct {
	hub     *Hub
	self    streams.MemberID
	handler session.Handler
	done    chan struct{} // closed under Hub.mu

	// These are guarded by Hub.mu.
	hooks  list.List // of func(), which Close calls
	joined map[streams.ID]bool
}

var errEnded = errs.New(errs.Unavailable, "the session has ended")

func (s *localSession) Self() streams.MemberID { return s.self }

func (s *localSession) Done() <-chan struct{} { return s.done }

func (s *localSession) Close() {
	h := s.hub
	h.mu.Lock()
	if tasks.Closed(s.done) {
		h.mu.Unlock()
		return
	}
	close(s.done)
	delete(h.sessions, s.self.Session)
	h.mu.Unlock()

	// Nothing changes hooks and joined any more.
	for e := s.hooks.Front(); e != nil; e = e.Next() {
		e.Value.(func())()
	}
	byName := func(a, b streams.ID) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Shard, b.Shard)) }
	for _, id := range slices.SortedFunc(maps.Keys(s.joined), byName) {
		h.evictLater(eviction{id, s.self})
	}
}

// onEnd calls fn when the session ends, or at once if it has (HB6). It differs from
// context.AfterFunc in that it starts no goroutine. stop prevents the call, and returns false if it
// is too late for that.
func (s *localSession) onEnd(fn func()) (stop func() bool) {
	mu := &s.hub.mu
	mu.Lock()
	if tasks.Closed(s.done) {
		mu.Unlock()
		fn()
		return func() bool { return false }
	}
	e := s.hooks.PushBack(fn)
	mu.Unlock()
	return func() bool {
		mu.Lock()
		defer mu.Unlock()
		if tasks.Closed(s.done) {
			return false
		}
		s.hooks.Remove(e)
		return true
	}
}

// run calls fn with a context that also ends with the session.
func (s *localSession) run(ctx context.Context, fn func(context.Context) error) error {
	if tasks.Closed(s.done) {
		return errEnded
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer s.onEnd(cancel)()
	err := fn(ctx)
	if err != nil && s.hub.router.Err() != nil {
		s.hub.Close()
	}
	if err != nil && tasks.Closed(s.done) {
		return errEnded
	}
	return err
}

// query answers q for the session.
func (s *localSession) query(ctx context.Context, q query) (a answer, err error) {
	if err := streams.CheckName(q.stream.Name); err != nil {
		return answer{}, err
	}
	err = s.run(ctx, func(ctx context.Context) error {
		a, err = s.hub.query(ctx, q)
		return err
	})
	return a, err
}

func (s *localSession) Read(
	ctx context.Context, id streams.ID, after streams.Position, eager bool,
) ([]streams.Entry, error) {
	a, err := s.query(ctx, query{kind: queryRead, stream: id, at: after, eager: eager})
	return a.entries, err
}

func (s *localSession) Head(ctx context.Context, id streams.ID, settled hlc.Timestamp) (streams.Position, error) {
	if h := s.hub; settled != 0 {
		err := s.run(ctx, func(ctx context.Context) error {
			return h.patiently(ctx, func() error {
				return h.router.AwaitAt(ctx, h.subgroup(id), settled)
			})
		})
		if err != nil {
			return streams.Position{}, err
		}
	}
	a, err := s.query(ctx, query{kind: queryHead, stream: id})
	return a.state.Head, err
}

func (s *localSession) CheckTime(_ context.Context, t hlc.Timestamp) error {
	if check := s.hub.cfg.CheckTime; check != nil {
		return check(t)
	}
	return nil
}

func (s *localSession) State(ctx context.Context, id streams.ID) (streams.State, error) {
	a, err := s.query(ctx, query{kind: queryState, stream: id})
	return a.state, err
}

func (s *localSession) Section(ctx context.Context, id streams.ID, snapshot hlc.Timestamp, i uint32) ([]byte, error) {
	a, err := s.query(ctx, query{kind: querySection, stream: id, at: streams.Position{Time: snapshot}, index: i})
	return a.section, err
}

func (s *localSession) Sync(ctx context.Context, id streams.ID, upTo streams.Position) error {
	_, err := s.query(ctx, query{kind: querySync, stream: id, at: upTo})
	return err
}

func (s *localSession) Local(_ context.Context, all []streams.ID) ([]bool, error) {
	if tasks.Closed(s.done) {
		return nil, errEnded
	}
	h := s.hub
	local := make([]bool, len(all))
	for i, id := range all {
		g, _ := h.router.Locate(h.subgroup(id))
		local[i] = h.replica(g) != nil || slices.Contains(h.router.Routes().Nodes[g], h.cfg.Self)
	}
	return local, nil
}
