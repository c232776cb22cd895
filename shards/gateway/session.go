package gateway

import (
	"context"
	"errors"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/wire"
)

const (
	// sessionGrace is how long a session lasts while its replica is not serving. The time covers an
	// ordinary view change, which should not cost the router its gateway and thus its caches.
	sessionGrace = 1500 * time.Millisecond
	// sessionBytes bounds the memory of a session's unanswered requests.
	sessionBytes = 64 << 20
	// admittedBytes is how much a client may submit with wire.FlagAdmitted after a group has become
	// full. The allowance is for writes that had returned to programs before the client knew of the
	// full disk. Without a limit, a hostile client could set the flag on every write.
	admittedBytes = 2 * wire.LaneBytes
	// holdBackPoll is how often holdBack checks whether a client may go on.
	holdBackPoll = 50 * time.Millisecond
	// overheadDelay is how long an operation waits if group.Replica.ShouldDelay says so. The rest of its lane waits
	// too, so the delay must be far shorter than the time in which a mount has to answer a recall.
	overheadDelay = 100 * time.Millisecond
)

// A Session serves the requests of one conn from one replica. It submits the operations of a lane
// in the order of their arrival. After the session has ended it submits nothing more, so the conn
// can continue the sequence in its next session.
type Session struct {
	gateway *Gateway
	replica *group.Replica
	id      uint64
	origin  ids.NodeID
	peer    *Peer                // nil for the local conn
	local   func(*wire.Response) // takes the responses for the local conn

	mu         sync.Mutex
	closed     bool
	tracker    *tracker // nil for the local conn
	backlogs   [wire.NumLanes]backlog
	unchecked  []*wire.Request // a client's requests that wait for the Guard, in order
	checking   bool            // a goroutine is emptying unchecked
	requests   int             // unanswered requests of peer
	bytes      int             // their size
	lastServed time.Duration
	stalled    bool // the replica has not been serving since lastServed
	ctx        context.Context
	cancel     context.CancelFunc
}

// A backlog holds the operations of one lane that wait for room in the ring, the engine's send
// buffer. Each lane has its own backlog, so that the return of a lease, for example, does not queue
// behind large writes.
type backlog struct {
	queue      []submission
	submitting bool // a goroutine is emptying queue
}

// A submission is an operation on its way into the engine.
type submission struct {
	request  *wire.Request
	op, data []byte
	due      time.Duration // if not 0, op waits until Config.Monotonic reaches this time
}

// reserve accounts for a request of the peer, and reports whether it is within the limits.
func (s *Session) reserve(q *wire.Request) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests++
	s.bytes += q.Size()
	s.tracker.eager = q.Flags&wire.FlagEager != 0
	s.tracker.format = q.Format
	return s.closed || s.requests <= wire.MaxRequests+1 && s.bytes <= sessionBytes
}

// Expired reports whether the replica has not been serving for sessionGrace.
func (s *Session) Expired(now time.Duration) bool {
	serving := s.replica.Engine.Serving()
	s.mu.Lock()
	defer s.mu.Unlock()
	if serving || !s.stalled {
		s.lastServed = now
	}
	s.stalled = !serving
	return now-s.lastServed > sessionGrace
}

// Context returns a context that ends with the session.
func (s *Session) Context() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx == nil {
		s.ctx, s.cancel = context.WithCancel(s.gateway.ctx)
	}
	if s.closed {
		s.cancel()
	}
	return s.ctx
}

// Close ends the session without telling its conn.
func (s *Session) Close() {
	s.mu.Lock()
	wasClosed := s.closed
	s.closed = true
	s.backlogs = [wire.NumLanes]backlog{}
	s.unchecked = nil
	if s.cancel != nil {
		s.cancel()
	}
	if !wasClosed && s.tracker != nil {
		s.tracker.close()
	}
	s.mu.Unlock()
	if s.peer != nil {
		s.gateway.remove(s)
	}
}

// end ends the session, so that its conn continues elsewhere.
func (s *Session) end() {
	s.respond(nil, &wire.Response{Ended: true})
	s.Close()
}

// respond answers q, which is nil for an unsolicited response.
func (s *Session) respond(q *wire.Request, p *wire.Response) {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return
	}
	s.fill(q, p)
	if s.peer == nil {
		s.mu.Unlock()
		s.local(p)
		return
	}
	defer s.mu.Unlock()
	if q != nil {
		s.requests--
		s.bytes -= q.Size()
	}
	s.tracker.attach(q, p, s.gateway.cfg.Monotonic())
	s.peer.send(p.Message())
}

func (s *Session) fill(q *wire.Request, p *wire.Response) {
	engine := s.replica.Engine
	p.Format = s.format()
	p.Group = s.replica.ID
	p.Session = s.id
	p.Durable = engine.Progress().Durable
	p.Full = !engine.Disks().HasSpace()
	p.Skipped = s.replica.SkippedFences()
	p.Landmark = engine.Landmark()
	p.Slowed, _ = s.replica.Throttled()
	if q != nil {
		p.ID = q.ID
	}
	if q != nil && q.Verb == wire.VerbOpen {
		p.At = s.replica.Rewound()
		p.Version = ids.MakeVersion(engine.LastView(), 0) // see conn.view
	}
}

// push sends the changes and the progress that the peer should not have to ask for.
func (s *Session) push(now time.Duration) {
	s.mu.Lock()
	due := !s.closed && s.tracker.due(now)
	s.mu.Unlock()
	if due {
		s.respond(nil, &wire.Response{})
	}
}

// fail handles an error in serving q. If the replica is at fault, fail ends the session, so that
// the conn repeats the request at another replica. Any other error becomes the response.
func (s *Session) fail(q *wire.Request, err error) {
	kind := errs.KindOf(err)
	replicaFailed := kind == errs.Unavailable || kind == errs.Interrupted || kind == errs.IO && !s.replica.Engine.Serving()
	if replicaFailed {
		s.end()
	} else {
		s.respond(q, wire.Failure(err))
	}
}

func (s *Session) guard() Guard {
	if s.peer == nil {
		return nil
	}
	return s.peer.guard
}

// Handle serves a request. The caller must pass operations and syncs one at a time, in the order of
// their arrival. Only the verbs after wire.VerbGet need no order, and checkAll handles a client's
// requests with those verbs concurrently.
func (s *Session) Handle(q *wire.Request) {
	engine := s.replica.Engine
	err := engine.Observe(q.Clock) // RT2
	switch {
	case !s.accepts(q.Format): // RT12
		s.end()
	case err != nil && (q.Verb == wire.VerbSubmit || q.Verb == wire.VerbControl || q.Verb == wire.VerbOpen):
		// The group cannot stamp an operation later than the router's clock, as RT2 demands. If the
		// next wire.VerbOpen succeeded, the conn would repeat the operation in a tight loop. A refused
		// session makes the conn pause between attempts, and time out.
		s.gateway.cfg.Logger.Warn("the clock of a router is too far ahead", "origin", s.origin, "err", err)
		s.end()
	case q.Verb == wire.VerbSubmit:
		s.submit(s.seal(q))
	case q.Verb == wire.VerbControl:
		s.control(q)
	case s.mayLackFences(q):
		s.gateway.cfg.Scheduler.Go(func() { s.syncFenced(q) })
	case q.Verb == wire.VerbSync:
		s.sync(q)
	case q.Verb == wire.VerbReadLatest:
		p, err := engine.ReadLatestAsync(q.Sub)
		s.barrier(q, p, err)
	case q.Verb == wire.VerbReadAt:
		p, err := engine.ReadAtAsync(q.Sub, q.At)
		s.barrier(q, p, err)
	case q.Verb == wire.VerbGet || s.guard() != nil: // checkAll has given a client's slow read a goroutine
		s.serve(q)
	default:
		s.gateway.cfg.Scheduler.Go(func() { s.serve(q) })
	}
}

// seal puts an operation into its envelope. It has nothing to do with the seal of a move.
//
// If the Guard or the check for disk space refuses the operation, the envelope carries the refusal
// instead. The gateway must not answer by itself, because the request may be a repetition of an
// operation that has taken effect through another gateway. Only the group can tell, and it then
// returns the first result (RT1).
func (s *Session) seal(q *wire.Request) submission {
	err := q.Refusal
	if err == nil {
		err = s.admit(q, q.Envelope.Op)
	}
	if err != nil {
		return submission{request: q, op: s.refusal(q, err)}
	}
	e := s.envelope(q)
	return submission{request: q, op: e.Encode(), data: q.Data}
}

// envelope completes the envelope of q with what only the gateway may decide.
func (s *Session) envelope(q *wire.Request) group.Envelope {
	e := q.Envelope
	e.Origin = s.origin
	e.Format = max(q.Format, s.format())
	return e
}

// refusal returns the encoded envelope that makes the operation of q fail with the kind of err.
func (s *Session) refusal(q *wire.Request, err error) []byte {
	e := s.envelope(q)
	e.Refusal = errs.KindOf(err)
	e.Op = nil
	return e.Encode()
}

// admit checks that the group has space for an operation.
func (s *Session) admit(q *wire.Request, op []byte) error {
	err := s.replica.Engine.Disks().Admit(q.Sub, op, q.Data)
	switch admitted := err != nil && q.Flags&wire.FlagAdmitted != 0; {
	case admitted && (s.guard() == nil || s.gateway.overdraw(s, q.Size())):
		return nil
	case err == nil && len(q.Data) > 0 && s.guard() != nil:
		s.gateway.clearOverdraft(s)
	}
	return err
}

func (s *Session) control(q *wire.Request) {
	if err := s.admit(q, q.Key); err != nil {
		s.respond(q, wire.Failure(err))
	} else {
		s.submit(submission{request: q, op: q.Key, data: q.Data})
	}
}

func (s *Session) submit(next submission) {
	q := next.request
	if s.guard() != nil && s.replica.ShouldDelay(s.origin, q.Sub, q.Envelope.Op) {
		s.warnOfOverhead("they have nearly used up its share of the disks")
		next.due = s.gateway.cfg.Monotonic() + overheadDelay // from now, so that the delays in a lane do not add up
	}
	b := &s.backlogs[q.Envelope.Lane]
	s.mu.Lock()
	b.queue = append(b.queue, next)
	idle := !b.submitting
	b.submitting = true
	s.mu.Unlock()
	if idle {
		s.drain(b)
	}
}

// drain passes a backlog to the engine. It continues in the background if the ring is full.
func (s *Session) drain(b *backlog) {
	for {
		next, ok := s.front(b)
		if !ok {
			return
		}
		if s.delay(b, next.due) {
			return
		}
		if s.holdBack(b) {
			return
		}
		q := next.request
		opts := shards.SubmitOptions{Admitted: true, Corked: q.Corked, NoWait: true}
		call, err := s.replica.Engine.Submit(context.Background(), q.Sub, next.op, next.data, opts)
		if errors.Is(err, shards.ErrUndecodable) && q.Verb == wire.VerbSubmit { // a refusal like any other; see seal
			call, err = s.replica.Engine.Submit(context.Background(), q.Sub, s.refusal(q, err), nil, opts)
		}
		if retry := shards.RetryAfter(err); retry != nil {
			s.gateway.cfg.Scheduler.Go(func() {
				if s.gateway.cfg.Scheduler.Wait(s.Context(), retry) == nil {
					s.drain(b)
				}
			})
			return
		}
		s.pop(b)
		q.Buffer.Release() // the ring has the data, and only its length is used from here on
		if err != nil {
			s.fail(q, err)
		} else {
			call.Then(func() { s.onApplied(q, call) })
		}
	}
}

// holdBack reports whether the peer is a client that has caused too much overhead: stored bytes
// that no quota accounts for, such as the records of locks (GR9 in package group). If so, a
// goroutine resumes draining the backlog when the client's charge has faded. To refuse the
// operations would not help, because the log stores refusals too.
func (s *Session) holdBack(b *backlog) bool {
	if s.guard() == nil {
		return false
	}
	why := s.replica.Overdrawn(s.origin)
	if why == "" {
		return false
	}
	s.warnOfOverhead(why)
	s.gateway.cfg.Scheduler.Go(func() {
		for s.gateway.cfg.Scheduler.Sleep(s.Context(), holdBackPoll) == nil {
			if s.replica.Overdrawn(s.origin) == "" {
				s.drain(b)
				return
			}
		}
	})
	return true
}

// delay reports whether the first submission of a backlog is not due yet. If so, a goroutine
// resumes draining the backlog when the submission is due.
func (s *Session) delay(b *backlog, due time.Duration) bool {
	if due == 0 {
		return false
	}
	left := due - s.gateway.cfg.Monotonic()
	if left <= 0 {
		return false
	}
	s.gateway.cfg.Scheduler.Go(func() {
		if s.gateway.cfg.Scheduler.Sleep(s.Context(), left) == nil {
			s.drain(b)
		}
	})
	return true
}

func (s *Session) warnOfOverhead(why string) {
	s.gateway.cfg.Logger.Warn("slowing a client whose operations change no files; if it is hostile: dfs client revoke",
		"client", s.origin.ClientNumber(), "group", s.replica.ID, "reason", why)
}

// front returns the next submission. If there is none, the caller must stop draining.
func (s *Session) front(b *backlog) (submission, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b.submitting = len(b.queue) > 0 && !s.closed
	if !b.submitting {
		return submission{}, false
	}
	return b.queue[0], true
}

func (s *Session) pop(b *backlog) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(b.queue) > 0 {
		b.queue[0] = submission{}
		b.queue = b.queue[1:]
	}
}

// onApplied answers q with the result of its operation. A repetition gets the result and the
// timestamp of the first execution. The version stays that of the repetition, which is later in the
// log and so covers the first execution.
func (s *Session) onApplied(q *wire.Request, call *shards.Call) {
	result, err := call.Wait(context.Background())
	p := &wire.Response{Kind: result.Kind, Body: result.Body, At: result.Timestamp, Version: result.Version}
	if err == nil && result.Kind == errs.Duplicate {
		var first group.Outcome
		first, err = group.DecodeOutcome(result.Body)
		p.Kind = first.Kind
		p.Body = first.Body
		p.At = first.Timestamp
	}
	if err != nil {
		s.fail(q, err)
	} else {
		s.respond(q, p)
	}
}

// synced calls fn once all completed operations are applied here and durable on all members.
func (s *Session) synced(q *wire.Request, fn func()) {
	p, err := s.replica.Engine.SyncAsync()
	if err != nil {
		s.fail(q, err)
		return
	}
	p.Then(func(err error) {
		if err != nil {
			s.fail(q, err)
		} else {
			fn()
		}
	})
}

// sync serves wire.VerbSync and wire.VerbOpen. If q has a version or a landmark, sync checks that the group
// has not lost that operation.
//
// For wire.VerbSync, q.Limit is a flag. Any value but 0 asks for the durability of the subgroup q.Sub,
// and the group must then own q.Sub both before and after the sync. The first check makes the sync
// cover the activation of the subgroup. Without the second check, the subgroup could have moved on,
// and have operations in another group that are not durable.
//
// For wire.VerbOpen, the sync also makes this replica apply all that the conn has seen at other
// replicas. One check for losses at the start of a session is enough (RT5), because a later loss
// would stop the replica, and so end the session.
func (s *Session) sync(q *wire.Request) {
	engine := s.replica.Engine
	named := max(q.Version, q.Landmark.Version)
	if named.View() > engine.LastView() || q.Limit > 0 && engine.ReadLeaseRemaining() == 0 {
		s.gateway.cfg.Scheduler.Go(func() { s.syncInLatestView(q) })
	} else {
		s.syncHere(q)
	}
}

// syncInLatestView is sync for a request that may concern a view which this replica has not
// installed.
//
// The group may have gone on without this replica, whose sessions last for another sessionGrace. The
// replica would then not find a later version or landmark, and would fence a router although
// nothing was lost. The replica would also report a subgroup as durable, although the later view has
// operations on it that no member has synced. A linearizable read succeeds only in the group's
// latest view, so the sync waits for such a read.
func (s *Session) syncInLatestView(q *wire.Request) {
	read, err := s.replica.Engine.ReadLatestAsync(q.Sub)
	if err == nil {
		ctx := s.Context()
		s.gateway.cfg.Scheduler.Expect(ctx, read.Ready)
		_, err = read.Wait(ctx)
	}
	if err != nil {
		s.end()
		return
	}
	s.syncHere(q)
}

// syncHere is sync in the view that the replica has now.
func (s *Session) syncHere(q *wire.Request) {
	owned := s.replica.State(q.Sub) == group.Owned
	s.synced(q, func() {
		switch {
		case q.Limit > 0 && (!owned || s.replica.State(q.Sub) != group.Owned):
			s.respond(q, &wire.Response{Kind: errs.Moved})
		case q.Version != 0 || !q.Landmark.IsZero():
			s.gateway.cfg.Scheduler.Go(func() { s.serve(q) })
		default:
			s.respond(q, &wire.Response{})
		}
	})
}

// barrier answers wire.VerbReadLatest or wire.VerbReadAt once the engine can serve the read.
func (s *Session) barrier(q *wire.Request, p shards.Pending, err error) {
	switch {
	case err != nil:
		s.finishBarrier(q, nil, err)
	case p.Ready():
		s.finishBarrier(q, &p, nil)
	default:
		p.Then(func(err error) { s.finishBarrier(q, &p, err) })
	}
}
