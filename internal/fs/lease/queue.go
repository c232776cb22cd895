package lease

import (
	"cmp"
	"context"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// A queue holds the changes that have returned and are not applied yet.
type queue struct {
	batches  []*batch // oldest first; only the last may be open
	rows     map[string]draftRow
	created  map[ids.Ino]*newInode
	steps    int
	bytes    int // of the contents of new files
	window   int // the writer waits while this many steps are queued
	maxBytes int // the limit of bytes; new steps wait from half of the limit

	version uint64 // changes whenever an earlier preview of a step may have become wrong
	direct  int    // calls between BeginDirect and EndDirect
	called  int64  // the time of the latest call

	// These fields count batches since the Holder was made. While applied is below urgent, a caller
	// is waiting, and the sender starts its rounds without delay.
	started, urgent, applied uint64
	appliedAt                hlc.Timestamp
	waitsFor                 ids.Subgroup // of the operation that the sender is waiting for

	// Write-back is paused while the queue is drained after every few steps; see drainLocked.
	uninterrupted, shortRuns int
	pause, pausedUntil       time.Duration
}

func (q *queue) isEmpty() bool { return len(q.batches) == 0 }

// open returns the batch that takes further steps, or nil.
func (q *queue) open() *batch {
	if n := len(q.batches); n > 0 && !q.batches[n-1].sealed {
		return q.batches[n-1]
	}
	return nil
}

// dirs returns the directories whose exclusive leases the queued steps need or create, in ascending order.
func (q *queue) dirs() (all []ids.Ino) {
	for _, b := range q.batches {
		all = append(all, b.dirs...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// A batch is a namespace.Batch, with the contents of the files that it creates.
type batch struct {
	namespace.Batch
	began   time.Duration
	keys    []string  // the keys of the batch's rows in the draft
	dirs    []ids.Ino // see queue.dirs; with repetitions
	created []*newInode
	names   map[footprint.Name]bool // the names that the steps add or remove
	parents map[ids.Ino]bool        // the directories of those names
	targets map[ids.Ino]bool        // the inodes that the steps change, other than in their entries
	writers []*newInode             // the new files that are still open

	author     ids.Author // of all changes of names in the batch; zero if there are several authors
	removes    bool       // a step removes a name
	renamesDir bool

	closing bool // the batch takes only further calls on the files in writers
	sealed  bool
}

const (
	// batchSteps is the usual size of a batch. The rest of namespace.MaxSteps is for calls such as
	// fchmod on the new files that are still open, which join the batch of their creation.
	batchSteps = namespace.MaxSteps / 2
	// maxWindow stays below namespace.MaxQueued, because such calls also pass a full window.
	minWindow, maxWindow = 16, namespace.MaxQueued - namespace.MaxSteps
	// maxQueuedBytes is less than what a gateway still accepts from a client after the gateway's
	// disk has filled. So a disk that fills up does not refuse writes that have already returned.
	minQueuedBytes, maxQueuedBytes = 64 << 10, 4 << 20
	// firstQueuedBytes is the limit until rounds have shown what the link can carry. If a slow link
	// cannot drain the queue within a term, a waiter may revoke the leases, and the queue is lost.
	firstQueuedBytes = 256 << 10

	// closeGrace is how long a batch waits for its new files to be closed. Once the batch is
	// sealed, a write to such a file is direct, and has to wait for a drain.
	closeGrace = 5 * time.Millisecond
	// A call waits for directPatience for the mount's direct operations to end. Then the call is
	// direct too.
	directPatience, directPoll = 20 * time.Millisecond, 250 * time.Microsecond
)

// A Change is a call that changes the namespace.
type Change struct {
	Op     namespace.Op
	Author ids.Author
	Opens  bool // Op creates a regular file for writing, so that Write and Close will follow
}

// An Outcome is the result of a queued Change, as namespace.Apply would have returned it.
type Outcome struct {
	Kind errs.Kind
	Body []byte
	Op   []byte // encoded
}

// An attempt is a Change on its way into the queue.
type attempt struct {
	Change
	footprint.Set
	step    namespace.Step
	format  dataformat.Format // by whose rules the step was last previewed
	creates bool
	shards  namespace.ShardSet
	asked   int // how often the call has waited for an Acquire
}

// Queue makes a change in the mount's Draft, and has the change submitted within MaxLag (LE6, LE7).
// Queue acquires the exclusive leases that the change needs. The package documentation lists the
// conditions.
//
// If ok is false, Queue has changed nothing, and the caller must submit the operation after
// BeginDirect. If ok is true, the Outcome is final. It may be a refusal such as errs.Exists, for
// which nothing is queued.
//
// Queue blocks for a lease, and while the queue is full or late. It fails if such a wait fails, or
// a read.
func (h *Holder) Queue(ctx index.Scope, c Change) (_ Outcome, ok bool, _ error) {
	if !h.cfg.WriteBack || !h.accepts(ids.Namespace) {
		return Outcome{}, false, nil
	}
	// A round would wait behind the direct writes in the lane, and could miss MaxLag.
	if h.IsDrained() && h.router.Foreground().Backlog() > firstQueuedBytes {
		return Outcome{}, false, nil
	}
	a := &attempt{Change: c, Set: c.Op.Footprint()}
	if create, creates := c.Op.(namespace.Create); creates {
		a.creates = true
		a.shards = create.Shards
		create.Shards = namespace.ShardSet{}
		a.Op = create
	}
	a.step.Op = namespace.WithAuthor(a.Op.Encode(), c.Author)
	return h.enqueue(ctx, a)
}

// enqueue previews the change, and adds it to the queue if nothing has interfered. The preview and
// the waits release the mutex. If two threads create the same name meanwhile, both previews
// succeed. So enqueue starts again whenever queue.version has changed.
func (h *Holder) enqueue(ctx index.Scope, a *attempt) (_ Outcome, ok bool, _ error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for h.cfg.Monotonic() >= h.queue.pausedUntil && h.mayHaveLocked(a.Dirs()) {
		if err := h.awaitTurnLocked(ctx, a); err != nil || !h.isTurnLocked(a) {
			return Outcome{}, false, err
		}
		d := h.delegation
		version := h.queue.version
		p := h.previewLocked(ctx, a)
		if err := ctx.ReadErr(); err != nil || p.Dirs == nil {
			return Outcome{}, false, err
		}
		if version != h.queue.version && d != nil {
			continue
		}
		missing := slices.DeleteFunc(slices.Clone(p.Dirs), d.has)
		if len(missing) > 0 || a.creates && a.step.Ino == 0 {
			if again, err := h.awaitGrantLocked(ctx, a, missing); !again {
				return Outcome{}, false, err
			}
			continue
		}
		if b := h.queue.open(); b != nil && p.Kind == errs.OK && !h.queue.fits(b, a, &p) {
			h.sealLocked(ctx, a.Author)
		}
		switch {
		case d.ending || h.termLocked() == 0 || p.Kind == errs.OverQuota:
			return Outcome{}, false, nil
		case version != h.queue.version || !h.isTurnLocked(a):
			continue
		case p.Kind == errs.OK:
			h.addStepLocked(a, &p)
		}
		return Outcome{p.Kind, p.Result, a.step.Op}, true, nil
	}
	return Outcome{}, false, nil
}

// WritesBack returns Config.WriteBack.
func (h *Holder) WritesBack() bool { return h.cfg.WriteBack }

// accepts reports whether a subgroup is likely to take an operation at once. If not, the call must
// be direct, so that the program gets the error or the delay. A queued call has already returned,
// and its failure would fence the whole mount.
func (h *Holder) accepts(sub ids.Subgroup) bool {
	outage, _ := h.router.Outage(sub)
	throttled, _ := h.router.Throttled(sub)
	return outage == 0 && !throttled && h.router.HasDiskSpace(sub) && h.router.Err() == nil
}

// previewLocked gives an attempt's step its time and its inode number, and runs the step against
// the draft without changing the draft. previewLocked releases the mutex, since reads may block.
func (h *Holder) previewLocked(ctx index.Scope, a *attempt) (p namespace.Preview) {
	d := h.delegation
	quota := ids.Quota(0)
	a.step.Called = h.callTimeLocked()
	if d != nil {
		quota = d.quota
		if a.creates {
			a.step.Ino = d.numbers.First(a.shards)
		}
	}
	a.format = h.router.Format()
	tasks.Unlocked(&h.mu, func() { p = namespace.PreviewStep(a.format, h.Draft(ctx), a.step, quota) })
	return p
}

// callTimeLocked returns the time of a queued call, in Unix nanoseconds. The time follows all
// timestamps that the mount has seen. If this machine's clock is behind, make(1) would otherwise
// find a new target older than the source that another machine has just written.
func (h *Holder) callTimeLocked() int64 {
	now := h.cfg.Physical()
	if h.delegation != nil {
		now += h.delegation.skew
	}
	h.queue.called = max(int64(now), int64(h.router.Clock())+1, h.queue.called+1)
	return h.queue.called
}

// awaitGrantLocked asks for the leases and the inode number that an attempt lacks, and reports
// whether the caller should try again. An attempt may ask twice, because its first wait may have
// been for the Acquire of another call.
func (h *Holder) awaitGrantLocked(ctx index.Scope, a *attempt, dirs []ids.Ino) (again bool, _ error) {
	a.asked++
	if a.asked > 2 || !h.mayHaveLocked(dirs) {
		return false, nil
	}
	h.startAcquireLocked(wish{dirs: dirs, numbers: a.creates, walks: len(a.Added) == 0})
	err := h.awaitLocked(ctx, acquirePatience, func() bool { return !h.acquiring })
	return err == nil && !h.acquiring, err
}

// joinsLocked reports whether an attempt changes the attributes of a new file for which the open batch is waiting.
func (h *Holder) joinsLocked(a *attempt) bool {
	b := h.queue.open()
	return b != nil && len(a.Added) == 0 && len(a.Attrs) == 1 && len(b.Steps) < namespace.MaxSteps &&
		slices.Contains(b.writers, h.queue.created[a.Attrs[0]])
}

// isTurnLocked reports whether an attempt may be queued now.
func (h *Holder) isTurnLocked(a *attempt) bool {
	return h.joinsLocked(a) || h.hasRoomLocked() && h.queue.direct == 0 && h.isDraftCurrentLocked()
}

// hasRoomLocked reports whether the queue takes another step. A program can make changes faster
// than the cluster applies them. Making the program wait keeps the queue within MaxLag (LE7).
func (h *Holder) hasRoomLocked() bool {
	q := &h.queue
	if b := q.open(); b != nil && b.closing {
		return false
	}
	return q.isEmpty() ||
		q.steps < q.window && q.bytes < q.maxBytes/2 && h.cfg.Monotonic()-q.batches[0].began < MaxLag/2
}

// isDraftCurrentLocked reports whether no direct operation on the namespace is in flight. The draft
// would lack such an operation. A direct operation drains the queue before it starts, so none is in
// flight while anything is queued.
func (h *Holder) isDraftCurrentLocked() bool {
	return !h.queue.isEmpty() || h.router.IsSettled(ids.Namespace)
}

func (h *Holder) awaitTurnLocked(ctx index.Scope, a *attempt) error {
	if h.isTurnLocked(a) {
		return nil
	}
	unblocked := func() bool { return h.hasRoomLocked() && (h.queue.direct == 0 || h.queue.isEmpty()) }
	if err := h.awaitLocked(ctx, 0, unblocked); err != nil {
		return err
	}
	for began := h.cfg.Monotonic(); !h.isTurnLocked(a); {
		if h.cfg.Monotonic()-began > directPatience {
			h.pauseLocked()
			break
		}
		if err := h.awaitLocked(ctx, directPoll, func() bool { return h.isTurnLocked(a) }); err != nil {
			return err
		}
	}
	return nil
}

// fits reports whether a step may join the batch b. Otherwise the step starts the next batch.
//
// History shows a whole batch as one moment, but must still have every name and every version of
// each file. So a step does not fit in these cases:
//
//   - The step adds or removes a name that b has changed. If one batch created and removed the
//     file f, no moment would show f.
//   - The step changes an inode that b has changed. Of two calls of chmod, the first would leave
//     no version. The first attributes of a new file are the exception, because tar sets them for
//     each file.
//   - The step renames a directory. After "touch d/f; mv d e" in one batch, no moment would show
//     d/f.
//   - The last step of b has renamed a directory. After "mv d e; rm e/f" in one batch, no moment
//     would show e/f.
//
// Nor does a step fit that was previewed by the rules of another format than the steps of b.
//
// An rmdir does fit behind the removals that have emptied its directory, so that rm -r needs no
// batch for each directory. The moment before the batch has all of those names.
func (q *queue) fits(b *batch, a *attempt, p *namespace.Preview) bool {
	if b.Format != a.format {
		return false
	}
	changed := func(at footprint.Name) bool { return b.names[at] }
	if a.renamesDir(p) || b.renamesDir || slices.ContainsFunc(a.Added, changed) || slices.ContainsFunc(a.Removed, changed) {
		return false
	}
	// A directory records one author for each moment, and an undelete uses the authors to tell one
	// deletion from another. So a removal shares no batch with another author's changes of names.
	if b.author != a.Author && len(b.names) > 0 && (len(a.Removed) > 0 || b.removes) {
		return false
	}
	for _, ino := range p.Targets {
		if n := q.created[ino]; n != nil && n.batch == b {
			return len(a.Added) == 0 && len(b.Steps) < namespace.MaxSteps // the first attributes of a new file
		} else if b.targets[ino] || b.parents[ino] && !p.MovesDir {
			return false
		}
	}
	return len(b.Steps) < batchSteps
}

// renamesDir reports whether an attempt with a preview renames or replaces a directory.
func (a *attempt) renamesDir(p *namespace.Preview) bool {
	return p.MovesDir && namespace.IsRename(a.step.Op)
}

func (h *Holder) addStepLocked(a *attempt, p *namespace.Preview) {
	q := &h.queue
	d := h.delegation
	b := h.queue.open()
	d.used = h.cfg.Monotonic()
	if b == nil {
		b = &batch{
			began: d.used, names: map[footprint.Name]bool{}, parents: map[ids.Ino]bool{}, targets: map[ids.Ino]bool{},
		}
		b.Holder = h.cfg.Self
		b.Number = d.batches
		b.Format = a.format
		q.batches = append(q.batches, b)
		q.started++
		d.batches++
		h.jobs.StartLocked(&h.sender)
	}
	if len(b.names) == 0 {
		b.author = a.Author
	} else if b.author != a.Author {
		b.author = ids.Author{}
	}
	b.removes = b.removes || len(a.Removed) > 0
	b.renamesDir = a.renamesDir(p)
	for _, at := range slices.Concat(a.Added, a.Removed) {
		b.names[at] = true
		b.parents[at.Dir] = true
	}
	for _, ino := range p.Targets {
		b.targets[ino] = true
	}
	q.putRows(b, p.Rows)
	if a.creates {
		h.addInodeLocked(b, a)
	}
	b.Steps = append(b.Steps, a.step)
	b.dirs = append(b.dirs, p.Dirs...)
	q.steps++
	q.uninterrupted++
	q.version++
	h.stats.Queued++
	if q.steps == q.window/2 || q.bytes >= q.maxBytes/4 {
		h.changed.Broadcast()
	}
}

// sealLocked ends the open batch, if there is one. It first waits up to closeGrace for the new
// files that are still open. It does not wait for the files of caller, which is blocked in this
// very call.
func (h *Holder) sealLocked(ctx context.Context, caller ids.Author) {
	b := h.queue.open()
	if b == nil {
		return
	}
	b.closing = true
	_ = h.awaitLocked(ctx, closeGrace, func() bool {
		return b.sealed || !slices.ContainsFunc(b.writers, func(n *newInode) bool { return n.author != caller })
	})
	b.sealed = true
	b.writers = nil
	h.changed.Broadcast()
}

// Drain returns once the changes that are queued now have been applied. It fails if ctx ends, and
// like router.Lane.Submit. If ctx is an index.Scope, Drain blocks only inside the scope's Wait.
func (h *Holder) Drain(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.drainLocked(ctx)
}

// Checkpoint returns a function that reports whether all changes of the mount so far are durable,
// including the changes that are queued now; see router.Router.Checkpoint. Unlike Drain, Checkpoint
// does not hurry the next round.
func (h *Holder) Checkpoint() (isDurable func() bool) {
	h.mu.Lock()
	last := h.queue.started
	h.mu.Unlock()
	var isSubmittedDurable func() bool
	return func() bool {
		if isSubmittedDurable == nil {
			h.mu.Lock()
			applied := h.queue.applied >= last
			h.mu.Unlock()
			if !applied {
				return false
			}
			isSubmittedDurable = h.router.Checkpoint()
		}
		return isSubmittedDurable()
	}
}

// IsDrained reports whether nothing is queued.
func (h *Holder) IsDrained() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.queue.isEmpty()
}

const (
	// A drain takes more round trips than a few direct operations. So write-back would slow down a
	// program that syncs every file. Write-back pauses after maxShortRuns drains in a row that each
	// followed fewer than shortRun steps. The pause doubles each time, up to maxPause.
	shortRun, maxShortRuns = 8, 8
	maxPause               = 2 * time.Second
)

func (h *Holder) drainLocked(ctx context.Context) error {
	q := &h.queue
	if q.isEmpty() {
		return nil
	}
	if q.uninterrupted >= shortRun || IsForced() {
		q.shortRuns = 0
		q.pause = 0
	} else {
		q.shortRuns++
		if q.shortRuns >= maxShortRuns {
			h.pauseLocked()
		}
	}
	q.uninterrupted = 0
	h.stats.Drains++
	h.hurryLocked()
	last := q.started
	return h.awaitLocked(ctx, 0, func() bool { return q.applied >= last })
}

func (h *Holder) pauseLocked() {
	q := &h.queue
	now := h.cfg.Monotonic()
	if now-q.pausedUntil > maxPause {
		q.pause = 0
	}
	if now >= q.pausedUntil {
		q.pause = min(max(2*q.pause, minBackoff), maxPause)
		q.shortRuns = 0
		q.pausedUntil = now + q.pause
	}
}

// hurryLocked starts the round for all that is queued.
func (h *Holder) hurryLocked() {
	h.queue.urgent = h.queue.started
	h.changed.Broadcast()
}

// BeginDirect must precede the submission of any operation in the foreground lane that a program
// may depend on, and EndDirect must follow the submission. BeginDirect waits and fails like Drain.
//
// The operation then comes after all queued changes, and is never applied without them (LE6).
// Suppose that a program creates many files and then appends "done" to an old log. If the append
// overtook the queue and the mount died, the log would vouch for files that do not exist.
func (h *Holder) BeginDirect(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.queue.direct++
	h.queue.version++
	err := h.drainLocked(ctx)
	if err != nil {
		h.queue.direct--
	}
	return err
}

// TryBeginDirect is like BeginDirect, but returns false instead of blocking.
func (h *Holder) TryBeginDirect() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.queue.isEmpty() {
		h.queue.direct++
		h.queue.version++
	}
	return h.queue.isEmpty()
}

// ExtendDirect is for a caller between BeginDirect and EndDirect whose operation reaches the lane only
// later. No change is queued until end is called too. Neither function blocks.
func (h *Holder) ExtendDirect() (end func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.queue.direct++
	return h.EndDirect
}

// EndDirect undoes BeginDirect. It does not block.
func (h *Holder) EndDirect() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.queue.direct--
	h.changed.Broadcast()
}

// awaitLocked waits until cond holds or timeout has passed; a timeout of 0 is none. It fails like
// Drain. It wakes up regularly, so that a call on a soft mount fails when the group that the sender
// is waiting for stays down.
func (h *Holder) awaitLocked(ctx context.Context, timeout time.Duration, cond func() bool) (err error) {
	for began := h.cfg.Monotonic(); err == nil && !cond(); {
		changed := h.changed.Next()
		sub := h.queue.waitsFor
		slice := retryInterval
		if timeout > 0 {
			slice = min(slice, began+timeout-h.cfg.Monotonic())
			if slice <= 0 {
				break
			}
		}
		tasks.Unlocked(&h.mu, func() {
			err = index.NewScope(ctx).Wait(func(ctx context.Context) error {
				if !h.tasks.Select(ctx, slice, changed, nil, nil) && ctx.Err() != nil {
					return tasks.Interrupted(ctx)
				}
				_, down := h.router.Outage(sub)
				return cmp.Or(h.router.Err(), down, h.router.Foreground().TimedOut())
			})
		})
	}
	return err
}
