package shards

import (
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
)

// A waiter is a read or a Sync that waits for the event loop to reach a condition.
type waiter struct {
	sub      ids.Subgroup // the subgroup of a current read
	kind     waitKind
	until    uint64 // a slot position, timestamp or version, depending on kind
	lastCall uint64 // counter of the last local operation that a Sync covers

	latch latch
	now   hlc.Timestamp // the order's applied time when the wait ended
	err   error
}

type waitKind int

const (
	waitLease       waitKind = iota // for a read lease; then becomes waitApplied
	waitApplied                     // for the slots before until to be applied
	waitFinal                       // for the state at timestamp until to be final
	waitSyncApplied                 // like waitApplied, and for lastCall; then becomes waitPersisted
	waitPersisted                   // for all members to persist version until
)

// waitList holds the waiters, and asks the peers for what each of them needs: a lease, a delivery, a
// time frontier or a sync.
type waitList struct {
	callers    *callers
	order      *order
	lease      *readLease
	heartbeats *heartbeats
	wall       *wallClock
	floor      *floorSaver
	syncer     *syncer

	waiters []*waiter // guarded by callers.mu
}

// add queues w for the next step. Any goroutine may call it.
func (l *waitList) add(w *waiter) error {
	w.latch = newLatch()
	l.callers.mu.Lock()
	defer l.callers.mu.Unlock()
	if err := l.callers.usableLocked(); err != nil {
		return err
	}
	if w.kind == waitSyncApplied {
		w.lastCall = l.order.counter
		w.until = l.order.acked.Load()
	}
	l.waiters = append(l.waiters, w)
	return nil
}

// cancel removes a waiter whose caller has given up.
func (l *waitList) cancel(w *waiter) {
	l.callers.mu.Lock()
	defer l.callers.mu.Unlock()
	l.waiters = remove(l.waiters, w)
}

// deferReads makes pending current reads wait for a lease in the next view. The state that they
// would see now must stay hidden until that view opens.
func (l *waitList) deferReads() {
	l.callers.mu.Lock()
	defer l.callers.mu.Unlock()
	for _, w := range l.waiters {
		if w.kind == waitApplied {
			w.kind = waitLease
		}
	}
}

func (l *waitList) finishLocked(w *waiter, err error) {
	w.err = err
	l.callers.completeLocked(&w.latch)
}

func (l *waitList) failLocked(err error) {
	for _, w := range l.waiters {
		l.finishLocked(w, err)
	}
	l.waiters = nil
}

// serve finishes the satisfied waiters and asks the peers for what the others need. It
// reports whether another step can make progress now.
func (l *waitList) serve(v *activeView) (again bool) {
	l.callers.mu.Lock()
	defer l.callers.mu.Unlock()
	waiting := l.waiters[:0]
	for _, w := range l.waiters {
		if err := l.checkNotFuture(w); err != nil {
			l.finishLocked(w, err)
		} else if l.advanceLocked(w, v) {
			w.now = l.order.appliedTime()
			l.finishLocked(w, nil)
		} else {
			needsDelivery := w.kind != waitLease && w.kind != waitPersisted
			again = needsDelivery && l.order.expediteDelivery(v) || again
			waiting = append(waiting, w)
		}
	}
	clear(l.waiters[len(waiting):])
	l.waiters = waiting
	return again
}

// checkNotFuture fails a historical read that was accepted while the clock was far ahead. Serving
// it would move the frontier of all members, and hence their timestamps, to that wrong time.
func (l *waitList) checkNotFuture(w *waiter) error {
	t := hlc.Timestamp(w.until)
	now := l.wall.now()
	if w.kind != waitFinal || t <= l.order.appliedTime() || t-now <= hlc.Timestamp(maxClockJump) {
		return nil
	}
	return futureError(t, now)
}

// advanceLocked moves w through its stages and reports whether it is satisfied.
func (l *waitList) advanceLocked(w *waiter, v *activeView) bool {
	o := l.order
	switch w.kind {
	case waitLease:
		if !l.lease.valid() {
			l.heartbeats.requestLease(v, l.wall.now())
			return false
		}
		w.kind = waitApplied
		w.until = l.order.ackedIn[w.sub].Load()
		fallthrough
	case waitApplied:
		return o.applied.Load() >= w.until
	case waitFinal:
		t := hlc.Timestamp(w.until)
		if !o.isFinal(t) && v.isOpen() {
			l.requestFinal(t, v)
		}
		return o.isFinal(t)
	case waitSyncApplied:
		l.advanceSyncLocked(w, v)
	}
	return w.kind == waitPersisted && o.durable.Load() >= w.until
}

// requestFinal asks the members to advance the time frontier to t, and then to persist their logs
// and, if those end before t, their floors.
func (l *waitList) requestFinal(t hlc.Timestamp, v *activeView) {
	o := l.order
	if o.frontier.Load() < int64(t) {
		o.mc.WantFrontier(t)
		// The peers' earlier promises may suffice, in which case no reply will wake this node.
		o.advanceFrontier(o.mc.TimeFrontier())
	}
	if o.frontier.Load() < int64(t) {
		return
	}
	if seq := o.seqIn(v); seq > 0 {
		o.mc.WantPersisted(seq)
	}
	if t > o.appliedTime() {
		l.floor.ask(t)
	}
}

// advanceSyncLocked asks the members to persist. Once all operations that the Sync covers are
// applied here, their last version is known, and w goes on to wait for it.
func (l *waitList) advanceSyncLocked(w *waiter, v *activeView) {
	o := l.order
	var pending multicast.Seq
	for c := range o.calls.all() {
		if c.counter > w.lastCall {
			break
		}
		pending++
	}
	if pending == 0 && o.applied.Load() >= w.until {
		w.kind = waitPersisted
		w.until = uint64(o.last)
	}
	if !v.isOpen() {
		return
	}
	// Estimating the last operation's sequence number now saves a round trip.
	if seq := o.seqIn(v) + pending; seq > 0 {
		o.mc.WantPersisted(seq)
		l.syncer.onSyncCall()
	}
}
