package outbox

import (
	"context"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/outbox/batch"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// WriteBack is the stage that answers the changes of a burst. It is safe for concurrent use.
//
// With the exclusive lease on a directory, a mount runs the namespace's state machine itself to find
// the outcome of a change, answers the program, and adds the change to the batch at the end of the
// list. Any other mount must recall the lease even to read the directory, and the holder has its
// batches applied before it answers. So no other mount can tell that a change was queued.
//
// A change is queued only if all of the following hold. Otherwise the change is direct.
//
//   - The mount writes back (Config.Leases), and is not stopping.
//   - The calling process is in a burst: it has made 32 changes in quick succession, and has run
//     no other program in between. Waiting for a processor is no pause. Package vfs decides that. A
//     script might read the clock after a call, and expect history to show the call at that time.
//   - The operation is of a kind that a batch can hold (namespace.PreviewStep), and the preview
//     does not fail for a quota.
//   - The namespace's group is up, has disk space and is not throttled (accepts). A queued call
//     has returned, so it can no longer get ENOSPC.
//   - The mount has the exclusive lease on each directory of the change, and an inode number if
//     the change needs one, or gets them after at most two waits of 200 ms. The mount does not ask
//     for a directory that was just denied or recalled. It does wait for readers to give way.
//   - The term is running, and the mount is not returning its exclusive leases.
//   - No direct operation on the namespace is under way, or all such operations end within 20 ms.
//     The draft would lack their effects.
//   - Write-back is not paused. It pauses for up to 2 s after such a wait has failed, and when the
//     batches keep being ended after a few steps (countRunLocked).
//
// A full or late queue does not make a change direct, and neither does a stream. The caller waits.
//
// A write is queued only if it continues at the end of a file whose creation is in the open batch,
// before the creator closes the file. The write must not be synchronous, the file must stay within
// 512 KiB and fit into the queue, and the file's data shard must pass accepts.
//
// # Steps behind a write
//
// A queued step has returned, and so cannot fail with an earlier write. A step therefore waits for the
// buffered writes that its process has made, and then asks the Ledger (OX3). The step is direct instead
// if it is still in doubt, which it is behind a write of the list in three cases: the same process has
// made that write, the step removes or replaces a name, or space is scarce. In the last two cases, any
// write counts that the step follows (state.Maker.Follows).
//
// Otherwise a burst goes on beside the writes of other processes, as tar does beside a copy in the same
// shell. A script cannot have started the burst after such a write, because a burst begins with direct
// operations. Only a pipe could order the two, as in "convert | remove-sources". That is why a removal
// is never queued there.
type WriteBack struct {
	outbox   *Outbox
	queue    *batch.Queue
	delegate *lease.Delegate // nil without write-back

	// These are guarded by Outbox.mu.
	version  uint64        // changes whenever an earlier preview of a step may have become wrong
	direct   int           // operations on the namespace that are on their way into the lane
	called   int64         // the time of the latest call, in Unix nanoseconds
	used     time.Duration // when the latest call was queued
	urgent   uint64        // the number of an entry for which a caller is waiting
	waitsFor ids.Subgroup  // of the operation that the sender is waiting for
	stats    Stats

	// Write-back is paused while batches end after every few steps; see countRunLocked.
	uninterrupted, shortRuns int
	pause, pausedUntil       time.Duration
}

// Stats counts what write-back has done.
type Stats struct {
	Queued uint64 // changes of the namespace that have been queued
	Drains uint64 // calls that have waited for a batch, or have ended one
}

const (
	// closeGrace is how long a batch waits for its new files to be closed. Once the batch is
	// sealed, a write to such a file has to wait until the batch is applied.
	closeGrace = 5 * time.Millisecond
	// A call waits for directPatience for the mount's direct operations to end. Then the call is
	// direct too.
	directPatience, directPoll = 20 * time.Millisecond, 250 * time.Microsecond
)

func newWriteBack(o *Outbox) *WriteBack {
	w := &WriteBack{outbox: o, queue: batch.NewQueue()}
	if o.cfg.Leases != nil {
		w.delegate = o.cfg.Leases.Delegate(w.queue, w)
	}
	return w
}

// Stats returns the counts so far.
func (w *WriteBack) Stats() Stats {
	w.outbox.mu.Lock()
	defer w.outbox.mu.Unlock()
	return w.stats
}

// A Step is a call that changes the namespace.
type Step struct {
	state.Maker
	Op     namespace.Op
	Author ids.Author
	Opens  bool // Op creates a regular file for writing, so that Write and Close will follow
}

// An Outcome is the result of a queued Step, as namespace.Apply would have returned it.
type Outcome struct {
	Kind errs.Kind
	Body []byte
	Op   []byte // encoded
}

// An attempt is a Step on its way into a batch.
type attempt struct {
	batch.Step
	maker  state.Maker
	shards namespace.ShardSet // for a new inode
	scarce bool               // Config.IsSpaceScarce
	asked  int                // how often the call has waited for a grant
}

// follows reports whether an attempt would have to fail if an entry failed.
func (a *attempt) follows(e *entry) bool { return e.write.Buffered && a.maker.Follows(&e.write.Maker) }

// followsOwn is follows for the writes of the attempt's own process.
func (a *attempt) followsOwn(e *entry) bool {
	return a.follows(e) && a.maker.Process == e.write.Process
}

// Queue makes a change in the mount's draft (lease.Holder.Draft), and has the change applied within batch.MaxLag (OX6,
// OX7). Queue acquires the exclusive leases that the change needs.
//
// If ok is false and there is no error, Queue has changed nothing, and the caller must pass the
// operation to Submit. If ok is true, the Outcome is final. It may be a refusal such as errs.Exists,
// for which nothing is queued.
//
// Queue blocks for a lease, and while the queue is full or late. It fails if such a wait fails, or
// a read, and with the error of Maker.Ask.
func (w *WriteBack) Queue(ctx index.Scope, s Step) (_ Outcome, ok bool, _ error) {
	o := w.outbox
	if w.delegate == nil || !w.accepts(ids.Namespace) {
		return Outcome{}, false, nil
	}
	a := &attempt{maker: s.Maker}
	a.Step = batch.Step{Set: s.Op.Footprint(), Author: s.Author, Thread: s.Thread, Opens: s.Opens}
	if create, creates := s.Op.(namespace.Create); creates {
		a.shards = create.Shards
		create.Shards = namespace.ShardSet{}
		a.Create = &create
		s.Op = create
	}
	a.Op = namespace.WithAuthor(s.Op.Encode(), s.Author)
	a.scarce = o.isSpaceScarce()

	o.mu.Lock()
	defer o.mu.Unlock()
	if o.beginChangeLocked(s.Process) {
		defer func() { o.turns.end(o.now()) }()
	}
	if err := o.deliverLocked(ctx, o.last, a.followsOwn); err != nil {
		return Outcome{}, false, err
	}
	for o.now() >= w.pausedUntil && w.delegate.MayHave(a.Dirs()) {
		if err := w.awaitTurnLocked(ctx, a); err != nil || !w.isTurnLocked(a) {
			return Outcome{}, false, err
		}
		queued, again, err := w.tryLocked(ctx, a)
		if queued {
			return Outcome{a.Preview.Kind, a.Preview.Result, a.Op}, true, nil
		}
		if !again {
			return Outcome{}, false, err
		}
	}
	return Outcome{}, false, nil
}

// tryLocked previews a step, and adds it to a batch if nothing has interfered. The preview and the
// waits release the mutex. If two threads create the same name meanwhile, both previews succeed. So
// the caller must start again whenever the version has changed.
func (w *WriteBack) tryLocked(ctx index.Scope, a *attempt) (queued, again bool, _ error) {
	o := w.outbox
	version := w.version
	if err := o.askLocked(&a.maker); err != nil {
		return false, false, err
	}
	failures := o.failures
	grant := w.previewLocked(ctx, a)
	p := &a.Preview
	if err := ctx.ReadErr(); err != nil || p.Dirs == nil {
		return false, false, err
	}
	if missing := w.delegate.Missing(p.Dirs); len(missing) > 0 || a.Create != nil && a.Ino == 0 {
		if version != w.version || !w.delegate.IsUnchanged(grant) {
			return false, true, nil
		}
		again, err := w.awaitGrantLocked(ctx, a, missing)
		return false, again, err
	}
	if p.Kind == errs.OK && !w.queue.Fits(&a.Step) {
		o.closeTailLocked(ctx, a.Thread)
	}
	begins := !w.queue.Fits(&a.Step)
	switch {
	case !w.delegate.IsValid() || p.Kind == errs.OverQuota:
		return false, false, nil
	case version != w.version || failures != o.failures || !w.delegate.IsUnchanged(grant) || !w.isTurnLocked(a):
		return false, true, nil
	case p.Kind != errs.OK:
		return true, false, nil
	case begins && o.tailLocked() != nil:
		return false, true, nil
	}
	queued = w.addLocked(a, grant, begins)
	return queued, !queued, nil
}

// accepts reports whether a subgroup is likely to take an operation at once. If not, the call must
// be direct, so that the program gets the error or the delay. A queued call has already returned,
// and its failure would fence the whole mount.
func (w *WriteBack) accepts(sub ids.Subgroup) bool {
	r := w.outbox.router
	outage, _ := r.Outage(sub)
	throttled, _ := r.Throttled(sub)
	return outage == 0 && !throttled && r.HasDiskSpace(sub) && r.Err() == nil
}

// previewLocked gives an attempt's step its time and its inode number, and runs the step against
// the draft without changing the draft. previewLocked releases the mutex, since reads may block.
func (w *WriteBack) previewLocked(ctx index.Scope, a *attempt) lease.Grant {
	grant := w.delegate.Grant(a.shards)
	a.Called = w.callTimeLocked(grant)
	a.Quota = grant.Quota
	if a.Create != nil {
		a.Ino = grant.Ino
	}
	a.Format = w.outbox.router.Format()
	tasks.Unlocked(&w.outbox.mu, func() {
		a.Preview = namespace.PreviewStep(a.Format, w.queue.Draft(ctx, w.outbox.router), a.Step.Step, a.Quota)
	})
	return grant
}

// callTimeLocked returns the time of a queued call, in Unix nanoseconds. The time follows all
// timestamps that the mount has seen. If this machine's clock is behind, make(1) would otherwise
// find a new target older than the source that another machine has just written.
func (w *WriteBack) callTimeLocked(grant lease.Grant) int64 {
	o := w.outbox
	w.called = max(int64(o.cfg.Physical()+grant.Skew), int64(o.router.Clock())+1, w.called+1)
	return w.called
}

// awaitGrantLocked asks for the leases and the inode number that an attempt lacks, and reports
// whether the caller should try again. An attempt may ask twice, because its first wait may have
// been for the request of another call.
func (w *WriteBack) awaitGrantLocked(ctx index.Scope, a *attempt, dirs []ids.Ino) (again bool, err error) {
	a.asked++
	if a.asked > 2 || !w.delegate.MayHave(dirs) {
		return false, nil
	}
	wish := lease.Wish{Dirs: dirs, Numbers: a.Create != nil, Walks: len(a.Added) == 0}
	tasks.Unlocked(&w.outbox.mu, func() { again, err = w.delegate.Acquire(ctx, wish) })
	return again, err
}

// hasRoomLocked reports whether the queue takes another step.
func (w *WriteBack) hasRoomLocked() bool {
	tail := w.outbox.tailLocked()
	return (tail == nil || !tail.closing) && w.queue.HasRoom(w.outbox.now())
}

// isInDoubtLocked reports whether a step must be direct, so that it can fail with a write (OX3).
func (w *WriteBack) isInDoubtLocked(a *attempt) bool {
	if a.scarce || len(a.Removed) > 0 {
		return slices.ContainsFunc(w.outbox.list, a.follows)
	}
	return slices.ContainsFunc(w.outbox.list, a.followsOwn)
}

// mayPassStreamsLocked reports whether the streams leave a step its turn.
func (w *WriteBack) mayPassStreamsLocked(a *attempt) bool {
	tail := w.outbox.tailLocked()
	return tail != nil && tail.batch != nil || w.outbox.mayBeginBatchLocked(a.maker.Process)
}

// isTurnLocked reports whether an attempt may be queued now.
func (w *WriteBack) isTurnLocked(a *attempt) bool {
	if w.isInDoubtLocked(a) {
		return false
	}
	return w.queue.Joins(&a.Step) ||
		w.hasRoomLocked() && w.direct == 0 && w.delegate.IsDraftCurrent() && w.mayPassStreamsLocked(a)
}

// awaitTurnLocked waits until isTurnLocked holds, unless the step has to be direct.
func (w *WriteBack) awaitTurnLocked(ctx index.Scope, a *attempt) error {
	o := w.outbox
	if tail := o.tailLocked(); tail != nil && tail.batch == nil {
		o.endMergingLocked(tail)
	}
	o.collectLocked()
	for since := o.now(); !w.isTurnLocked(a) && !w.isInDoubtLocked(a); {
		timeout := directPoll
		switch {
		case !w.hasRoomLocked() || w.direct > 0 && !w.queue.IsEmpty():
			timeout = pollInterval
		case !w.mayPassStreamsLocked(a): // that also keeps the streams from going on
			timeout = turnPoll
		case o.now()-since > directPatience:
			w.pauseLocked()
			return nil
		}
		if err := o.waitLocked(ctx, timeout); err != nil {
			return err
		}
		if err := o.checkLocked(); err != nil {
			return err
		}
		if timeout != directPoll {
			since = o.now()
		}
	}
	return nil
}

// addLocked adds a step to the open batch, or to a new batch. It returns false if the grant has ended.
func (w *WriteBack) addLocked(a *attempt, grant lease.Grant, begins bool) bool {
	o := w.outbox
	use := lease.Use{BeginsBatch: begins, Create: a.Create, Ino: a.Ino}
	ok := w.delegate.Use(grant, use, func(op namespace.Batch) {
		if begins {
			op.Format = a.Format
			o.appendLocked(&entry{batch: w.queue.Begin(op, o.now())})
		}
		w.queue.Add(&a.Step)
	})
	if !ok {
		return false
	}
	w.used = o.now()
	w.uninterrupted++
	w.version++
	w.stats.Queued++
	o.startSenderLocked()
	if w.queue.IsHalfFull() {
		o.changed.Broadcast()
	}
	return true
}

// sealLocked ends the open batch. It first waits up to closeGrace for the new files that are still
// open. It does not wait for the files of the thread caller, which is blocked in this very call.
func (w *WriteBack) sealLocked(ctx context.Context, e *entry, caller uint32) {
	o := w.outbox
	e.closing = true
	_ = o.awaitLocked(ctx, closeGrace, func() bool { return e.phase != open || !w.queue.IsWaiting(caller) })
	if e.phase == open {
		w.queue.Seal()
		o.setPhaseLocked(e, ready)
	}
}

// suspendLocked keeps steps from being queued until resumeLocked. It is for a direct operation on the
// namespace, whose effect the draft would lack. Once the operation is in the lane, the router tells
// that the draft is not current.
func (w *WriteBack) suspendLocked() {
	w.direct++
	w.version++
}

func (w *WriteBack) resumeLocked() {
	w.direct--
	w.outbox.changed.Broadcast()
}

// fill lets edit change the queued contents of a new file, and reports whether it could. If not, the
// caller goes on with a change that waits for the batch. So the batch stops waiting for the file.
func (w *WriteBack) fill(ino ids.Ino, edit func(now int64) bool) bool {
	if !w.queue.Creates(ino) {
		return false
	}
	o := w.outbox
	accepted := w.accepts(o.shardOf(ino))
	o.mu.Lock()
	defer o.mu.Unlock()
	if !accepted || !w.delegate.Touch() || !edit(w.callTimeLocked(w.delegate.Grant(namespace.ShardSet{}))) {
		w.queue.StopWaiting(ino)
		w.onClosedLocked()
		return false
	}
	w.used = o.now()
	return true
}

// onClosedLocked wakes the caller of sealLocked.
func (w *WriteBack) onClosedLocked() {
	if tail := w.outbox.tailLocked(); tail != nil && tail.closing {
		w.outbox.changed.Broadcast()
	}
}

// Write queues a write at the end of a file whose creation is queued. If Write returns false, the
// caller must use AwaitCreated and Outbox.Write. Write copies data, and does not block.
func (w *WriteBack) Write(ino ids.Ino, off int64, data []byte) bool {
	return w.fill(ino, func(now int64) bool { return w.queue.Write(ino, off, data, now) })
}

// SetTimes is like Write for utimensat(2).
func (w *WriteBack) SetTimes(ino ids.Ino, atime, mtime contents.Time) bool {
	return w.fill(ino, func(now int64) bool { return w.queue.SetTimes(ino, atime, mtime, now) })
}

// Close ends the first version of a file whose creation is queued. If Close returns true, the batch
// tells watchers that the file was closed. Otherwise the caller must use Outbox.ReportClose. Close
// does not block.
func (w *WriteBack) Close(ino ids.Ino) (reported bool) {
	w.outbox.mu.Lock()
	defer w.outbox.mu.Unlock()
	defer w.onClosedLocked()
	return w.queue.Close(ino)
}

// QueuedAttr returns the attributes that the data shard will have for a file whose creation is
// queued. It does not block.
func (w *WriteBack) QueuedAttr(ino ids.Ino) (a contents.Attr, queued bool) {
	if !w.queue.Creates(ino) {
		return a, false
	}
	// The namespace may have applied the batch, while the result has not reached this mount. Only
	// the lease then keeps other mounts from writing to the file, so the attributes count only
	// within the term.
	isValid := w.delegate.IsValid()
	a, queued = w.queue.Attr(ino)
	return a, queued && isValid
}

// Drain returns once the steps that are queued now have been applied. It fails if ctx ends, and like
// router.Lane.Submit.
func (w *WriteBack) Drain(ctx context.Context) error {
	if w.queue.IsEmpty() {
		return nil
	}
	o := w.outbox
	o.mu.Lock()
	defer o.mu.Unlock()
	if e := o.lastLocked(o.last, isBatch); e != nil {
		return o.passLocked(ctx, e.number)
	}
	return nil
}

func isBatch(e *entry) bool { return e.batch != nil }

// AwaitCreated is Drain if the creation of an inode is queued, and otherwise does nothing.
func (w *WriteBack) AwaitCreated(ctx context.Context, ino ids.Ino) error {
	if !w.queue.Creates(ino) {
		return nil
	}
	w.outbox.mu.Lock()
	w.queue.StopWaiting(ino)
	w.outbox.mu.Unlock()
	return w.Drain(ctx)
}

// Hurry starts the round for all that is queued. It does not block.
func (w *WriteBack) Hurry() {
	w.outbox.mu.Lock()
	defer w.outbox.mu.Unlock()
	w.urgent = w.outbox.last
	w.outbox.changed.Broadcast()
}

// hurryLocked starts the rounds for the entries up to a number, for which a caller is about to wait.
func (w *WriteBack) hurryLocked(upTo uint64) {
	if w.outbox.lastLocked(upTo, isBatch) != nil {
		w.countRunLocked()
		w.urgent = max(w.urgent, upTo)
		w.outbox.changed.Broadcast()
	}
}

const (
	// A round takes more round trips than a few direct operations. So write-back would slow down a
	// program that syncs every file. Write-back pauses after maxShortRuns runs in a row that each had
	// fewer than shortRun steps. The pause doubles each time, from minPause to maxPause.
	shortRun, maxShortRuns = 8, 8
	minPause, maxPause     = 125 * time.Millisecond, 2 * time.Second
)

// countRunLocked notes that another change interrupts the run of steps.
func (w *WriteBack) countRunLocked() {
	if w.uninterrupted >= shortRun || IsForced() {
		w.shortRuns = 0
		w.pause = 0
	} else {
		w.shortRuns++
		if w.shortRuns >= maxShortRuns {
			w.pauseLocked()
		}
	}
	w.uninterrupted = 0
	w.stats.Drains++
}

func (w *WriteBack) pauseLocked() {
	now := w.outbox.now()
	if now-w.pausedUntil > maxPause {
		w.pause = 0
	}
	if now >= w.pausedUntil {
		w.pause = min(max(2*w.pause, minPause), maxPause)
		w.shortRuns = 0
		w.pausedUntil = now + w.pause
	}
}
