package hub

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/views"
)

// retryDelay is the pause after a group or a replica has been found unavailable.
const retryDelay = 20 * time.Millisecond

// Config configures a Hub. Self, Incarnation and Shards must be those of the router.
type Config struct {
	Self        ids.NodeID
	Incarnation uint32
	Shards      int // number of data shards
	Router      *router.Router

	CheckTime func(hlc.Timestamp) error // see session.Session; nil accepts every time
	Scheduler *tasks.Scheduler          // nil for the Go runtime
	Logger    *slog.Logger              // nil for none
}

// A Hub serves the sessions of one incarnation of a node, and answers the hubs of other nodes from
// the local replicas. It is safe for concurrent use.
type Hub struct {
	cfg    Config
	router *router.Router
	sched  *tasks.Scheduler
	ctx    context.Context // ends with Close
	cancel context.CancelFunc

	mu          sync.Mutex
	replicas    []*group.Replica
	view        []views.Member // of the root group; nil before the first
	sessions    map[uint32]*localSession
	lastSession uint32
	tails       tails
	expiring    bool // expireTails is running
	window      window
	askers      map[ids.Group]*askers
	sweeper     sweeper
}

// New returns a hub, and registers its handlers with the router. Every node must have one.
func New(cfg Config) *Hub {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	h := &Hub{
		cfg: cfg, router: cfg.Router, sched: cfg.Scheduler,
		sessions: map[uint32]*localSession{}, tails: newTails(), askers: map[ids.Group]*askers{},
		sweeper: sweeper{evicting: map[eviction]bool{}},
	}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.router.Gateway().Handle(queryMethod, h.serveQuery)
	listMethod.Handle(h.router, h.serveList)
	h.router.HandleNode(h.serveNode)
	return h
}

// Attach adds a local replica whose engine has not started. The caller must call detach once the
// engine has stopped, and before it attaches another replica of that group.
func (h *Hub) Attach(r *group.Replica) (detach func()) {
	r.OnMessage(func(d shards.Delivery) { h.deliver(r, &d) }, h.onMoved)
	h.mu.Lock()
	h.replicas = append(h.replicas, r)
	h.mu.Unlock()
	h.requestSweep()
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.replicas = slices.DeleteFunc(h.replicas, func(o *group.Replica) bool { return o == r })
		h.tails.forget(r)
	}
}

// OnView reports a view that the node has installed in the root group, like shards.Config.OnView.
// It does not block.
func (h *Hub) OnView(v views.View) {
	h.mu.Lock()
	h.view = slices.Clone(v.Members)
	h.mu.Unlock()
	h.requestSweep()
}

// Dial is a session.Dialer. It does not block, and fails only after Close.
func (h *Hub) Dial(_ context.Context, handler session.Handler) (session.Session, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ctx.Err() != nil || h.router.Err() != nil {
		return nil, errs.New(errs.Unavailable, "node %d is stopping", h.cfg.Self)
	}
	h.lastSession++
	s := &localSession{
		hub: h, handler: handler, done: make(chan struct{}), joined: map[streams.ID]bool{},
		self: streams.MemberID{Node: h.cfg.Self, Incarnation: h.cfg.Incarnation, Session: h.lastSession},
	}
	h.sessions[h.lastSession] = s
	return s, nil
}

// Close ends all sessions. The other nodes evict them once this node has left the view. Close is
// idempotent and does not block.
func (h *Hub) Close() {
	h.cancel()
	h.mu.Lock()
	var all []*localSession
	for _, number := range slices.Sorted(maps.Keys(h.sessions)) {
		all = append(all, h.sessions[number])
	}
	h.mu.Unlock()
	for _, s := range all {
		s.Close()
	}
}

// BufferedBytes returns the memory that the tails of the streams take.
func (h *Hub) BufferedBytes() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tails.bytes
}

func (h *Hub) subgroup(id streams.ID) ids.Subgroup { return id.Subgroup(h.cfg.Shards) }

// replica returns the local replica of a group, or nil.
func (h *Hub) replica(g ids.Group) *group.Replica {
	h.mu.Lock()
	defer h.mu.Unlock()
	if i := slices.IndexFunc(h.replicas, func(r *group.Replica) bool { return r.ID == g }); i >= 0 {
		return h.replicas[i]
	}
	return nil
}

// patiently repeats fn while it fails with errs.IO, which is how the router and the engine report
// that a mount should not wait any longer for a group.
func (h *Hub) patiently(ctx context.Context, fn func() error) error {
	for {
		if err := fn(); errs.KindOf(err) != errs.IO || h.router.Err() != nil {
			return err
		}
		if err := h.sched.Sleep(ctx, retryDelay); err != nil {
			return err
		}
	}
}
