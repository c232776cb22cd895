package hub

import (
	"context"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/shards/group"
	"dfs/views"
)

// An eviction names a member that must leave a stream.
type eviction struct {
	stream streams.ID
	member streams.MemberID
}

// sweeper is the state of the search for dead members. It is guarded by Hub.mu.
type sweeper struct {
	due, running bool
	evicting     map[eviction]bool // those under way; true if one has been requested again meanwhile
}

// dead reports whether a member has ended or is cut off, according to the last view.
func (h *Hub) dead(m streams.MemberID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if m.Node == h.cfg.Self {
		return m.Incarnation < h.cfg.Incarnation || m.Incarnation == h.cfg.Incarnation && h.sessions[m.Session] == nil
	}
	i := slices.IndexFunc(h.view, func(v views.Member) bool { return v.Node == m.Node })
	return h.view != nil && (i < 0 || h.view[i].Incarnation > m.Incarnation)
}

// refreshView waits until the node is in the root group's current view. With an older one, dead
// would accuse the nodes that have returned since.
func (h *Hub) refreshView(ctx context.Context) error {
	for {
		root := h.replica(group.Root)
		if root == nil {
			return nil
		}
		if err := (&visit{Hub: h, replica: root, ctx: ctx}).barrier(); errs.KindOf(err) != errs.Moved {
			return err
		}
		if err := h.sched.Sleep(ctx, retryDelay); err != nil {
			return err
		}
	}
}

// evictNow removes the dead members of a stream, if it exists (HB5).
func (h *Hub) evictNow(ctx context.Context, id streams.ID) error {
	a, err := h.query(ctx, query{kind: queryState, stream: id})
	if kind := errs.KindOf(err); kind == errs.NotFound || kind == errs.Lost {
		return nil
	}
	if err == nil {
		err = h.refreshView(ctx)
	}
	for _, m := range a.state.Members {
		if err == nil && h.dead(m.ID) {
			err = h.evict(ctx, eviction{id, m.ID})
		}
	}
	return err
}

// evict submits a Leave, which precedes the later operations of all sessions. It fails only if ctx
// ends or the node stops: the router repeats an operation until it takes effect.
func (h *Hub) evict(ctx context.Context, e eviction) error {
	_, err := h.submit(ctx, &streams.Op{Code: streams.Leave, Stream: e.stream, Member: e.member}, nil)
	return err
}

// evictLater is evict in the background, so that a group that is down delays no other.
func (h *Hub) evictLater(e eviction) {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, underWay := h.sweeper.evicting[e]
	h.sweeper.evicting[e] = underWay
	if underWay || h.ctx.Err() != nil {
		return
	}
	h.sched.Go(func() {
		_ = h.evict(h.ctx, e) // after a failure the other nodes take over
		h.mu.Lock()
		again := h.sweeper.evicting[e]
		delete(h.sweeper.evicting, e)
		h.mu.Unlock()
		if again { // a late Join may have followed the Leave
			h.requestSweep()
		}
	})
}

// sweepIfDead handles a Join that was still on its way when its node left the view.
func (h *Hub) sweepIfDead(m streams.MemberID) {
	if h.dead(m) {
		h.requestSweep()
	}
}

// requestSweep has the dead members of all local streams evicted. It does not block.
func (h *Hub) requestSweep() {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &h.sweeper
	s.due = true
	if !s.running && h.view != nil {
		s.running = true
		h.sched.Go(func() {
			for replicas, due := h.nextSweep(); due; replicas, due = h.nextSweep() {
				h.sweep(replicas)
			}
		})
	}
}

// nextSweep returns the replicas to sweep. Unless a sweep is due, the caller must stop.
func (h *Hub) nextSweep() (_ []*group.Replica, due bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &h.sweeper
	s.running = s.due && h.ctx.Err() == nil
	s.due = false
	return slices.Clone(h.replicas), s.running
}

func (h *Hub) sweep(replicas []*group.Replica) {
	var suspects []eviction
	for _, r := range replicas {
		h.eachStream(r, func(id streams.ID, state *streams.State) {
			for _, m := range state.Members {
				if h.dead(m.ID) {
					suspects = append(suspects, eviction{id, m.ID})
				}
			}
		})
	}
	if len(suspects) == 0 || h.refreshView(h.ctx) != nil {
		return
	}
	for _, e := range suspects {
		if h.dead(e.member) {
			h.cfg.Logger.Debug("evicting a member", "stream", e.stream, "member", e.member)
			h.evictLater(e)
		}
	}
}

// eachStream calls fn for the streams that a replica owns, as far as it has applied them.
func (h *Hub) eachStream(r *group.Replica, fn func(streams.ID, *streams.State)) {
	if !r.Acquire() {
		return
	}
	defer r.Release()
	for sub := ids.Subgroup(1); int(sub) <= h.cfg.Shards; sub++ {
		if r.State(sub) != group.Owned {
			continue
		}
		rows := r.Index.At(sub, hlc.Latest)
		for _, id := range streams.List(rows) {
			if state, err := streams.GetState(rows, id); err == nil {
				fn(id, &state)
			}
		}
	}
}
