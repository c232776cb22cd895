package outbox

import (
	"context"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/router"
)

// Entries enter the lane in the order of the list, and the lane keeps that order (OX1). The
// goroutine that has set Outbox.sending passes the first unsent entry on.

// A submission is an operation on its way into the lane.
type submission struct {
	lane     Lane
	sub      ids.Subgroup
	op, data []byte
	opts     router.SubmitOptions
	call     **router.Call // gets the result of submit
}

func (s *submission) submit(ctx context.Context) (err error) {
	*s.call, err = s.lane.Submit(ctx, s.sub, s.op, s.data, s.opts)
	return err
}

// submitLocked lets submit pass the entry of a write to the lane, while the mutex is released. The
// entry has failed with an earlier one if it is done afterwards.
func (o *Outbox) submitLocked(e *entry, submit func(submission) error) (err error) {
	var call *router.Call
	s := submission{
		lane: o.lane, sub: o.shardOf(e.write.Ino), op: e.write.encode(e.closes), data: e.write.Data, call: &call,
		opts: router.SubmitOptions{Admitted: e.admitted, After: o.predecessorsLocked(&e.write, e.number-1)},
	}
	if e.write.AloneUntil != 0 && !e.write.Append {
		s.opts.Amend = o.amend
	}
	attaches := e.isAttachment()
	e.phase = sending
	tasks.Unlocked(&o.mu, func() { err = submit(s) })
	if err != nil || e.phase == done {
		return err
	}
	e.call = call
	if !attaches {
		o.sent++
		o.setPhaseLocked(e, sent)
		e.releaseData()
	}
	return nil
}

// amend is the router.SubmitOptions.Amend of a buffered write. The shard refuses such a write if
// another mount has changed the same bytes, but only the mount can tell whether the write is late.
func (o *Outbox) amend(op []byte, refusedAt hlc.Timestamp) []byte {
	aloneUntil, amended := contents.ReplaceAloneUntil(op, refusedAt)
	if !o.cfg.StillAlone(aloneUntil, refusedAt) {
		return nil
	}
	return amended
}

// stopSendingLocked clears Outbox.sending, and sees to the entries that have become ready meanwhile.
func (o *Outbox) stopSendingLocked() {
	o.sending = false
	o.startSenderLocked()
}

// nextLocked returns the first unsent entry if it needs nothing but a sender, and otherwise nil.
func (o *Outbox) nextLocked() *entry {
	if o.sending || o.sent == len(o.list) {
		return nil
	}
	if e := o.list[o.sent]; e.phase == ready || e.batch != nil {
		return e
	}
	return nil
}

// pumpLocked sends the entries that the lane takes at once, and leaves the others to a goroutine. It
// may release the mutex, but does not block. The operations may be corked.
func (o *Outbox) pumpLocked() {
	for e := o.nextLocked(); e != nil && e.batch == nil && !e.isAttachment(); e = o.nextLocked() {
		o.sending = true
		isBusy := !o.sendWriteLocked(e, router.SubmitOptions{NoWait: true, Corked: true})
		o.sending = false
		if isBusy {
			break
		}
	}
	o.startSenderLocked()
}

// sendWriteLocked sends a write with its own data. It returns false if opts.NoWait has kept it from doing so.
func (o *Outbox) sendWriteLocked(e *entry, opts router.SubmitOptions) bool {
	err := o.submitLocked(e, func(s submission) error {
		s.opts.NoWait = opts.NoWait
		s.opts.Corked = opts.Corked
		return s.submit(context.Background())
	})
	switch {
	case err == nil || e.phase == done:
	case err == errs.Busy:
		e.phase = ready
		return false
	default:
		o.finishLocked(e, shards.Result{}, err)
	}
	return true
}

func (o *Outbox) startSenderLocked() {
	if !o.hasSender && o.nextLocked() != nil {
		o.hasSender = true
		o.tasks.Go(o.send)
	}
}

// send passes entries to the lane, for as long as the first unsent entry is ready.
func (o *Outbox) send() {
	o.mu.Lock()
	defer o.mu.Unlock()
	defer func() { o.hasSender = false }()
	for e := o.nextLocked(); e != nil; e = o.nextLocked() {
		if e.batch != nil && o.router.Err() != nil {
			o.failUnsentLocked(o.router.Err()) // the batches stay, so that no wait for them succeeds
			return
		}
		o.sending = true
		switch {
		case e.batch != nil:
			o.writeBack.sendLocked()
		case e.isAttachment():
			o.flyLocked()
		default:
			o.sendWriteLocked(e, router.SubmitOptions{})
		}
		o.sending = false
	}
}

// failUnsentLocked fails the writes that wait behind a batch.
func (o *Outbox) failUnsentLocked(err error) {
	for _, e := range slices.Clone(o.list[o.sent:]) {
		if e.batch == nil && e.phase != done {
			o.finishLocked(e, shards.Result{}, err)
		}
	}
}

// flyLocked sends the attachments that are next and ready, as one flight, and waits for their results.
//
// An attachment can fail with errs.Expired, and must then be repeated before anything later takes
// effect (OX1). So nothing follows a flight until it has all its results. All attachments of a flight
// expire at the same time, and a lane's operations have rising timestamps. So if one attachment has
// expired, no later one of that flight has taken effect.
func (o *Outbox) flyLocked() {
	ctx := context.Background()
	flight, expires := o.nextFlightLocked()
	for i, e := range flight {
		if e.phase == done {
			continue
		}
		attachment := contents.Attachment{ChunkRange: e.stored, Expires: expires}
		e.err = o.submitLocked(e, func(s submission) error {
			s.op = contents.Attach(s.op, attachment)
			s.data = nil
			return s.submit(ctx)
		})
		if e.err != nil { // the rest may depend on e, and could not name it
			flight = flight[:i+1]
			break
		}
	}
	for i, e := range flight {
		var result shards.Result
		err := e.err
		if call := e.call; call != nil {
			tasks.Unlocked(&o.mu, func() { result, err = call.Wait(ctx) })
		}
		o.collectLocked()
		switch {
		case e.phase == done:
		case result.Kind == errs.Expired:
			o.storeAgainLocked(flight[i:])
			return
		default:
			o.finishLocked(e, result, err)
		}
	}
}

// nextFlightLocked returns the entries of the next flight, and when their attachments expire.
func (o *Outbox) nextFlightLocked() (flight []*entry, expires hlc.Timestamp) {
	expires = hlc.Latest
	for _, e := range o.list[o.sent:] {
		if e.phase != ready || !e.isAttachment() {
			break
		}
		expires = min(expires, e.stored.Chunk.Expires())
		flight = append(flight, e)
	}
	return flight, expires
}

// storeAgainLocked sends the entries of a flight that has expired back to their preparation.
func (o *Outbox) storeAgainLocked(flight []*entry) {
	for _, e := range flight {
		e.call = nil
		e.err = nil
		tasks.Unlocked(&o.mu, func() { o.cfg.Stripes.Expired(e.piece) })
	}
	for _, e := range flight {
		o.prepareLocked(e)
	}
}
