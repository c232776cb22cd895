package router

import (
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/shards/group"
)

// A group may refuse an operation with errs.Stale although its caller can put things right; see
// SubmitOptions.Amend. The lane then sends the amended operation in the place of the refused one.
//
// The later calls are on their way by then, and none may take effect first (RT1). So each call names
// the latest amendable call in flight, its guard, as it names those in SubmitOptions.After. If the
// guard fails for any reason, the group cancels all that follows. The lane waits for those results,
// and sends the canceled calls again.
//
// Before dataformat.Conditions, a group cannot cancel anything. The lane then waits for the guard's
// result before it sends the next call.

// maxAmendments limits how often one call is amended. A gateway also answers errs.Stale if a client
// may no longer use a file, and no amendment helps against that.
const maxAmendments = 16

// mustAwaitGuardLocked reports whether the next call can neither name the lane's guard nor do without it.
func (s *Lane) mustAwaitGuardLocked() bool {
	switch g := s.guard; {
	case g == nil:
		return false
	case g.state == callSent:
		return !s.canNameLocked(g)
	default:
		return g.state != callAnswered || g.hasFailedLocked()
	}
}

// guardLocked makes the envelope of a call name the lane's guard. An amendable call becomes the next guard.
func (s *Lane) guardLocked(call *Call, e *group.Envelope) {
	call.guarded = s.guard != nil && s.guard.state == callSent
	if call.guarded {
		e.After |= 1 << (call.counter - 1 - s.guard.counter)
	}
	if call.amend != nil {
		s.guard = call
	}
}

// mayRepeatLocked reports whether the answer to a call need not be its result.
func (c *Call) mayRepeatLocked() bool {
	return c.answer.Kind == errs.Canceled && c.guarded ||
		c.answer.Kind == errs.Stale && c.amend != nil && c.amendments < maxAmendments
}

// amendLocked has the calls in flight amended, and then queues them again. All of them must have their
// answers, and the group must have refused the first with errs.Stale. The others get their amendments
// now too, or else each would be refused in turn, and would take the rest along.
func (s *Lane) amendLocked() {
	r := s.router
	calls := slices.Clone(s.queue[:s.sent])
	first := calls[0]
	at := first.answer.Timestamp
	first.amendments++
	s.amending = true
	r.deferLocked(func() {
		r.cfg.Scheduler.Go(func() {
			amended := s.tryAmend(first, at)
			for _, c := range calls[1:] {
				if amended && c.sub == first.sub && c.amend != nil {
					s.tryAmend(c, at)
				}
			}
			r.mu.Lock()
			defer r.unlock()
			s.amending = false
			if amended {
				s.requeueLocked()
			} else {
				first.state = callAnswered
			}
			s.advanceLocked()
		})
	})
}

// tryAmend reports whether it has replaced the operation of a call. The lane must be amending.
//
// A call that has timed out is not amended. Its caller no longer waits, and may have given up what
// an amendment relies on.
func (s *Lane) tryAmend(c *Call, at hlc.Timestamp) bool {
	op := c.amend(c.op, at)
	r := s.router
	r.mu.Lock()
	defer r.mu.Unlock()
	if op == nil || c.Ready() {
		return false
	}
	s.bytes += len(op) - len(c.op)
	c.op = op
	return true
}
