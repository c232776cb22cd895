package hub

import (
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/shards/group"
	"dfs/views"
)

const (
	// fetchTimeout is how long another node may take to look into its tail.
	fetchTimeout = 3 * time.Second
	// fetchRounds is how often the nodes are asked while one of them cannot tell. The rounds
	// outlast a view change.
	fetchRounds = 150
)

// fetch returns entries of a volatile stream from the tail of any node (HB2). The visited replica
// has applied the stream up to the time head, which is after the position.
func (v *visit) fetch(id streams.ID, after streams.Position, head hlc.Timestamp) ([]streams.Entry, error) {
	q := nodeRequest{fetch: true, group: v.replica.ID, stream: id, after: after}
	for round, unsure := 0, true; unsure && round < fetchRounds; round++ {
		if round > 0 {
			if err := v.sched.Sleep(v.ctx, retryDelay); err != nil {
				return nil, err
			}
			if err := v.barrier(); err != nil {
				return nil, err
			}
		}
		unsure = false
		for _, node := range v.nodes() {
			entries, err := v.fetchFrom(node, &q)
			if v.ctx.Err() != nil {
				return nil, tasks.Interrupted(v.ctx)
			}
			entries = slices.DeleteFunc(entries, func(e streams.Entry) bool { return e.Time > head })
			if len(entries) > 0 {
				return entries, nil
			}
			unsure = unsure || err != nil && errs.KindOf(err) != errs.Interrupted && v.inView(node)
		}
	}
	return nil, errs.New(errs.Stale, "no node has stream %v after version %d in memory any more", id, after.Version)
}

// nodes returns the nodes to ask: this one, the replicas of the visited group, and then the others.
func (v *visit) nodes() []ids.NodeID {
	all := append([]ids.NodeID{v.cfg.Self}, v.router.Routes().Nodes[v.replica.ID]...)
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, m := range v.view {
		all = append(all, m.Node)
	}
	var nodes []ids.NodeID
	for _, node := range all {
		if !slices.Contains(nodes, node) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

func (h *Hub) inView(node ids.NodeID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.view, func(m views.Member) bool { return m.Node == node })
}

func (v *visit) fetchFrom(node ids.NodeID, q *nodeRequest) ([]streams.Entry, error) {
	if node == v.cfg.Self {
		return v.lookUp(q, v.replica)
	}
	ctx, cancel := v.sched.WithTimeout(v.ctx, fetchTimeout)
	defer cancel()
	body, err := v.router.CallNode(ctx, node, q.encode())
	if err != nil {
		return nil, err
	}
	a, err := decodeAnswer(body)
	return a.entries, err
}

// serveFetch answers the fetch of another node. A replica of that node's group first catches up
// with it.
func (h *Hub) serveFetch(ctx context.Context, q *nodeRequest) ([]streams.Entry, error) {
	entries, err := h.lookUp(q, nil)
	r := h.replica(q.group)
	if len(entries) > 0 || r == nil {
		return entries, err
	}
	if !r.Engine.Serving() {
		return nil, errUnsure
	}
	if err := (&visit{Hub: h, replica: r, sub: h.subgroup(q.stream), ctx: ctx}).barrier(); err != nil {
		return nil, err
	}
	return h.lookUp(q, r)
}

var errUnsure = errs.New(errs.Busy, "the group is changing its view")

// lookUp is tail.after for a fetch. It fails if the tail has an entry that it cannot show yet.
func (h *Hub) lookUp(q *nodeRequest, trusted *group.Replica) ([]streams.Entry, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	t := h.tails.all[q.stream]
	if t == nil {
		return nil, nil
	}
	entries, withheld := t.after(q.after, trusted)
	if len(entries) > 0 {
		t.used = h.sched.Now()
	} else if withheld {
		return nil, errUnsure
	}
	return entries, nil
}
