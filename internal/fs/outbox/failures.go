package outbox

import (
	"slices"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/router"
)

// A change can meet the failure of an earlier write at three times, and is stopped at each (OX2, OX3):
//
//	the write has failed        the change is stopped by
//	before the change came      Maker.Ask, which finds the loss in the Ledger
//	while the change waits      finishLocked, which takes the change out of the list
//	after the change was sent   the group, because the change names the write (predecessorsLocked)

// dependsOn reports whether a write must not take effect if an earlier entry fails.
func (w *Write) dependsOn(earlier *entry) bool {
	return earlier.write.Buffered && !w.Page && (w.Ino == earlier.write.Ino || w.Follows(&earlier.write.Maker))
}

// askLocked calls Maker.Ask until no write has failed during the call, for which it releases the
// mutex. So when askLocked succeeds, each failure that the caller could have missed belongs to an
// entry that is still in the list.
func (o *Outbox) askLocked(maker *state.Maker) (err error) {
	o.collectLocked()
	for known := uint64(0); err == nil && maker.Ask != nil && known != o.failures; {
		known = o.failures
		tasks.Unlocked(&o.mu, func() { err = maker.Ask() })
	}
	return err
}

// predecessorsLocked returns the calls on whose success a change depends, among the entries up to a
// number. All of those must have been sent. It leaves out an entry on which a later one of the result
// depends already, so there is usually one call.
func (o *Outbox) predecessorsLocked(w *Write, upTo uint64) (calls []*router.Call) {
	var found []*entry
	for _, e := range slices.Backward(o.list) {
		isImplied := func(later *entry) bool { return later.write.dependsOn(e) }
		if e.number <= upTo && w.dependsOn(e) && !slices.ContainsFunc(found, isImplied) {
			found = append(found, e)
			calls = append(calls, e.call)
		}
	}
	return calls
}

// finishLocked takes a write that has its outcome out of the list. If the write has failed, so do the
// entries that depend on it.
//
// Those that are in the lane fail now too, although the group has yet to refuse them. Otherwise the
// program could see its error and write again, and the new write would depend on a doomed one.
func (o *Outbox) finishLocked(e *entry, result shards.Result, err error) {
	later := slices.Index(o.list, e)
	if e.phase == sending && e.call != nil {
		e.releaseData()
	}
	o.completeLocked(e, result, err)
	if e.result.Kind == errs.OK && err == nil || !e.write.Buffered {
		return
	}
	o.failures++
	failed := []*entry{e}
	for _, next := range slices.Clone(o.list[later:]) {
		if i := slices.IndexFunc(failed, next.write.dependsOn); i >= 0 && next.batch == nil {
			o.completeLocked(next, shards.Result{Kind: failed[i].kindFor(next)}, nil)
			failed = append(failed, next)
		}
	}
	o.startSenderLocked()
}

// kind returns why an entry has failed, or errs.OK.
func (e *entry) kind() errs.Kind {
	if e.err != nil {
		return errs.KindOf(e.err)
	}
	return e.result.Kind
}

// kindFor returns the error of an entry that fails because e has failed. ENOSPC, for example, would
// mislead the writer of a file in another group.
func (e *entry) kindFor(later *entry) errs.Kind {
	if later.write.Ino == e.write.Ino || e.kind() == errs.Fenced {
		return e.kind()
	}
	return errs.IO
}

// completeLocked records and reports the outcome of one write.
func (o *Outbox) completeLocked(e *entry, result shards.Result, err error) {
	e.result = result
	e.err = err
	o.removeLocked(e)
	result.Kind = e.kind()
	if result.Kind == errs.OK {
		o.room.onDelivery(e.bytes, o.now())
	} else if e.write.Gap != nil {
		e.write.Gap.addWrites(e)
	}
	if e.write.Delivered != nil {
		e.write.Delivered(result)
	}
	e.write.File.entries.Add(-1)
}

// releaseData recycles the data of an entry that will not be stored or sent again.
func (e *entry) releaseData() {
	if e.ownData {
		buffers.Put(e.write.Data)
		e.ownData = false
		e.write.Data = nil
	}
}
