package outbox

import (
	"cmp"
	"context"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/outbox/batch"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/router"
	"dfs/shards/wire"
)

// A round sends the batches that follow each other in the list, so that each group syncs once for
// many files. The round begins when the entries before it are delivered, and nothing follows until
// the round is applied.

const (
	// roundInterval is how long a round collects changes. With several groups, each round costs
	// each group a sync.
	roundInterval = 40 * time.Millisecond
	// idleDelay is the pause after which a burst seems to be over, so that a round starts early.
	idleDelay = 4 * time.Millisecond
)

// sendLocked sends the next round, or waits for something that the round needs. The first unsent
// entry must be a batch.
//
// If a round fails, sendLocked fences the mount. The programs have been told that those changes
// succeeded, and must not go on without them: mv would delete the originals of files that never arrived.
func (w *WriteBack) sendLocked() {
	ctx := context.Background()
	o := w.outbox
	if o.sent > 0 {
		_ = o.deliverLocked(ctx, o.list[o.sent-1].number, anyEntry) // ctx does not end
		return
	}
	round := o.list
	if end := slices.IndexFunc(round, func(e *entry) bool { return !isBatch(e) }); end >= 0 {
		round = round[:end]
	} else if left := w.untilRoundLocked(); left > 0 {
		_ = o.waitLocked(ctx, left)
		return
	}
	round = slices.Clone(round)
	if last := round[len(round)-1]; last.phase == open {
		w.sealLocked(ctx, last, 0)
	}
	began := o.now()
	var last shards.Result
	var err error
	tasks.Unlocked(&o.mu, func() { last, err = w.sendRound(ctx, round) })
	if err != nil {
		tasks.Unlocked(&o.mu, func() {
			o.cfg.Logger.Error("the last changes through the mount may be lost", "calls", w.queue.Len(), "error", err)
			o.router.Abandon(err)
		})
		return
	}
	w.finishRoundLocked(round, last, o.now()-began)
}

// untilRoundLocked returns for how long the next round can wait. The list must have only batches.
func (w *WriteBack) untilRoundLocked() time.Duration {
	first := w.outbox.list[0]
	now := w.outbox.now()
	if w.urgent >= first.number || w.queue.IsHalfFull() {
		return 0
	}
	idle := w.used + idleDelay - now
	if w.queue.IsWaiting(0) {
		// A new file is still open, so its writer has probably been preempted, and the burst goes
		// on.
		idle = idleDelay
	}
	if IsForced() {
		idle = roundInterval
	}
	return min(first.began+roundInterval-now, idle)
}

// finishRoundLocked removes the applied batches, and prepares for the next round.
//
// The result of the last batch tells the mount to stop queueing if a limit such as a quota is near.
// The namespace then accepts only namespace.MaxQueued more steps. A mount that went on would have a
// batch refused, and would be fenced.
func (w *WriteBack) finishRoundLocked(round []*entry, last shards.Result, took time.Duration) {
	stop, err := namespace.DecodeStop(last.Body)
	if stop || err != nil {
		w.delegate.End()
	}
	parent := w.queue.Remove(len(round), last.Timestamp, took)
	for _, e := range round {
		w.outbox.removeLocked(e)
	}
	w.waitsFor = ids.Namespace
	if w.queue.IsEmpty() {
		parent = 0
	}
	w.delegate.Applied(parent)
}

// An operation is a part of a round.
type operation struct {
	sub      ids.Subgroup
	op, data []byte
}

func (w *WriteBack) operationOf(f batch.Fill) operation {
	return operation{w.outbox.shardOf(f.Ino), f.Op, f.Data}
}

// sendRound submits sealed batches, waits until they are applied, and returns the result of the
// last batch.
//
// The contents of the new files go first, while no name leads to them. Before the lane turns from
// one group to the next, it waits until its operations in the first group are durable. So whichever
// groups crash, a file that has a name has its contents. The contents are sorted by group to keep
// those turns few.
func (w *WriteBack) sendRound(ctx context.Context, round []*entry) (shards.Result, error) {
	var fills, batches []operation
	var empty []batch.Fill
	for _, e := range round {
		for _, f := range e.batch.Fills() {
			if f.Empty {
				empty = append(empty, f)
			} else {
				fills = append(fills, w.operationOf(f))
			}
		}
		batches = append(batches, operation{ids.Namespace, e.batch.Encode(), nil})
	}
	owner := func(op operation) ids.Group {
		g, _ := w.outbox.router.Locate(op.sub)
		return g
	}
	slices.SortStableFunc(fills, func(a, b operation) int {
		// The XOR is 0 for the namespace's own group, which therefore comes last, next to the
		// batches.
		names := owner(batches[0])
		return cmp.Compare(owner(b)^names, owner(a)^names)
	})
	res, err := w.submitAll(ctx, fills)
	if err == nil {
		res, err = w.submitAll(ctx, batches)
	}
	if err == nil && len(empty) > 0 {
		w.readEmpty(ctx, empty)
	}
	if errs.KindOf(err) == errs.Stale {
		err = errs.New(errs.Stale, "its leases were revoked while it was unresponsive")
	}
	return res, err
}

// readEmpty reads the attributes of the new files that are empty, and so have no record in their
// shards.
//
// A remote shard tells a mount about changes only of the files that the mount has written or read.
// Without this read, the mount would not hear of another mount's first write, and its kernel would
// keep the size 0. readEmpty may give up if a group is down: after an outage, the shard reports
// that anything may have changed.
func (w *WriteBack) readEmpty(ctx context.Context, files []batch.Fill) {
	o := w.outbox
	ctx, cancel := o.tasks.WithTimeout(ctx, namespace.StallTime)
	defer cancel()
	var spans []wire.Span
	for _, f := range files {
		sub := o.shardOf(f.Ino)
		spans = append(spans, wire.Span{Sub: sub, Key: contents.AttrKey(f.Ino)}, wire.Span{Sub: sub, Key: contents.LossKey()})
	}
	if o.router.Prefetch(ctx, spans, o.router.Mark()) != nil {
		return
	}
	// If a shard has lost data since the inode numbers were reserved, the shard takes a file
	// without a record for one of the lost files. Such a file needs a record that says that it is
	// empty.
	var fills []operation
	for _, f := range files {
		if sub := o.shardOf(f.Ino); w.accepts(sub) {
			if a, _ := contents.Stat(o.router.Applied(index.NewScope(ctx), sub), f.Ino); a.Lost {
				fills = append(fills, w.operationOf(f))
			}
		}
	}
	_, _ = w.submitAll(ctx, fills) // on failure, the file reports its loss
}

// submitAll submits operations, waits for all results, and returns the last result. It waits
// through any outage, even on a soft mount, because the calls have returned and nobody is left to
// get an error.
func (w *WriteBack) submitAll(ctx context.Context, all []operation) (res shards.Result, err error) {
	o := w.outbox
	var calls []*router.Call
	for len(calls) < len(all) {
		next := all[len(calls)]
		o.mu.Lock()
		w.waitsFor = next.sub
		o.mu.Unlock()
		opts := router.SubmitOptions{Deferred: true, Admitted: true, Corked: true}
		call, err := o.lane.Submit(ctx, next.sub, next.op, next.data, opts)
		if err == nil {
			calls = append(calls, call)
		} else if errs.KindOf(err) != errs.IO || o.router.Err() != nil {
			return res, err
		} else { // router.Config.Timeout
			w.expireWrites()
			_ = o.tasks.Sleep(ctx, pollInterval)
		}
	}
	o.router.Publish()
	for _, call := range calls {
		for !call.Ready() && !o.tasks.Select(ctx, pollInterval, call.Done(), nil, nil) && ctx.Err() == nil {
			w.expireWrites()
		}
		res, err = call.Wait(ctx)
		if err != nil || res.Kind != errs.OK {
			return res, cmp.Or[error](err, res.Kind)
		}
	}
	return res, nil
}

// expireWrites fails the writes behind a round if the round's group has exceeded router.Config.Timeout.
// The lane does that to the writes that it has, and a close(2) on a soft mount would otherwise hang.
func (w *WriteBack) expireWrites() {
	o := w.outbox
	o.mu.Lock()
	defer o.mu.Unlock()
	if err := o.checkLocked(); err != nil {
		o.failUnsentLocked(err)
	}
}
