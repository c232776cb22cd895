package router

import (
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/gateway"
	"dfs/shards/wire"
)

const (
	// helperIdle is how long a helper keeps a session that no query wants. The replica spends work on
	// every session, because it reports the router's own changes there.
	helperIdle = time.Second
	// helperRetry is the pause before the router asks a replica again that has ended its session.
	helperRetry = time.Second
	// maxHelperRequests limits the unanswered requests of a helper, far below wire.MaxRequests.
	maxHelperRequests = gateway.ClientSlots / 2
)

// A helper is a further replica of a group, which takes large queries off a busy gateway. A stream
// of reads can thus use the disks of all replicas. The helper's session is an ordinary one, but the
// router takes only the results of queries from it. A helper lasts at most as long as the session
// of its conn, because a node keeps only one session for each group and link.
//
// Its fields are guarded by Router.mu.
type helper struct {
	conn      *conn
	node      ids.NodeID
	sessionID uint64 // 0 between sessions
	isOpen    bool
	replies   []*reply      // of the unanswered requests
	queries   int           // calls of query in progress
	wantedAt  time.Duration // when a query last found the gateway busy
	retryAt   time.Duration // when to open a session
}

// A helperQuery is a method by which a helper serves a wire.VerbQuery.
type helperQuery func(*helper, context.Context, wire.Request) (*wire.Response, error)

// askAnyReplica is Router.ask for a wire.VerbQuery. If the query is large, and the gateway has more such
// queries in flight than a helper, the helper serves it.
func (v *reader) askAnyReplica(ctx context.Context, q wire.Request, atHelper helperQuery) (*wire.Response, error) {
	r := v.router
	if q.Limit < r.cfg.SpreadBytes {
		return r.ask(ctx, q, false)
	}
	r.mu.Lock()
	c := r.table.Load().conns[q.Sub]
	h := c.chooseHelperLocked()
	inFlight := &c.queries
	if h != nil {
		inFlight = &h.queries
	}
	*inFlight++
	r.unlock()
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		*inFlight--
	}()
	if h != nil {
		if p, err := atHelper(h, ctx, q); err == nil {
			return p, nil
		}
	}
	return r.ask(ctx, q, false) // only the gateway's errors count
}

// chooseHelperLocked returns the helper that has the fewest queries in flight, or nil if the gateway
// has as few. It also opens the sessions from which the next queries may choose.
func (c *conn) chooseHelperLocked() (best *helper) {
	if c.queries == 0 || c.session != nil || !tasks.Closed(c.opened) || c.retired {
		return nil
	}
	r := c.router
	fewest := c.queries
	for _, node := range r.table.Load().Nodes[c.group] {
		if node == c.gateway || node == r.cfg.Self {
			continue
		}
		h := c.helperLocked(node)
		h.wantLocked()
		if h.isOpen && h.queries < fewest && h.queries+len(h.replies) < maxHelperRequests {
			best = h
			fewest = h.queries
		}
	}
	return best
}

func (c *conn) helperLocked(node ids.NodeID) *helper {
	for _, h := range c.helpers {
		if h.node == node {
			return h
		}
	}
	h := &helper{conn: c, node: node}
	c.helpers = append(c.helpers, h)
	return h
}

// wantLocked makes the helper open a session, or keep it.
func (h *helper) wantLocked() {
	r := h.conn.router
	h.wantedAt = r.cfg.Monotonic()
	switch {
	case h.sessionID != 0 || h.wantedAt < h.retryAt:
	case !r.up[h.node]:
		r.cfg.Dial(h.node)
	default:
		r.lastID++
		h.sessionID = r.lastID
		h.sendLocked(wire.Request{Verb: wire.VerbOpen, ID: h.sessionID, Landmark: r.cfg.Seen.Get(h.conn.group)})
	}
}

// query runs a wire.VerbQuery at the helper, with a result that the gateway could have given (RT15).
//
// The helper may lag behind the gateway, and would then show holes in place of recent writes. So a
// linearizable read at the helper comes first.
//
// The helper may also be ahead of the gateway, or have restarted after a crash in which the group
// lost the state that q names. So a linearizable read at the gateway comes last. After that read, the
// gateway has applied all that the helper has shown, or the router has noticed the loss (RT5).
func (h *helper) query(ctx context.Context, q wire.Request) (*wire.Response, error) {
	session := h.session()
	barrier := wire.Request{Verb: wire.VerbReadLatest, Sub: q.Sub, Peeks: true}
	if _, err := h.ask(ctx, session, barrier); err != nil {
		return nil, err
	}
	p, err := h.ask(ctx, session, q)
	if err != nil {
		return nil, err
	}
	if _, err := h.conn.router.Direct(h.conn.group).Ask(ctx, barrier); err != nil {
		return nil, err
	}
	return p, nil
}

// queryImmutable runs a wire.VerbQuery at the helper, in whatever state the helper has; see Router.QueryImmutable.
func (h *helper) queryImmutable(ctx context.Context, q wire.Request) (*wire.Response, error) {
	return h.ask(ctx, h.session(), q)
}

// session returns the ID of the helper's current session.
func (h *helper) session() uint64 {
	h.conn.router.mu.Lock()
	defer h.conn.router.mu.Unlock()
	return h.sessionID
}

var errHelperEnded = errs.New(errs.Unavailable, "the session has ended")

// ask sends a request in a session of the helper, and waits for the response. It fails if that
// session ends.
func (h *helper) ask(ctx context.Context, session uint64, q wire.Request) (*wire.Response, error) {
	r := h.conn.router
	r.mu.Lock()
	if !h.isOpen || h.sessionID != session {
		r.mu.Unlock()
		return nil, errHelperEnded
	}
	r.lastID++
	q.ID = r.lastID
	f := &reply{pending: pending{Request: q}, arrived: make(chan struct{})}
	h.replies = append(h.replies, f)
	h.sendLocked(q)
	r.mu.Unlock()
	if err := r.wait(ctx, f.arrived); err != nil {
		return nil, err
	}
	return f.response, f.response.Err()
}

func (h *helper) sendLocked(q wire.Request) {
	h.conn.stampLocked(&q, h.sessionID)
	h.conn.router.sendLocked(h.node, &q)
}

// onResponseLocked handles a response in the helper's session.
func (h *helper) onResponseLocked(p *wire.Response) {
	switch i := slices.IndexFunc(h.replies, func(f *reply) bool { return f.pending.ID == p.ID }); {
	case p.Ended, p.ID == h.sessionID && p.Kind != errs.OK:
		h.endLocked()
	case p.ID == h.sessionID:
		h.isOpen = true
	case i >= 0:
		h.replies[i].complete(p)
		h.replies = slices.Delete(h.replies, i, i+1)
	}
}

// endLocked ends the helper's session, if it has one. The queries in flight go to the gateway.
func (h *helper) endLocked() {
	if h.sessionID != 0 {
		h.sendLocked(wire.Request{Verb: wire.VerbClose})
	}
	for _, f := range h.replies {
		f.complete(wire.Failure(errHelperEnded))
	}
	h.replies = nil
	h.sessionID = 0
	h.isOpen = false
	h.retryAt = h.conn.router.cfg.Monotonic() + helperRetry
}

// dropHelpersLocked ends and forgets the helpers that match.
func (c *conn) dropHelpersLocked(match func(*helper) bool) {
	c.helpers = slices.DeleteFunc(c.helpers, func(h *helper) bool {
		drops := match(h)
		if drops {
			h.endLocked()
		}
		return drops
	})
}

func (h *helper) isIdle(now time.Duration) bool { return h.queries == 0 && now-h.wantedAt > helperIdle }
