package lease

import (
	"cmp"
	"context"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/router"
	"dfs/shards/wire"
)

const (
	// MaxLag is the time within which a queued change gets its timestamp, and so appears in
	// history. Half of MaxLag is for waiting in the queue (LE7), and the other half is for the
	// change's own round. The bound holds as long as the cluster finishes a round of minWindow
	// steps in that half.
	MaxLag = 250 * time.Millisecond

	// roundInterval is how long a round collects changes. With several groups, each round costs
	// each group a sync.
	roundInterval = 40 * time.Millisecond
	// idleDelay is the pause after which a burst seems to be over, so that the sender starts a
	// round early.
	idleDelay = 4 * time.Millisecond
)

// sendRounds empties the queue. If a round fails, sendRounds fences the mount. The programs have
// been told that those changes succeeded, and must not go on without them: mv would delete the
// originals of files that never arrived.
func (h *Holder) sendRounds(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for q := &h.queue; !q.isEmpty() && h.router.Err() == nil; {
		if left := h.untilRoundLocked(); left > 0 {
			changed := h.changed.Next()
			tasks.Unlocked(&h.mu, func() { h.tasks.Select(ctx, left, changed, nil, nil) })
			continue
		}
		round := slices.Clone(q.batches)
		h.sealLocked(ctx, ids.Author{})
		var last shards.Result
		var err error
		began := h.cfg.Monotonic()
		tasks.Unlocked(&h.mu, func() { last, err = h.sendRound(ctx, round) })
		if lost := q.steps; err != nil {
			tasks.Unlocked(&h.mu, func() {
				h.cfg.Logger.Error("the last changes through the mount may be lost", "calls", lost, "error", err)
				h.router.Abandon(err)
			})
			break
		}
		h.finishRoundLocked(round, last, h.cfg.Monotonic()-began)
	}
	h.changed.Broadcast()
	return nil
}

// untilRoundLocked returns for how long the next round can wait.
func (h *Holder) untilRoundLocked() time.Duration {
	q := &h.queue
	now := h.cfg.Monotonic()
	if q.urgent > q.applied || q.steps >= q.window/2 || q.bytes >= q.maxBytes/4 {
		return 0
	}
	idle := h.delegation.used + idleDelay - now
	if b := q.open(); b != nil && len(b.writers) > 0 {
		// A new file is still open, so its writer has probably been preempted, and the burst goes
		// on.
		idle = idleDelay
	}
	if IsForced() {
		idle = roundInterval
	}
	return min(q.batches[0].began+roundInterval-now, idle)
}

// A submission is an operation of a round.
type submission struct {
	sub      ids.Subgroup
	op, data []byte
}

// sendRound submits sealed batches, waits until they are applied, and returns the result of the
// last batch.
//
// The contents of the new files go first, while no name leads to them. Before the lane turns from
// one group to the next, it waits until its operations in the first group are durable. So whichever
// groups crash, a file that has a name has its contents. The contents are sorted by group to keep
// those turns few.
func (h *Holder) sendRound(ctx context.Context, round []*batch) (shards.Result, error) {
	var fills, batches []submission
	var empty []*newInode
	for _, b := range round {
		for _, n := range b.created {
			if sub := ids.ShardOf(n.fill.Ino, h.cfg.Shards); n.fill.Called != 0 {
				fills = append(fills, submission{sub, contents.WithAuthor(n.fill.Encode(), n.author), n.data})
			} else if n.regular {
				empty = append(empty, n)
			}
		}
		batches = append(batches, submission{ids.Namespace, b.Encode(), nil})
	}
	owner := func(s submission) ids.Group {
		g, _ := h.router.Locate(s.sub)
		return g
	}
	slices.SortStableFunc(fills, func(a, b submission) int {
		// The XOR is 0 for the namespace's own group, which therefore comes last, next to the
		// batches.
		names := owner(batches[0])
		return cmp.Compare(owner(b)^names, owner(a)^names)
	})
	res, err := h.submitAll(ctx, fills)
	if err == nil {
		res, err = h.submitAll(ctx, batches)
	}
	if err == nil && len(empty) > 0 {
		h.readEmpty(ctx, empty)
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
func (h *Holder) readEmpty(ctx context.Context, files []*newInode) {
	ctx, cancel := h.tasks.WithTimeout(ctx, namespace.StallTime)
	defer cancel()
	var spans []wire.Span
	for _, n := range files {
		sub := ids.ShardOf(n.fill.Ino, h.cfg.Shards)
		spans = append(spans, wire.Span{Sub: sub, Key: contents.AttrKey(n.fill.Ino)},
			wire.Span{Sub: sub, Key: contents.LossKey()})
	}
	if h.router.Prefetch(ctx, spans, h.router.Mark()) != nil {
		return
	}
	// If a shard has lost data since the inode numbers were reserved, the shard takes a file
	// without a record for one of the lost files. Such a file needs a record that says that it is
	// empty.
	var fills []submission
	for _, n := range files {
		if sub := ids.ShardOf(n.fill.Ino, h.cfg.Shards); h.accepts(sub) {
			if a, _ := contents.Stat(h.router.Applied(index.NewScope(ctx), sub), n.fill.Ino); a.Lost {
				op := contents.Fill{Ino: n.fill.Ino, Quota: n.fill.Quota, Called: n.batch.Steps[n.step].Called}
				fills = append(fills, submission{sub, contents.WithAuthor(op.Encode(), n.author), nil})
			}
		}
	}
	_, _ = h.submitAll(ctx, fills) // on failure, the file reports its loss
}

// submitAll submits operations, waits for all results, and returns the last result. It waits
// through any outage, even on a soft mount, because the calls have returned and nobody is left to
// get an error.
func (h *Holder) submitAll(ctx context.Context, all []submission) (res shards.Result, err error) {
	var calls []*router.Call
	for len(calls) < len(all) {
		s := all[len(calls)]
		h.mu.Lock()
		h.queue.waitsFor = s.sub
		h.mu.Unlock()
		opts := router.SubmitOptions{Deferred: true, Admitted: true, Corked: true}
		call, err := h.router.Foreground().Submit(ctx, s.sub, s.op, s.data, opts)
		if err == nil {
			calls = append(calls, call)
		} else if errs.KindOf(err) != errs.IO || h.router.Err() != nil {
			return res, err
		} else { // router.Config.Timeout
			_ = h.tasks.Sleep(ctx, retryInterval)
		}
	}
	for _, call := range calls {
		if res, err = call.Wait(ctx); err != nil || res.Kind != errs.OK {
			return res, cmp.Or[error](err, res.Kind)
		}
	}
	return res, nil
}

// finishRoundLocked removes the applied batches from the queue, and prepares for the next round. A
// row that a later batch has written again stays in the draft. The result of the last batch tells
// the mount to stop queueing if a limit such as a quota is near. The namespace then accepts only
// namespace.MaxQueued more steps. A mount that went on would have a batch refused, and would be
// fenced.
func (h *Holder) finishRoundLocked(round []*batch, last shards.Result, took time.Duration) {
	q := &h.queue
	d := h.delegation
	before := h.queue.bytes
	var parents []ids.Ino
	for _, b := range round {
		for _, key := range b.keys {
			if q.rows[key].batch == b {
				delete(q.rows, key)
			}
		}
		for _, n := range b.created {
			delete(q.created, n.fill.Ino)
			q.bytes -= len(n.data)
			parents = append(parents, n.parent)
		}
		q.steps -= len(b.Steps)
	}
	q.batches = slices.Delete(q.batches, 0, len(round))
	q.applied += uint64(len(round))
	q.appliedAt = last.Timestamp
	q.adapt(took, before-q.bytes)
	h.changed.Broadcast()

	if stop, err := namespace.DecodeStop(last.Body); stop || err != nil {
		d.ending = true
		h.jobs.StartLocked(&h.reviewer)
	}
	if len(parents) == 0 || q.isEmpty() || d.ending {
		return
	}
	if len(d.numbers) < 2 {
		h.startAcquireLocked(wish{numbers: true})
	}
	// If the router's cache has dropped the entries of the directory in use, each new name would cost a round trip.
	h.tasks.Go(func() {
		h.prefetch.FetchListings(index.NewScope(context.Background()), parents[len(parents)-1:])
	})
}

// adapt sizes the queue so that a round takes under half of MaxLag. took is the duration of the
// last round, and bytes is the size of its contents.
func (q *queue) adapt(took time.Duration, bytes int) {
	if took > MaxLag/2 {
		q.window = max(q.window/2, minWindow)
		q.maxBytes = max(q.maxBytes/2, minQueuedBytes)
	} else if took < MaxLag/4 {
		q.window = min(2*q.window, maxWindow)
		q.maxBytes = min(max(q.maxBytes, 6*bytes), maxQueuedBytes)
	}
}
