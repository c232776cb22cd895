package router

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// A Lane submits operations that take effect in order (RT1), even across a crash (RT2).
type Lane struct {
	router *Router
	id     byte

	// These are guarded by Router.mu.
	queue   []*Call       // unfinished calls, in order
	bytes   int           // of their operations and data, and what reserve has granted
	freed   chan struct{} // closed and replaced when the queue shrinks
	sent    int           // length of the prefix of queue that was sent, all of it to conn
	conn    *conn
	counter uint64
	syncing int           // dependencies that queue[sent] is waiting for
	probing bool          // the subgroup of the call in flight is not in laneGroup.owned
	retryAt time.Duration // when to send rejected calls again
	groups  []*laneGroup

	// See amend.go.
	guard    *Call // the latest amendable call that was sent since sent was 0, or nil
	amending bool  // a goroutine is amending the calls in flight
}

// laneGroup is what a lane knows about a group.
type laneGroup struct {
	conn    *conn
	depends ids.Version    // highest version written or read
	wrote   ids.Version    // highest version written
	seals   uint64         // how many seals the group has had; see group.Ownership
	owned   []ids.Subgroup // owned by the group until its next seal
}

func (s *Lane) init(r *Router, id byte) { *s = Lane{router: r, id: id, freed: make(chan struct{})} }

// Foreground returns the lane whose operations also follow everything that the router has read.
func (r *Router) Foreground() *Lane { return &r.lanes[wire.ForegroundLane] }

// Background returns the lane for housekeeping, which must not delay the foreground lane. The
// operations of this lane follow each other, and the completed operations of subgroup 0.
func (r *Router) Background() *Lane { return &r.lanes[wire.BackgroundLane] }

// Leases returns the lane for the operations on leases. Another mount may be waiting for the return
// of a lease, so these operations must not queue behind writes. They follow only each other.
func (r *Router) Leases() *Lane { return &r.lanes[wire.LeasesLane] }

// SideLane returns a lane for operations on sub that need no order, and that the caller submits with
// SubmitOptions.Optional. Each group has its own side lane, as far as there are enough, so a caller can
// keep several groups busy.
func (r *Router) SideLane(sub ids.Subgroup) *Lane {
	t := r.table.Load()
	return &r.lanes[wire.FirstSideLane+slices.Index(t.owners, t.conns[sub])%wire.SideLanes]
}

func (s *Lane) groupLocked(c *conn) *laneGroup {
	for _, g := range s.groups {
		if g.conn == c {
			return g
		}
	}
	s.groups = slices.DeleteFunc(s.groups, func(g *laneGroup) bool { return g.conn.retired })
	s.groups = append(s.groups, &laneGroup{conn: c})
	return s.groups[len(s.groups)-1]
}

// dependLocked makes later operations follow a version of a group.
func (s *Lane) dependLocked(c *conn, v ids.Version) {
	g := s.groupLocked(c)
	g.depends = max(g.depends, v)
	c.seen = max(c.seen, v)
}

// Follow makes the lane's later operations depend on an optional call that has its result (RT2, RT5).
// It returns false if the call's group is unavailable, or has had a new view since. The group may
// then have lost the call without the router's notice. Follow does not block.
func (s *Lane) Follow(call *Call) bool {
	r := s.router
	r.mu.Lock()
	defer r.unlock()
	c := r.table.Load().conns[call.sub]
	if c != call.answeredBy || c.view != call.view || !tasks.Closed(c.opened) {
		return false
	}
	s.dependLocked(c, call.answer.Version)
	return true
}

// SubmitOptions modify Lane.Submit.
type SubmitOptions struct {
	// Admitted skips the check for disk space. It is for data that the caller accepted while
	// HasDiskSpace was true.
	Admitted bool
	// Corked lets a local replica delay the operation, so that it shares a round with later
	// operations. See shards.SubmitOptions.Corked and Router.Publish.
	Corked bool
	// NoWait makes Submit fail with errs.Busy instead of blocking.
	NoWait bool
	// Optional marks an operation that later operations need not follow, such as a report or a
	// cleanup. They do not wait until the optional operation is durable, and its loss does not fence
	// the router. If its group goes down, the Call fails with errs.Unavailable after a second, and
	// the lane goes on. The operation may still take effect.
	Optional bool
	// Deferred marks an operation whose effect the caller has been showing to programs already, such
	// as a queued create. The operation does not count for IsSettled. Its Call ignores
	// Config.Timeout, because the system call has returned and nobody could be told of a timeout.
	Deferred bool
	// After has earlier calls of the same lane. Unless all of them succeed, the operation changes
	// nothing, and its result is errs.Canceled (RT16). The lane keeps the slice.
	After []*Call
	// Amend, unless it is nil, gives the operation another try if the group refuses it with errs.Stale
	// (RT17). Amend gets the operation and the timestamp of a refusal in the same subgroup, which may
	// be that of an earlier call. It returns the operation to send instead, or nil. Amend may block,
	// but the lane sends nothing meanwhile.
	Amend func(op []byte, refusedAt hlc.Timestamp) []byte
}

// Submit copies an operation and its data, and sends them to the group that owns sub. It blocks
// while that group is unavailable or too much is in flight. It fails like shards.Node.Submit, and
// with errs.Fenced. A remote group may also report errs.NoSpace as the operation's result.
func (s *Lane) Submit(ctx context.Context, sub ids.Subgroup, op, data []byte, opts SubmitOptions) (*Call, error) {
	if int(sub) > s.router.cfg.Shards || len(op) == 0 || len(data) > 0 && sub == ids.Namespace {
		return nil, errs.New(errs.Invalid, "invalid operation for subgroup %d", sub)
	}
	if len(data) > shards.MaxData || len(op) > wire.MaxOp {
		return nil, errs.New(errs.TooLarge, "operation of %d bytes with %d bytes of data", len(op), len(data))
	}
	for {
		call, retry, err := s.try(sub, op, data, opts)
		switch {
		case call != nil || err != nil:
			return call, err
		case opts.NoWait:
			return nil, errs.Busy
		}
		if err := s.awaitRetry(ctx, retry); err != nil {
			return nil, err
		}
	}
}

// awaitRetry waits until retry is closed, or for a pause if retry is nil.
func (s *Lane) awaitRetry(ctx context.Context, retry <-chan struct{}) error {
	r := s.router
	if retry == nil {
		return r.pause(ctx)
	}
	return r.wait(ctx, retry)
}

// try submits without blocking. If it returns neither a call nor an error, the caller should try
// again when retry is closed, or after a pause if retry is nil.
func (s *Lane) try(sub ids.Subgroup, op, data []byte, opts SubmitOptions) (_ *Call, retry <-chan struct{}, err error) {
	r := s.router
	admitted := opts.Admitted
	c := r.table.Load().conns[sub]
	if local := c.local.Load(); local != nil && !admitted {
		err = local.Engine.Disks().Admit(sub, op, data)
		admitted = true
	} else if len(data) > 0 && !admitted && !r.HasDiskSpace(sub) {
		err = errs.New(errs.NoSpace, "a disk of group %d is nearly full: dfs status says which", c.group)
	}
	if err != nil {
		return nil, nil, err
	}
	reserved, retry, err := s.reserve(c, len(op)+len(data))
	if !reserved {
		return nil, retry, err
	}
	call := &Call{
		router: r, done: make(chan struct{}), sub: sub, op: bytes.Clone(op),
		admitted: admitted, optional: opts.Optional, corked: opts.Corked, deferred: opts.Deferred,
		after: opts.After, amend: opts.Amend,
	}
	if len(data) > 0 { // the only copy: the message is built around it, and Router.mu is not held
		call.data = buffers.New(wire.HeadRoom+len(op), len(data))
		copy(call.data.Bytes(), data)
	}
	// IsSettled must be false before the observer drops its caches. Otherwise a reader could fill
	// the caches again with the state from before this operation.
	s.countWriting(call, 1)
	if c.local.Load() == nil && s.id <= wire.BackgroundLane && !call.deferred {
		r.observer.Load().Acknowledged(sub, op)
	}
	r.mu.Lock()
	defer r.unlock()
	s.queue = append(s.queue, call)
	s.advanceWithLocked(call)
	return call, nil, nil
}

// countWriting maintains the count for Router.IsSettled.
func (s *Lane) countWriting(call *Call, delta int32) {
	if s.id == wire.ForegroundLane && !call.optional && !call.deferred {
		s.router.fresh[call.sub].writing.Add(delta)
	}
}

// reserve makes room for a call of size bytes, which the caller must then queue. If it cannot, retry
// and err are those of try. A call for an unavailable group gets no room, because it would hold up
// all later calls, even those for healthy groups.
func (s *Lane) reserve(c *conn, size int) (ok bool, retry <-chan struct{}, err error) {
	r := s.router
	r.mu.Lock()
	defer r.unlock()
	if ok, retry, err := s.isAvailableLocked(c); !ok {
		return false, retry, err
	}
	if s.bytes >= wire.LaneBytes || len(s.queue) >= 4*group.MaxInFlight {
		return false, s.freed, nil
	}
	s.bytes += size
	return true, nil, nil
}

// isAvailableLocked reports whether the lane takes calls for a group. If not, retry and err are those of try.
func (s *Lane) isAvailableLocked(c *conn) (ok bool, retry <-chan struct{}, err error) {
	r := s.router
	if err := cmp.Or(r.Err(), s.timeoutLocked()); err != nil {
		return false, nil, err
	}
	c.wantLocked()
	switch {
	case tasks.Closed(c.opened):
		return true, nil, nil
	case r.cfg.Timeout > 0:
		return false, nil, c.timeoutLocked()
	}
	return false, c.opened, nil
}

// AwaitGroup waits and fails as Submit does while the group of sub is unavailable. It is for a caller
// that must know before it promises to submit an operation. If ctx is an index.Scope, AwaitGroup
// blocks only inside the scope's Wait.
func (s *Lane) AwaitGroup(ctx context.Context, sub ids.Subgroup) error {
	r := s.router
	for {
		r.mu.Lock()
		ok, retry, err := s.isAvailableLocked(r.table.Load().conns[sub])
		r.unlock()
		if ok || err != nil {
			return err
		}
		err = index.NewScope(ctx).Wait(func(ctx context.Context) error { return s.awaitRetry(ctx, retry) })
		if err != nil {
			return err
		}
	}
}

// Reroute leaves the gateways for which the lane is waiting, and repeats their unanswered requests
// at other replicas. The groups that change their gateway lose their cached rows.
//
// The router changes gateways by itself when a link breaks, but takes seconds to notice that a
// gateway has fallen silent. A mount that must send its queued changes before its lease is revoked
// cannot wait so long.
//
// The gateway may only be slow, so a conn stays until another replica is connected. The caller must
// have just heard from subgroup 0. The gateway of subgroup 0 is thus alive, and Reroute keeps it.
func (s *Lane) Reroute() {
	r := s.router
	r.mu.Lock()
	defer r.unlock()
	silent := map[ids.NodeID]bool{}
	heard := r.table.Load().conns[ids.Namespace].gateway
	for _, g := range s.groups {
		c := g.conn
		waiting := s.sent > 0 && c == s.conn || s.syncing > 0 && c != s.conn && g.depends > c.durable
		if waiting && c.sessionID != 0 && c.session == nil && c.gateway != heard {
			silent[c.gateway] = true
		}
	}
	for _, c := range r.conns {
		if c.sessionID != 0 && silent[c.gateway] {
			c.leaveBy = r.cfg.Monotonic() + rerouteTime
		}
	}
	r.advanceLocked()
}

// TimedOut fails if the lane is waiting for a group that has exceeded Config.Timeout.
func (s *Lane) TimedOut() error {
	s.router.mu.Lock()
	defer s.router.mu.Unlock()
	return s.timeoutLocked()
}

func (s *Lane) timeoutLocked() error {
	if len(s.queue) == 0 || s.router.cfg.Timeout == 0 {
		return nil
	}
	target := s.conn
	// With nothing in flight, s.conn may be just the group that the lane has used last. An outage
	// of that group need not delay the next call.
	if s.sent == 0 {
		target = s.router.table.Load().conns[s.queue[0].sub]
	}
	for _, g := range s.groups {
		waiting := g.conn == target || s.syncing > 0 && g.depends > g.conn.durable ||
			s.id == wire.ProgramsLane && len(g.conn.checking) > 0
		if err := g.conn.timeoutLocked(); waiting && err != nil {
			return err
		}
	}
	return nil
}

// failLocked reports err to the callers of the unfinished calls. A deferred call fails only if the
// router has stopped; see SubmitOptions.Deferred.
//
// After a timeout, the calls stay in the queue and may still take effect. The group may have
// applied a call whose response has not arrived. If the lane forgot that call, it would never learn
// the call's version, and could send a later call to another group before the first call is durable
// (RT2).
func (s *Lane) failLocked(err error) {
	for _, c := range s.queue {
		if !c.deferred || s.router.Err() != nil {
			c.finishLocked(shards.Result{}, err)
		}
	}
	s.wakeLocked()
}

func (s *Lane) wakeLocked() {
	close(s.freed)
	s.freed = make(chan struct{})
}

// stalledLocked reports whether only Tick can make the lane proceed.
func (s *Lane) stalledLocked() bool { return len(s.queue) > 0 && s.sent == 0 && s.syncing == 0 }

// advanceLocked finishes the answered calls and sends those that may follow.
func (s *Lane) advanceLocked() { s.advanceWithLocked(nil) }

// advanceWithLocked is like advanceLocked. fresh is the call that has just been queued, or nil.
// Only that call may be sent corked: the submitter of an older call may have called Publish
// already, and would not do so again.
func (s *Lane) advanceWithLocked(fresh *Call) {
	r := s.router
	if err := r.Err(); err != nil {
		s.failLocked(err)
		return
	}
	if err := s.timeoutLocked(); err != nil {
		s.failLocked(err)
	}
	s.finishLocked()
	for s.sent < min(len(s.queue), group.MaxInFlight) && s.maySendLocked(s.queue[s.sent]) {
		s.sendLocked(s.queue[s.sent], s.queue[s.sent] == fresh)
		if s.queue[0].state == callAnswered { // it was canceled, and no response will come
			s.finishLocked()
		}
	}
	if s.stalledLocked() {
		r.poke()
	} else if 0 < s.sent && s.sent < len(s.queue) && s.queue[s.sent-1].corked { // the unsent calls wait for a corked call
		r.deferLocked(r.Publish)
	}
}

// finishLocked removes the answered calls from the front of the queue. If the group has rejected a
// call, finishLocked waits for the responses to all calls in flight, and then queues the rejected
// calls again in their original order.
func (s *Lane) finishLocked() {
	answered := 0
	for ; answered < s.sent && s.queue[answered].state == callAnswered; answered++ {
		c := s.queue[answered]
		s.bytes -= len(c.op) + len(c.data.Bytes())
		c.op = nil
		c.after = nil
		c.data.Release() // the conn has forgotten the request, and a link or a session has its own Ref
		c.data = nil
		s.countWriting(c, -1)
		c.finishLocked(c.answer, c.answerErr)
	}
	if answered > 0 {
		s.queue = slices.Delete(s.queue, 0, answered)
		s.sent -= answered
		s.wakeLocked()
	}
	inFlight := s.queue[:s.sent]
	switch {
	case s.sent == 0:
		s.probing = false
		s.guard = nil
	case s.amending || slices.ContainsFunc(inFlight, func(c *Call) bool { return c.state == callSent }):
	case inFlight[0].answer.Kind == errs.Stale:
		s.amendLocked()
	default:
		s.requeueLocked()
	}
}

// requeueLocked queues the rejected calls for another attempt. errs.Moved carries the group's
// number of seals and its subgroups, which the lane adopts. If the group no longer owns the
// subgroup of the first call, the lane pauses between attempts until new routes arrive.
func (s *Lane) requeueLocked() {
	g := s.groupLocked(s.conn)
	first := s.queue[0]
	o, err := group.DecodeOwnership(first.answer.Body)
	if first.answer.Kind == errs.Moved && err == nil && o.Seals >= g.seals {
		g.seals = o.Seals
		g.owned = o.Owned
	}
	if !slices.Contains(g.owned, first.sub) {
		s.retryAt = s.router.cfg.Monotonic() + TickInterval/2
	}
	for _, c := range s.queue[:s.sent] {
		if c.state == callRejected {
			c.state = callQueued
		}
	}
	s.sent = 0
	s.probing = false
	s.guard = nil
}

// maySendLocked reports whether the next call can be sent now. If it has to wait for dependencies,
// maySendLocked starts making them durable (RT2).
func (s *Lane) maySendLocked(call *Call) bool {
	c := s.router.table.Load().conns[call.sub]
	// A call may follow calls in flight only if it cannot overtake them (RT1). So all must go to
	// one group, and the group must be known to own their subgroups. Suppose that call A is for a
	// subgroup that the group has yet to activate. The group could reject A, and accept the next
	// call. So A goes alone, as a probe. A subgroup that moves away is no such danger: after a
	// seal, the group rejects all calls that name the old number of seals.
	if s.sent > 0 && (c != s.conn || s.probing || !slices.Contains(s.groupLocked(c).owned, call.sub)) {
		return false
	}
	if s.router.unclaimed { // RT18
		return false
	}
	if s.amending || s.mustAwaitGuardLocked() || slices.ContainsFunc(call.after, s.mustAwaitLocked) {
		return false
	}
	if s.syncing > 0 || s.retryAt > 0 && c == s.conn && s.router.cfg.Monotonic() < s.retryAt {
		return false
	}
	s.retryAt = 0
	// Even a call for the same group may follow a new read in another group. One round of syncs
	// covers all calls that are queued now, because their causes precede their submission.
	if c != s.conn || !call.cleared {
		s.conn = c
		for _, queued := range s.queue[s.sent:] {
			queued.cleared = true
		}
		s.syncDependenciesLocked()
	}
	return s.syncing == 0
}

// mustAwaitLocked reports whether the next call has to wait for the result of a call in its
// SubmitOptions.After, because the group could not check that result for the lane.
func (s *Lane) mustAwaitLocked(earlier *Call) bool {
	if earlier.state == callAnswered {
		return false
	}
	return earlier.state == callRejected || !s.canNameLocked(earlier)
}

// canNameLocked reports whether the envelope of the next call can name a call in flight.
func (s *Lane) canNameLocked(earlier *Call) bool {
	return s.router.Format() >= dataformat.Conditions && s.counter-earlier.counter < group.MaxAfter
}

// syncDependenciesLocked syncs the other groups in which the lane depends on operations that may
// not be durable.
func (s *Lane) syncDependenciesLocked() {
	r := s.router
	for _, c := range s.undurableLocked() {
		if c == s.conn {
			continue
		}
		s.syncing++
		c.enqueueLocked(&pending{Request: wire.Request{Verb: wire.VerbSync}, patient: true, done: func(p *wire.Response) {
			r.mu.Lock()
			defer r.unlock()
			s.syncing--
			if p.Kind != errs.OK && p.Kind != errs.Moved {
				// collect the dependencies again, on the next tick
				s.conn = nil
				s.retryAt = 0
				r.poke()
				return
			}
			s.advanceLocked()
		}})
	}
}

// undurableLocked returns the groups in which the lane depends on operations that may not be
// durable.
func (s *Lane) undurableLocked() (conns []*conn) {
	r := s.router
	for _, c := range r.conns {
		c.noteReadsLocked()
	}
	for _, g := range s.groups {
		if g.depends > g.conn.durable {
			conns = append(conns, g.conn)
		}
	}
	// A background operation follows all completed operations of subgroup 0; see Background.
	if names := r.table.Load().conns[ids.Namespace]; s.id == wire.BackgroundLane && !slices.Contains(conns, names) {
		conns = append(conns, names)
	}
	return conns
}

func (s *Lane) sendLocked(call *Call, fresh bool) {
	s.sent++
	if call.state == callAnswered { // the call failed for good while an earlier call was rejected
		return
	}
	if slices.ContainsFunc(call.after, (*Call).hasFailedLocked) {
		call.state = callAnswered
		call.answer = shards.Result{Kind: errs.Canceled}
		return
	}
	r := s.router
	c := s.conn
	g := s.groupLocked(s.conn)
	s.counter++
	s.probing = !slices.Contains(g.owned, call.sub)
	call.state = callSent
	call.counter = s.counter
	q := wire.Request{Verb: wire.VerbSubmit, Sub: call.sub, Data: call.data.Bytes(), Buffer: call.data, Corked: call.corked && fresh}
	q.Envelope = group.Envelope{
		Lane: s.id, Mount: r.mount.Load(),
		Counter: call.counter, Oldest: min(s.queue[0].counter, call.counter), Seals: g.seals, Op: call.op,
	}
	for _, earlier := range call.after {
		if earlier.state != callAnswered {
			q.Envelope.After |= 1 << (call.counter - 1 - earlier.counter)
		}
	}
	s.guardLocked(call, &q.Envelope)
	if call.admitted {
		q.Flags = wire.FlagAdmitted
	}
	request := &pending{Request: q, patient: true, optional: call.optional}
	request.done = func(p *wire.Response) { s.onResult(c, request.view, call, p) }
	c.enqueueLocked(request)
}

func (s *Lane) onResult(c *conn, view ids.ViewID, call *Call, p *wire.Response) {
	r := s.router
	if p.Kind == errs.Fenced {
		r.fence(errRevoked)
	}
	r.mu.Lock()
	defer r.unlock()
	call.state = callAnswered
	call.answeredBy = c
	call.view = view
	call.answer = shards.Result{Kind: p.Kind, Body: p.Body, Timestamp: p.At, Version: p.Version}
	switch g := s.groupLocked(c); {
	case p.Kind == errs.Moved:
		call.state = callRejected
	case p.Version == 0: // the operation never reached the group, or its outcome is unknown
		call.answer = shards.Result{}
		call.answerErr = p.Err()
	default:
		if !call.optional {
			s.dependLocked(c, p.Version)
			g.wrote = max(g.wrote, p.Version)
		}
		if !call.optional && s.id == wire.ForegroundLane {
			raise(&r.fresh[call.sub].seen, p.At)
		}
		if call.mayRepeatLocked() {
			call.state = callRejected
		}
		if !slices.Contains(g.owned, call.sub) {
			g.owned = append(g.owned, call.sub)
		}
	}
	s.advanceLocked()
}

// HasDiskSpace reports whether the group that owns sub has space for new data.
//
// Routes.Full counts only without a session, because the routes lag behind the gateway's reports. Routes
// from a moment of no space would otherwise fail writes again after the first ones have succeeded.
func (r *Router) HasDiskSpace(sub ids.Subgroup) bool {
	t := r.table.Load()
	c := t.conns[sub]
	if local := c.local.Load(); local != nil {
		return local.Engine.Disks().HasSpace()
	}
	return !c.full.Load() && (c.inSession.Load() || !t.Full[c.group])
}
