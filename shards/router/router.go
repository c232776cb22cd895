package router

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/wire"
)

const (
	// TickInterval is how often Tick needs to run while the router is busy.
	TickInterval = 10 * time.Millisecond
	// idleInterval is how often Tick runs while the router is idle. It also bounds the delay of
	// pushed changes.
	idleInterval = 2 * gateway.PushInterval
)

// A Router gives one node or client access to all groups, and runs the gateway to the node's
// replicas. It is safe for concurrent use.
type Router struct {
	cfg     Config
	gateway *gateway.Gateway
	ctx     context.Context // ends with Close; its cause is the error of later calls
	cancel  context.CancelCauseFunc
	wake    chan struct{} // makes Run tick; capacity 1
	ticking atomic.Bool   // Run is using TickInterval

	table      atomic.Pointer[table]
	observer   atomic.Pointer[group.Observer]
	clock      atomic.Int64  // highest timestamp seen
	format     atomic.Uint32 // the highest that is known to be active
	mount      atomic.Uint32
	eager      atomic.Int32  // active calls of DeliverEagerly
	requests   atomic.Uint64 // see Requests
	rowFetches atomic.Int32  // calls of ReadLatestWith in progress
	fetchSlots chan struct{} // has an element for each request of Fetch; see maxFetches
	cache      cache
	fresh      []freshness // by subgroup

	mu        sync.Mutex
	conns     []*conn
	up        map[ids.NodeID]bool
	lanes     [wire.NumLanes]Lane
	nodeCalls nodeCalls
	skipped   uint32 // highest value of group.SkipCounter seen
	unclaimed bool   // see Claim
	lastID    uint64 // of sessions and requests
	sleepers  []sleeper
	holds     []*hold
	deferred  []func() // run by unlock
}

// table is an immutable snapshot of the routes.
type table struct {
	Routes
	conns  []*conn // by subgroup
	owners []*conn // the same, without duplicates
}

// New returns a router that assumes that group.First owns everything. Call Run or Tick.
func New(cfg Config) *Router {
	r := &Router{cfg: cfg.withDefaults(), wake: make(chan struct{}, 1), up: map[ids.NodeID]bool{}}
	r.ctx, r.cancel = context.WithCancelCause(context.Background())
	r.gateway = newGateway(r)
	r.nodeCalls.router = r
	r.nodeCalls.peers = map[ids.NodeID]*rpc.Calls[*nodeCall]{}
	r.mount.Store(cfg.Incarnation)
	r.unclaimed = cfg.MustClaim
	r.fresh = make([]freshness, cfg.Shards+1)
	r.fetchSlots = make(chan struct{}, maxFetches)
	r.observer.Store(&group.Observer{
		Applied:      func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) {},
		Acknowledged: func(ids.Subgroup, []byte) {},
	})
	for i := range r.lanes {
		r.lanes[i].init(r, byte(i))
	}
	r.SetRoutes(Routes{})
	return r
}

// newGateway returns the gateway of a router.
func newGateway(r *Router) *gateway.Gateway {
	c := r.cfg
	cfg := gateway.Config{
		Self: c.Self, Shards: c.Shards, Send: c.Send, Query: c.Query, Fences: c.Fences, GivenUp: c.GivenUp,
		Promised: c.Promised, Logger: c.Logger, Monotonic: c.Monotonic, Scheduler: c.Scheduler,
		Replica: r.replica, Format: r.Format,
		AskPeer: func(ctx context.Context, node ids.NodeID, request []byte) ([]byte, error) {
			return r.nodeCalls.call(ctx, node, wire.VerbNodeQuery, request)
		},
	}
	if t := c.Translator; t != nil {
		cfg.TranslateRow = t.Row
		cfg.Relay = func(ctx context.Context, q *wire.Request, p []byte) (int, error) {
			return t.Query(ctx, r, r.newReader(index.NewScope(ctx), q.Sub, q.At, q.Flags), q.Key, p)
		}
	}
	return gateway.New(r.ctx, cfg)
}

// Gateway returns the gateway to the attached replicas.
func (r *Router) Gateway() *gateway.Gateway { return r.gateway }

// SetObserver registers the callbacks with which the router's user invalidates its caches.
// Acknowledged announces an operation that may soon take effect, and Applied reports an operation
// that has taken effect. A nil operation means that anything in the subgroup may have changed. The
// callbacks must not block or read, and may run concurrently for different groups.
//
// For a local replica, the engine makes the calls. For a remote group, Acknowledged is called only
// for the router's own operations, before they are sent. It is not called for deferred operations,
// nor for the side lanes and those of programs and leases. Applied reports the router's own operations,
// and the operations that change a key which was read with Get from ReadLatest or Router.Applied (RT4). In
// rare cases, Applied reports an operation twice or out of order.
func (r *Router) SetObserver(o group.Observer) { r.observer.Store(&o) }

// Incarnation returns Config.Incarnation.
func (r *Router) Incarnation() uint32 { return r.cfg.Incarnation }

// DataShards returns Config.Shards.
func (r *Router) DataShards() int { return r.cfg.Shards }

// Requests returns how many requests the router has sent to other nodes.
func (r *Router) Requests() uint64 { return r.requests.Load() }

// SetMount sets the incarnation by which Fence refers to this router. The default is
// Config.Incarnation. A mount that has survived a restart of its process keeps its earlier, lower
// incarnation.
func (r *Router) SetMount(incarnation uint32) { r.mount.Store(incarnation) }

// unlock releases r.mu, and then runs the functions that were passed to deferLocked.
func (r *Router) unlock() {
	work := r.deferred
	r.deferred = nil
	r.mu.Unlock()
	for _, fn := range work {
		fn()
	}
}

func (r *Router) deferLocked(fn func()) { r.deferred = append(r.deferred, fn) }

// connLocked returns the conn of a group, creating it if necessary.
func (r *Router) connLocked(g ids.Group) *conn {
	for _, c := range r.conns {
		if c.group == g {
			return c
		}
	}
	c := &conn{router: r, group: g, opened: make(chan struct{}), rotation: int(r.cfg.Self)}
	r.conns = append(r.conns, c)
	return c
}

// SetRoutes replaces the routes. The caller must not modify them afterwards.
func (r *Router) SetRoutes(routes Routes) {
	if routes.Fenced >= r.mount.Load() {
		r.fence(errRevoked)
		return
	}
	r.mu.Lock()
	defer r.unlock()
	t := &table{Routes: routes, conns: make([]*conn, r.cfg.Shards+1)}
	old := r.table.Load()
	for _, c := range r.conns {
		if c.rewound != nil && routes.Undone[c.group] != old.Undone[c.group] { // c has had a session
			r.fenceLocked(errs.Wrap(errs.Fenced, ErrRewound, "group %d has lost what it accepted during a move", c.group))
			return
		}
	}
	var moved []ids.Subgroup
	for sub := range ids.Subgroup(len(t.conns)) {
		t.conns[sub] = r.connLocked(routes.owner(sub))
		if !slices.Contains(t.owners, t.conns[sub]) {
			t.owners = append(t.owners, t.conns[sub])
		}
		if old != nil && old.conns[sub] != t.conns[sub] {
			moved = append(moved, sub)
			// The group may have owned sub before, and the rows that were cached then are stale.
			t.conns[sub].forgetLocked()
		}
	}
	// No gateway reports what has changed in a subgroup at its new owner. So the observer must drop
	// its caches before a read can reach the new owner (RT4). The observer must do so again
	// afterwards, because a reader may have refilled the caches under the old table.
	r.reportUnknown(moved)
	r.table.Store(t)
	r.deferLocked(func() { r.reportUnknown(moved) })
	r.retireLocked()
	r.advanceLocked()
}

// retireLocked removes the conns of the groups that do not exist.
func (r *Router) retireLocked() {
	t := r.table.Load()
	r.conns = slices.DeleteFunc(r.conns, func(c *conn) bool {
		_, exists := t.Nodes[c.group]
		if exists || c.replica != nil || slices.Contains(t.owners, c) {
			return false
		}
		c.retireLocked()
		return true
	})
}

// reportUnknown tells the observer that anything in subs may have changed.
func (r *Router) reportUnknown(subs []ids.Subgroup) {
	for _, sub := range subs {
		r.observer.Load().Applied(sub, 0, 0, nil)
	}
}

// advanceLocked lets all conns and lanes react to a change.
func (r *Router) advanceLocked() (busy bool) {
	for _, c := range r.conns {
		busy = c.advanceLocked() || busy
	}
	for i := range r.lanes {
		r.lanes[i].advanceLocked()
		busy = busy || r.lanes[i].stalledLocked()
	}
	return busy
}

// Attach adds a local replica, whose engine should not have started yet.
func (r *Router) Attach(replica *group.Replica) {
	r.mu.Lock()
	defer r.unlock()
	c := r.connLocked(replica.ID)
	c.replica = replica
	replica.SetObserver(&group.Observer{
		Applied: func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
			if c.observed.Load() == replica {
				r.observer.Load().Applied(sub, origin, at, op)
			}
			if r.gateway.HasSessions() {
				r.poke()
				if gateway.IsUrgent(replica, sub, op) {
					r.gateway.PushSoon()
				}
			}
		},
		Acknowledged: func(sub ids.Subgroup, op []byte) {
			if r.table.Load().conns[sub] == c {
				r.observer.Load().Acknowledged(sub, op)
			}
			if gateway.IsUrgent(replica, sub, op) {
				replica.Engine.DeliverNow()
			}
		},
	})
}

// Detach removes a local replica. Requests continue at other members of the group. Detach also
// cancels the work that holds the replica; see Hold.
func (r *Router) Detach(replica *group.Replica) {
	r.mu.Lock()
	c := r.connLocked(replica.ID)
	if c.replica == replica {
		c.replica = nil
		c.latest.Store(nil)
		if c.session != nil {
			c.endLocked()
		}
	}
	for _, h := range r.holds {
		if h.replica == replica {
			h.cancel()
		}
	}
	r.unlock()
	r.gateway.EndSessions(replica)
	r.poke()
}

// A hold is a call of Hold that has not been released.
type hold struct {
	replica *group.Replica
	cancel  func()
}

// Hold acquires an attached replica for work that may wait for a group, such as a move. It returns false
// if the replica has stopped. Otherwise the caller must call release.
//
// Detach calls cancel, which must not block. Without the cancellation there could be a deadlock: the
// work waits for the replica's group, the group waits for this replica to restart, and the replica
// cannot close while the work has acquired it.
func (r *Router) Hold(replica *group.Replica, cancel func()) (release func(), ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.connLocked(replica.ID).replica != replica || !replica.Acquire() {
		return nil, false
	}
	h := &hold{replica, cancel}
	r.holds = append(r.holds, h)
	return func() {
		replica.Release()
		r.mu.Lock()
		defer r.mu.Unlock()
		r.holds = slices.DeleteFunc(r.holds, func(o *hold) bool { return o == h })
	}, true
}

// replica returns the local replica of a group, or nil.
func (r *Router) replica(g ids.Group) *group.Replica {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.conns {
		if c.group == g {
			return c.replica
		}
	}
	return nil
}

// OnUp reports a new link to a node.
func (r *Router) OnUp(node ids.NodeID) {
	r.mu.Lock()
	defer r.unlock()
	r.up[node] = true
	r.advanceLocked()
}

// OnDown reports that the link to a node broke. Calls of OnUp, OnMessage and OnDown for one node
// must not overlap.
func (r *Router) OnDown(node ids.NodeID) {
	r.gateway.DropPeer(node)
	r.mu.Lock()
	defer r.unlock()
	delete(r.up, node)
	r.nodeCalls.onDownLocked(node)
	for _, c := range r.conns {
		c.dropHelpersLocked(func(h *helper) bool { return h.node == node })
		if c.sessionID != 0 && c.gateway == node {
			c.endLocked()
		}
	}
	r.advanceLocked()
}

// OnMessage handles a message from a node, and owns msg. It does not wait for other nodes.
func (r *Router) OnMessage(from ids.NodeID, msg []byte) {
	var err error
	switch {
	case len(msg) > 0 && wire.Verb(msg[0]) == wire.VerbResponse:
		var p *wire.Response
		if p, err = wire.DecodeResponse(msg, r.cfg.Shards); err == nil {
			// The observer may keep the operations of p.Changes, which alias msg. So msg may be
			// recycled only if there are no changes.
			if len(p.Body) > 0 && len(p.Changes) == 0 {
				p.Buffer = buffers.Own(msg)
			}
			r.onResponse(p)
		}
	case len(msg) > 0 && wire.Verb(msg[0]) >= wire.VerbNodeCall:
		var m *wire.NodeMessage
		if m, err = wire.DecodeNodeMessage(msg); err == nil {
			r.nodeCalls.onMessage(from, m)
		}
	default:
		err = r.gateway.Peer(from).Handle(msg)
	}
	if err != nil {
		r.cfg.Logger.Error("router message refused", "peer", from, "err", err)
	}
}

// poke makes Run tick within TickInterval.
func (r *Router) poke() {
	if !r.ticking.Load() {
		tasks.Poke(r.wake)
	}
}

// Woken reports whether Tick must run within TickInterval because of an event since the last call.
// It is for owners that call Tick themselves instead of Run.
func (r *Router) Woken() bool {
	select {
	case <-r.wake:
		return true
	default:
		return false
	}
}

// Run calls Tick until ctx ends or the router is closed.
func (r *Router) Run(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.ctx.Done():
			return
		case <-r.wake:
			if !r.ticking.Swap(true) {
				timer.Reset(TickInterval)
			}
		case <-timer.C:
			r.ticking.Store(false)
			if r.Tick() {
				r.ticking.Store(true)
				timer.Reset(TickInterval)
			} else {
				timer.Reset(min(tasks.Aligned(idleInterval), idleInterval))
			}
		}
	}
}

// Tick handles timeouts and retries, and pushes changes to other routers. It reports whether it has
// more to do within TickInterval. Calls must not overlap.
func (r *Router) Tick() (busy bool) {
	now := r.cfg.Monotonic()
	r.gateway.Tick(now)
	r.mu.Lock()
	defer r.unlock()
	r.sleepers = slices.DeleteFunc(r.sleepers, func(s sleeper) bool {
		if now >= s.until {
			close(s.done)
		}
		return now >= s.until
	})
	for _, c := range r.conns {
		c.dropHelpersLocked(func(h *helper) bool { return h.isIdle(now) })
	}
	r.retireLocked() // a replica may have been detached, or a caller may have named a deleted group
	return r.advanceLocked() || len(r.sleepers) > 0
}

type sleeper struct {
	until time.Duration
	done  chan struct{}
}

// pause waits for about TickInterval before a retry, and fails like wait.
func (r *Router) pause(ctx context.Context) error {
	s := sleeper{until: r.cfg.Monotonic() + TickInterval/2, done: make(chan struct{})}
	r.mu.Lock()
	r.sleepers = append(r.sleepers, s)
	r.mu.Unlock()
	r.poke()
	return r.wait(ctx, s.done)
}

// Scheduler returns Config.Scheduler, for code that blocks between its calls of the router.
func (r *Router) Scheduler() *tasks.Scheduler { return r.cfg.Scheduler }

// wait blocks until done is closed. It fails with errs.Interrupted if ctx ends first, and with the
// reason if the router stops.
func (r *Router) wait(ctx context.Context, done <-chan struct{}) error {
	r.cfg.Scheduler.Expect(ctx, func() bool { return tasks.Closed(done) || r.ctx.Err() != nil })
	if tasks.Closed(done) {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for a group")
	case <-r.ctx.Done():
		return r.Err()
	}
}

// Observe makes the router's later operations get later timestamps than t, which must be from a group.
func (r *Router) Observe(t hlc.Timestamp) { raise(&r.clock, t) }

// raise sets a timestamp to t, unless that would lower it.
func raise(clock *atomic.Int64, t hlc.Timestamp) {
	for seen := clock.Load(); int64(t) > seen && !clock.CompareAndSwap(seen, int64(t)); {
		seen = clock.Load()
	}
}

var (
	errClosed  = errs.New(errs.Unavailable, "the router was closed")
	errRevoked = errs.New(errs.Fenced, "this mount was fenced while it was unresponsive")
)

// ErrRewound is part of the error of a router that has stopped because a group has lost even durable operations.
var ErrRewound = errors.New("synced changes may be lost")

// Err returns why the router has stopped, or nil.
func (r *Router) Err() error { return context.Cause(r.ctx) }

// Done returns a channel that is closed once Err is not nil.
func (r *Router) Done() <-chan struct{} { return r.ctx.Done() }

// Abandon fences the router. The router's user calls Abandon when it has lost changes on which its
// later changes may depend.
func (r *Router) Abandon(reason error) {
	r.fence(errs.Wrap(errs.Fenced, reason, "this mount has lost changes"))
}

// Clock returns the latest timestamp that the router has seen.
func (r *Router) Clock() hlc.Timestamp { return hlc.Timestamp(r.clock.Load()) }

// fence stops the router for good, fails its calls with reason, and calls Config.OnFenced.
//
// There are two reasons to do so. Either the cluster has fenced this mount, whose further writes
// could land on top of those of a lock's new holder. Or an operation that the router has seen is
// lost, and a further change could be an effect without its cause. See "Losses" and "Fences" in the
// package comment.
func (r *Router) fence(reason error) {
	r.mu.Lock()
	defer r.unlock()
	r.fenceLocked(reason)
}

func (r *Router) fenceLocked(reason error) {
	if r.Err() != nil {
		return
	}
	r.cancel(reason)
	r.deferLocked(func() {
		r.stop(reason)
		if r.Err() == reason {
			r.cfg.OnFenced(reason)
		}
	})
}

// Close fails all pending and future calls with errs.Unavailable, and ends the sessions of other
// routers. Reads of remote rows fail from then on. Close is idempotent.
func (r *Router) Close() { r.stop(errClosed) }

func (r *Router) stop(reason error) {
	r.cancel(reason)
	r.gateway.EndSessions(nil)
	r.mu.Lock()
	defer r.unlock()
	for i := range r.lanes {
		r.lanes[i].failLocked(r.Err())
	}
	for _, c := range r.conns {
		c.failLocked(r.Err(), func(*pending) bool { return true })
	}
}
