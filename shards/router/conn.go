package router

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/wire"
)

const (
	// reopenDelay is the pause after a replica has refused a session.
	reopenDelay = 20 * time.Millisecond
	// openTimeout is how long a conn waits for a session before it tries another replica.
	openTimeout = 3 * time.Second
	// rerouteTime is how long a conn looks for another gateway after Reroute. The router may first
	// have to dial that gateway.
	rerouteTime = time.Second
	// optionalTimeout is how long an optional operation waits for a session.
	optionalTimeout = time.Second
	// callbackTimeout is how long a callback on the event loop may wait for a session; see checkCallbacksLocked.
	callbackTimeout = 10 * time.Second
)

var errSkipped = errs.New(errs.Unavailable, "the group is down")

// A conn is a router's link to one group. Its fields are guarded by Router.mu unless they are
// atomic.
type conn struct {
	router *Router
	group  ids.Group

	local     atomic.Pointer[group.Replica] // the replica of the open session, if it is local
	observed  atomic.Pointer[group.Replica] // like local, but set before the observer is reset
	latest    atomic.Pointer[group.Replica] // like local, but kept until another session opens
	callbacks atomic.Int32                  // counts the callbacks that runCallback is running inline
	read      atomic.Bool                   // local was read without a request; see noteReadsLocked
	inSession atomic.Bool                   // a session is open, and keeps full up to date
	full      atomic.Bool                   // the gateway reported that the group is full
	slowed    atomic.Bool                   // the gateway reported that its throttle is engaged
	cacheTag  atomic.Uint64                 // marks the valid entries of the cache; 0 if there are none

	replica *group.Replica // the attached replica, or nil
	retired bool           // the group no longer exists

	sessionID uint64           // 0 between sessions
	session   *gateway.Session // the session, if it is local
	gateway   ids.NodeID       // the node of the session
	opened    chan struct{}    // closed once the session is open
	wanted    bool             // the conn has been used, and keeps a session from then on
	rotation  int              // selects the next gateway
	retryAt   time.Duration    // when to open a session, or to give up on a wire.VerbOpen
	downSince time.Duration    // when the conn began to wait for a session
	leaveBy   time.Duration    // until then, the conn changes its gateway if it can; see Reroute

	pending  []*pending      // unanswered requests, in order
	sent     int             // length of the prefix of pending that the session has
	outbox   []*wire.Request // for the local session
	draining bool            // a goroutine is emptying outbox

	queries int // large queries in flight at the gateway
	helpers []*helper

	skipped uint32         // the group's value of group.SkipCounter
	seen    ids.Version    // highest version written or read
	adopted ids.Version    // highest version that the other end of a CallNode had written or read
	durable ids.Version    // highest version known to be durable
	rewound *hlc.Timestamp // group.Replica.Rewound at the first session; nil before

	// See checkAdoptedLocked.
	view     ids.ViewID    // the group's view when the session opened
	checking []ids.Version // the adopted versions whose checks are in flight
	checked  ids.Version   // the adopted version that has last passed a check
}

// A pending is a request that awaits its response.
type pending struct {
	wire.Request
	patient  bool // exempt from Config.Timeout
	optional bool // fails after optionalTimeout, and nothing depends on it
	// view is the conn.view of the session that has answered.
	view ids.ViewID
	// done is called once, without Router.mu.
	done func(*wire.Response)
}

func (c *conn) startLocked(node ids.NodeID) {
	r := c.router
	r.lastID++
	c.sessionID = r.lastID
	c.gateway = node
	c.retryAt = r.cfg.Monotonic() + openTimeout
	if node == r.cfg.Self {
		c.session = r.gateway.OpenLocal(c.replica, c.sessionID, r.onResponse)
	}
}

// advanceLocked keeps a session open at the best replica and passes requests to it. It reports
// whether the conn is waiting for a session.
func (c *conn) advanceLocked() (waiting bool) {
	r := c.router
	if c.retired || r.Err() != nil || !c.wanted {
		return false
	}
	now := r.cfg.Monotonic()
	if c.sessionID != 0 {
		timedOut := !tasks.Closed(c.opened) && now >= c.retryAt
		leaves := now < c.leaveBy && c.nextGatewayLocked() != 0
		if timedOut || leaves || c.session == nil && c.servingLocally() || c.session != nil && c.session.Expired(now) {
			c.endLocked()
		}
	}
	if c.sessionID == 0 && now >= c.retryAt {
		c.openLocked()
	}
	if !tasks.Closed(c.opened) {
		if err := c.timeoutLocked(); err != nil {
			c.failLocked(err, func(p *pending) bool { return !p.patient })
		}
		if now-c.downSince >= optionalTimeout {
			c.failLocked(errSkipped, func(p *pending) bool { return p.optional })
		}
		c.checkCallbacksLocked(now)
		r.poke()
		return true
	}
	for ; c.sent < min(len(c.pending), wire.MaxRequests); c.sent++ {
		c.sendLocked(c.pending[c.sent].Request)
	}
	return false
}

// checkCallbacksLocked stops the router to break a deadlock. Suppose that a callback runs on the
// event loop of the group's only replica (see runCallback), and finds the index damaged. The
// callback's read then waits for a session, which needs a restart of the replica. But the replica
// cannot restart while the callback occupies its event loop.
func (c *conn) checkCallbacksLocked(now time.Duration) {
	if c.callbacks.Load() > 0 && now-c.downSince >= callbackTimeout && c.replica != nil && c.replica.Engine.Err() != nil {
		c.router.fenceLocked(errs.Wrap(errs.Fenced, c.replica.Engine.Err(), "group %d failed during a call", c.group))
	}
}

func (c *conn) servingLocally() bool { return c.replica != nil && c.replica.Engine.Serving() }

// timeoutLocked fails if the conn has had no session for Config.Timeout.
func (c *conn) timeoutLocked() error {
	cfg := &c.router.cfg
	if cfg.Timeout == 0 || tasks.Closed(c.opened) || cfg.Monotonic()-c.downSince < cfg.Timeout {
		return nil
	}
	return errs.New(errs.IO, "group %d has been unavailable for more than %v", c.group, cfg.Timeout)
}

// Outage returns for how long the router has been waiting for the group that owns sub, or 0. It
// fails with errs.IO once the outage exceeds Config.Timeout. Outage does not block.
func (r *Router) Outage(sub ids.Subgroup) (time.Duration, error) {
	c := r.table.Load().conns[sub]
	if c.cacheTag.Load() != 0 || c.local.Load() != nil {
		return 0, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !c.wanted || tasks.Closed(c.opened) {
		return 0, nil
	}
	return r.cfg.Monotonic() - c.downSince, c.timeoutLocked()
}

// openLocked asks a replica for a session, if one is reachable.
func (c *conn) openLocked() {
	r := c.router
	gateway := r.cfg.Self
	if !c.servingLocally() {
		gateway = c.nextGatewayLocked()
		if gateway == 0 {
			c.retryAt = r.cfg.Monotonic()
			c.leaveBy = 0
			return
		}
	}
	c.leaveBy = 0 // if the new gateway refuses, the conn may return to the old gateway
	c.startLocked(gateway)
	c.sendLocked(wire.Request{
		Verb: wire.VerbOpen, ID: c.sessionID, Version: c.unconfirmedLocked(), Landmark: r.cfg.Seen.Get(c.group),
	})
}

// unconfirmedLocked returns the version that a new session must find in the group's log (RT5), or 0
// if all dependencies are known to be durable. Without that check, a group that has lost the
// version would soon report higher versions as durable, and Sync would succeed for a lost write.
//
// Within one view, a log that has a version also has all lower versions, so the highest version is
// enough. Across views it is not. Suppose that the router has seen version 3.9, a crash cuts view 3
// off after 3.7, and a CallNode then brings version 4.2 (conn.adopted). A check of 4.2 would hide
// the loss of 3.9. So in that case the router's own version is checked. Each adopted version that
// this choice leaves out has a request of its own; see checkAdoptedLocked.
func (c *conn) unconfirmedLocked() ids.Version {
	switch {
	case c.seen > c.durable && c.adopted.View() > c.seen.View():
		return c.seen
	case max(c.seen, c.adopted) > c.durable:
		return max(c.seen, c.adopted)
	}
	return 0
}

// nextGatewayLocked returns the next connected replica in turn, or 0. It dials the replicas that it
// skips for lack of a link.
func (c *conn) nextGatewayLocked() ids.NodeID {
	r := c.router
	nodes := r.table.Load().Nodes[c.group]
	for range nodes {
		c.rotation++
		switch node := nodes[c.rotation%len(nodes)]; {
		case node == r.cfg.Self, node == c.gateway && r.cfg.Monotonic() < c.leaveBy:
		case r.up[node]:
			return node
		default:
			r.cfg.Dial(node)
		}
	}
	return 0
}

// endLocked abandons the session. The conn sends all unanswered requests again in its next session.
func (c *conn) endLocked() {
	r := c.router
	c.noteReadsLocked()
	c.dropHelpersLocked(func(*helper) bool { return true })
	if s := c.session; s != nil {
		r.deferLocked(s.Close)
	} else {
		c.sendLocked(wire.Request{Verb: wire.VerbClose})
	}
	if c.local.Swap(nil) != nil {
		subs := c.subgroups()
		// The local replica no longer keeps the observer up to date. So the observer must stop
		// relying on what it has cached under that replica's read lease (ReadLeaseRemaining).
		r.deferLocked(func() {
			for _, sub := range subs {
				r.observer.Load().Acknowledged(sub, nil)
			}
		})
	}
	c.observed.Store(nil)
	c.inSession.Store(false)
	c.cacheTag.Store(0)
	c.sessionID = 0
	c.session = nil
	c.sent = 0
	c.outbox = nil
	if now := r.cfg.Monotonic(); tasks.Closed(c.opened) {
		c.opened = make(chan struct{})
		c.downSince = now
		c.retryAt = now
	} else {
		c.retryAt = now + reopenDelay
	}
}

// retireLocked ends the conn of a deleted group. No replica is left to tell whether an operation in
// flight has taken effect, or whether the group has lost a version that was not known to be
// durable. If either question is open, the router must assume a loss, and fences itself (RT5).
func (c *conn) retireLocked() {
	if c.sessionID != 0 {
		c.endLocked()
	}
	if c.seen > c.durable || slices.ContainsFunc(c.pending, func(p *pending) bool { return p.Verb == wire.VerbSubmit }) {
		c.router.fenceLocked(errs.New(errs.Fenced,
			"group %d was deleted before it confirmed what this mount had written or read", c.group))
	}
	c.retired = true
	close(c.opened)
	c.failLocked(cmp.Or(c.router.Err(), error(errs.Moved)), func(*pending) bool { return true })
}

// failLocked fails the requests that match. There must be no open session.
func (c *conn) failLocked(err error, match func(*pending) bool) {
	c.pending = slices.DeleteFunc(c.pending, func(p *pending) bool {
		if match(p) {
			c.router.deferLocked(func() { p.done(wire.Failure(err)) })
		}
		return match(p)
	})
	c.sent = min(c.sent, len(c.pending))
}

// subgroups returns the subgroups that are routed to c.
func (c *conn) subgroups() (subs []ids.Subgroup) {
	for sub, owner := range c.router.table.Load().conns {
		if owner == c {
			subs = append(subs, ids.Subgroup(sub))
		}
	}
	return subs
}

// wantLocked makes the conn open a session, and keep one.
func (c *conn) wantLocked() {
	if !c.wanted {
		c.wanted = true
		c.downSince = c.router.cfg.Monotonic()
	}
	c.advanceLocked()
}

// enqueueLocked sends a request, now or once there is a session.
func (c *conn) enqueueLocked(p *pending) {
	r := c.router
	r.lastID++
	c.pending = append(c.pending, p)
	p.ID = r.lastID
	if err := r.Err(); err != nil {
		c.failLocked(err, func(*pending) bool { return true })
	} else if c.retired {
		c.failLocked(errs.Moved, func(*pending) bool { return true })
	}
	c.wantLocked()
}

// cancelLocked forgets a request whose caller has given up. A request that has been sent stays
// until its response arrives, because the session still counts it towards wire.MaxRequests.
func (c *conn) cancelLocked(p *pending) {
	if i := slices.Index(c.pending, p); i >= c.sent {
		c.pending = slices.Delete(c.pending, i, i+1)
	}
}

// stampLocked fills in the fields that all requests of a session have.
func (c *conn) stampLocked(q *wire.Request, session uint64) {
	r := c.router
	q.Group = c.group
	q.Session = session
	q.Clock = hlc.Timestamp(r.clock.Load())
	q.Envelope.Incarnation = r.cfg.Incarnation
	q.Skipped = r.skipped
	q.Format = r.Format()
	if r.eager.Load() > 0 {
		q.Flags |= wire.FlagEager
	}
}

func (r *Router) sendLocked(to ids.NodeID, q *wire.Request) {
	r.requests.Add(1)
	r.cfg.Send(to, q.Message())
}

func (c *conn) sendLocked(q wire.Request) {
	r := c.router
	c.stampLocked(&q, c.sessionID)
	if c.session == nil {
		r.sendLocked(c.gateway, &q)
		return
	}
	q.Buffer = q.Buffer.Share() // the session may still be copying the data when another session has answered
	c.outbox = append(c.outbox, &q)
	if !c.draining {
		c.draining = true
		r.deferLocked(c.drain)
	}
}

// drain passes the requests in the outbox to the local session, in order. It runs on whichever
// goroutine has just released Router.mu. That goroutine has its own work to return to, so drain
// handles one batch, and starts a new goroutine for the requests that arrive meanwhile.
func (c *conn) drain() {
	r := c.router
	r.mu.Lock()
	s := c.session
	batch := c.outbox
	c.outbox = nil
	r.mu.Unlock()
	for _, q := range batch {
		s.Handle(q)
	}
	r.mu.Lock()
	defer r.unlock()
	c.draining = len(c.outbox) > 0
	if c.draining {
		r.deferLocked(func() { r.cfg.Scheduler.Go(c.drain) })
	}
}

// noteRead records that the local replica is being read. It only sets a flag, so that local reads
// need not take Router.mu; see noteReadsLocked.
func (c *conn) noteRead() {
	if !c.read.Load() {
		c.read.Store(true)
	}
}

// noteReadsLocked turns reads of the local replica into a dependency of the foreground lane, and
// updates what is known to be durable. The readers have not recorded their versions. The lane
// therefore depends on the latest version that any reader can have seen.
func (c *conn) noteReadsLocked() {
	replica := c.local.Load()
	if replica == nil {
		return
	}
	read := c.read.Swap(false)
	p := replica.Engine.Progress()
	c.durable = max(c.durable, p.Durable)
	c.router.cfg.Seen.Note(c.group, replica.Engine.Landmark())
	if read {
		c.router.Observe(p.Time)
		c.router.Foreground().dependLocked(c, p.Visible)
	}
}

// onResponse handles a response of any session.
func (r *Router) onResponse(p *wire.Response) {
	r.mu.Lock()
	defer r.unlock()
	i := slices.IndexFunc(r.conns, func(c *conn) bool { return c.group == p.Group })
	if i < 0 || p.Session == 0 || r.Err() != nil {
		return
	}
	c := r.conns[i]
	if p.Session != c.sessionID {
		for _, h := range c.helpers {
			if h.sessionID == p.Session {
				h.onResponseLocked(p)
			}
		}
		return
	}
	// Believe p.Durable only once the session has passed the check for losses (RT5). A group that
	// has lost c.seen in a crash soon has higher durable versions, and c.seen would then pass for
	// durable.
	if tasks.Closed(c.opened) {
		c.durable = max(c.durable, p.Durable)
		r.cfg.Seen.Note(c.group, p.Landmark)
	}
	r.UseFormat(p.Format)
	c.full.Store(p.Full)
	c.slowed.Store(p.Slowed)
	c.skipped = p.Skipped
	r.expectFencesLocked(p.Skipped)
	switch {
	case p.Ended:
		c.endLocked()
	case p.ID == c.sessionID:
		c.onOpenLocked(p)
	default:
		c.applyChangesLocked(p)
		c.completeLocked(p)
	}
	c.advanceLocked()
}

// onOpenLocked handles the response to wire.VerbOpen.
func (c *conn) onOpenLocked(p *wire.Response) {
	r := c.router
	if p.Kind == errs.Fenced { // RT5
		r.fenceLocked(p.Err())
		return
	}
	if p.Kind == errs.RolledBack || p.Kind == errs.Lost { // RT11
		c.onLandmarkMissingLocked(p)
		return
	}
	if p.Kind != errs.OK || tasks.Closed(c.opened) || c.skipped < r.skipped {
		c.endLocked()
		return
	}
	// For wire.VerbOpen, p.At is the time of the group's last rewind. If that time has changed since the
	// first session, even durable versions may be gone.
	c.rewound = cmp.Or(c.rewound, &p.At)
	if *c.rewound != p.At {
		r.fenceLocked(errs.Wrap(errs.Fenced, ErrRewound, "group %d has continued from a replica that was out of date", c.group))
		return
	}
	c.durable = max(c.durable, p.Durable)
	r.cfg.Seen.Note(c.group, p.Landmark)
	c.view = p.Version.View()
	if c.session != nil {
		c.observed.Store(c.replica)
	}
	c.latest.Store(c.observed.Load())
	c.resetLocked()
	c.local.Store(c.observed.Load())
	c.inSession.Store(true)
	close(c.opened)
}

// forgetLocked drops the cached rows, without telling the observer.
func (c *conn) forgetLocked() {
	if c.cacheTag.Load() != 0 {
		c.router.lastID++
		c.cacheTag.Store(c.router.lastID)
	}
}

// resetLocked invalidates all that was cached from the group.
func (c *conn) resetLocked() {
	c.router.lastID++
	c.cacheTag.Store(c.router.lastID)
	c.router.reportUnknown(c.subgroups())
}

// applyChangesLocked updates the cache and the observer, before any caller sees p (RT4).
func (c *conn) applyChangesLocked(p *wire.Response) {
	r := c.router
	if p.Reset {
		c.resetLocked()
	}
	for _, change := range p.Changes {
		// A change with neither keys nor an operation means that any row may have changed.
		if len(change.Keys) == 0 && change.Op == nil {
			r.lastID++
			c.cacheTag.Store(r.lastID)
		}
		r.cache.apply(c.cacheTag.Load(), &change)
		r.observer.Load().Applied(change.Sub, change.Origin, change.At, change.Op)
	}
}

// completeLocked finishes the request that p answers. It updates the clock, the dependencies and
// the cache before the caller can act on the response.
func (c *conn) completeLocked(p *wire.Response) {
	i := slices.IndexFunc(c.pending[:c.sent], func(q *pending) bool { return q.ID == p.ID })
	if i < 0 {
		return
	}
	q := c.pending[i]
	r := c.router
	c.pending = slices.Delete(c.pending, i, i+1)
	c.sent--
	q.view = c.view
	switch q.Verb {
	case wire.VerbSubmit, wire.VerbControl:
		r.Observe(p.At)
	case wire.VerbReadAt:
		r.Observe(p.At)
		if tag := c.cacheTag.Load(); p.Kind == errs.OK && c.session == nil && tag != 0 {
			r.cache.put(tag, &q.Request, p)
		}
	case wire.VerbReadLatest:
		r.Observe(p.At)
		if !q.optional && !q.Peeks {
			r.Foreground().dependLocked(c, p.Version)
		}
	case wire.VerbFetch:
		c.onFetchedLocked(&q.Request, p)
	case wire.VerbCall:
		r.Observe(p.At)
		r.Programs().dependLocked(c, p.Version) // 0 unless the request came from Ask
	case wire.VerbGet:
		if p.Cacheable && c.session == nil {
			r.cache.put(c.cacheTag.Load(), &q.Request, p)
		}
	}
	if wrote := q.Verb == wire.VerbSubmit && q.Envelope.Lane == wire.ForegroundLane; p.Kind == errs.OK && !q.optional &&
		(wrote || q.Verb == wire.VerbReadLatest && !q.Peeks) {
		r.fresh[q.Sub].noteReadLocked(q.ID)
	}
	if q.Verb == wire.VerbSubmit && !q.optional {
		c.seen = max(c.seen, p.Version)
	}
	r.deferLocked(func() { q.done(p) })
}
