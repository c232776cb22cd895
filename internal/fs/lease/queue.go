package lease

import (
	"cmp"
	"context"
	"slices"
	"time"

	"dfs/internal/index"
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
	window   int // the number of steps from which the writer must wait
	maxBytes int // the limit of bytes; the writer must wait from half of it

	version uint64 // changes with all that the preview of a step depends on
	direct  int    // calls between BeginDirect and EndDirect
	called  int64  // the time of the latest call

	started, urgent, applied uint64 // counts of batches; the sender does not delay the first urgent ones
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
	keys    []string  // of its rows in the draft
	dirs    []ids.Ino // see queue.dirs; with repetitions
	created []*newInode
	names   map[footprint.Name]bool // that its steps change
	inodes  map[ids.Ino]bool        // likewise
	writers []*newInode             // the new files that are still open

	author     ids.Author // of all its changes of names; zero if they have several
	removes    bool       // one of those removes a name
	renamesDir bool

	closing bool // it takes only the calls on writers
	sealed  bool
}

const (
	// batchSteps is the usual size of a batch. The rest of namespace.MaxSteps is for the files that are still open.
	batchSteps = namespace.MaxSteps / 2
	// maxWindow leaves room for those files too.
	minWindow, maxWindow = 16, namespace.MaxQueued - namespace.MaxSteps
	// maxQueuedBytes is less than what a gateway accepts from a client after its disk has filled.
	minQueuedBytes, maxQueuedBytes = 64 << 10, 4 << 20
	// firstQueuedBytes is the limit until rounds have shown what the link can take. A queue that cannot be drained within
	// a term may be lost to a recall.
	firstQueuedBytes = 256 << 10

	// closeGrace is how long a batch waits for its new files to be closed. A later write to one of them must wait
	// until the batch has been applied.
	closeGrace = 5 * time.Millisecond
	// A call waits this long for the mount's direct operations, and then becomes one itself.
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
	creates bool
	shards  namespace.ShardSet
	asked   int // how often it has waited for an Acquire
}

// Queue makes a change in the mount's Draft, and submits it within MaxLag (LE6, LE7). It acquires the exclusive leases
// that it needs. If ok is false, it has changed nothing, and the caller must submit the operation after BeginDirect.
//
// Queue blocks for a lease, and while the queue is full or late. It fails if such a wait or a read does.
func (h *Holder) Queue(ctx index.Scope, c Change) (_ Outcome, ok bool, _ error) {
	if !h.cfg.WriteBack || !h.accepts(ids.Namespace) {
		return Outcome{}, false, nil
	}
	if h.IsDrained() && h.router.Foreground().Backlog() > firstQueuedBytes { // a round would have to wait for that
		return Outcome{}, false, nil
	}
	a := &attempt{Change: c, Set: c.Op.Footprint()}
	if create, creates := c.Op.(namespace.Create); creates {
		a.creates, a.shards, create.Shards = true, create.Shards, namespace.ShardSet{}
		a.Op = create
	}
	a.step.Op = namespace.WithAuthor(a.Op.Encode(), c.Author)
	return h.enqueue(ctx, a)
}

func (h *Holder) enqueue(ctx index.Scope, a *attempt) (_ Outcome, ok bool, _ error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for h.cfg.Monotonic() >= h.queue.pausedUntil && h.mayHaveLocked(a.Dirs()) {
		if err := h.awaitTurnLocked(ctx, a); err != nil || !h.isTurnLocked(a) {
			return Outcome{}, false, err
		}
		d, version := h.delegation, h.queue.version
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

// accepts reports whether a subgroup is likely to take an operation at once. If not, the application must get the error
// or the delay.
func (h *Holder) accepts(sub ids.Subgroup) bool {
	outage, _ := h.router.Outage(sub)
	throttled, _ := h.router.Throttled(sub)
	return outage == 0 && !throttled && h.router.HasDiskSpace(sub) && h.router.Err() == nil
}

// previewLocked completes the step of an attempt, and previews it. It releases the mutex, since reads may block.
func (h *Holder) previewLocked(ctx index.Scope, a *attempt) (p namespace.Preview) {
	d, quota := h.delegation, ids.Quota(0)
	if a.step.Called = h.callTimeLocked(); d != nil {
		if quota = d.quota; a.creates {
			a.step.Ino = d.numbers.First(a.shards)
		}
	}
	tasks.Unlocked(&h.mu, func() { p = namespace.PreviewStep(h.Draft(ctx), a.step, quota) })
	return p
}

// callTimeLocked returns the time for a queued call. It follows all timestamps that the mount has seen, so that make(1)
// finds a target newer than its sources.
func (h *Holder) callTimeLocked() int64 {
	now := h.cfg.Physical()
	if h.delegation != nil {
		now += h.delegation.skew
	}
	h.queue.called = max(int64(now), int64(h.router.Clock())+1, h.queue.called+1)
	return h.queue.called
}

// awaitGrantLocked asks for what an attempt lacks, and reports whether it should be made again. It may have to ask twice,
// if the request of another call was under way.
func (h *Holder) awaitGrantLocked(ctx index.Scope, a *attempt, dirs []ids.Ino) (again bool, _ error) {
	if a.asked++; a.asked > 2 || !h.mayHaveLocked(dirs) {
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

// hasRoomLocked reports whether the writer may go on. Making it wait keeps the queue within MaxLag.
func (h *Holder) hasRoomLocked() bool {
	q := &h.queue
	if b := q.open(); b != nil && b.closing {
		return false
	}
	return q.isEmpty() ||
		q.steps < q.window && q.bytes < q.maxBytes/2 && h.cfg.Monotonic()-q.batches[0].began < MaxLag/2
}

// isDraftCurrentLocked reports whether no direct operation on the namespace is in flight. None starts while anything is
// queued.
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

// fits reports whether a step may be part of a batch. History shows a batch as one moment, so a step that would hide a
// name or a version starts the next one. So does one that changes the paths of earlier steps, and the one after the
// rename of a directory, which may remove a file whose new path no moment would show.
func (q *queue) fits(b *batch, a *attempt, p *namespace.Preview) bool {
	changed := func(at footprint.Name) bool { return b.names[at] }
	if p.MovesDir || b.renamesDir || slices.ContainsFunc(a.Added, changed) || slices.ContainsFunc(a.Removed, changed) {
		return false
	}
	// A directory records who has changed it last, by which an undelete tells one deletion from another.
	if b.author != a.Author && len(b.names) > 0 && (len(a.Removed) > 0 || b.removes) {
		return false
	}
	for _, ino := range p.Targets {
		if n := q.created[ino]; n != nil && n.batch == b {
			return len(a.Added) == 0 && len(b.Steps) < namespace.MaxSteps // its first attributes
		} else if b.inodes[ino] {
			return false
		}
	}
	return len(b.Steps) < batchSteps
}

func (h *Holder) addStepLocked(a *attempt, p *namespace.Preview) {
	q, d, b := &h.queue, h.delegation, h.queue.open()
	if d.used = h.cfg.Monotonic(); b == nil {
		b = &batch{began: d.used, names: map[footprint.Name]bool{}, inodes: map[ids.Ino]bool{}}
		b.Holder, b.Number = h.cfg.Self, d.batches
		q.batches, q.started, d.batches = append(q.batches, b), q.started+1, d.batches+1
		h.startLocked(&h.sender)
	}
	if len(b.names) == 0 {
		b.author = a.Author
	} else if b.author != a.Author {
		b.author = ids.Author{}
	}
	b.removes, b.renamesDir = b.removes || len(a.Removed) > 0, p.MovesDir && namespace.IsRename(a.step.Op)
	for _, at := range slices.Concat(a.Added, a.Removed) {
		b.names[at], b.inodes[at.Dir] = true, true
	}
	for _, ino := range p.Targets {
		b.inodes[ino] = true
	}
	q.putRows(b, p.Rows)
	if a.creates {
		h.addInodeLocked(b, a)
	}
	b.Steps = append(b.Steps, a.step)
	b.dirs = append(b.dirs, p.Dirs...)
	q.steps, q.uninterrupted, q.version = q.steps+1, q.uninterrupted+1, q.version+1
	if h.stats.Queued++; q.steps == q.window/2 || q.bytes >= q.maxBytes/4 {
		h.changed.Broadcast()
	}
}

// sealLocked ends the open batch, if there is one. It waits briefly for the files that others than caller are writing.
func (h *Holder) sealLocked(ctx context.Context, caller ids.Author) {
	b := h.queue.open()
	if b == nil {
		return
	}
	b.closing = true
	_ = h.awaitLocked(ctx, closeGrace, func() bool {
		return b.sealed || !slices.ContainsFunc(b.writers, func(n *newInode) bool { return n.author != caller })
	})
	b.sealed, b.writers = true, nil
	h.changed.Broadcast()
}

// Drain returns once the changes that are queued now have been applied. It fails if ctx ends, and like
// router.Lane.Submit. If ctx is an index.Scope, it waits through that.
func (h *Holder) Drain(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.drainLocked(ctx)
}

// Checkpoint is like router.Router.Checkpoint, and also covers the changes that are queued now. Unlike Drain, it does
// not hurry them.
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
	// Draining takes more rounds than a few direct operations would. So write-back pauses after maxShortRuns drains in
	// a row that each came within shortRun steps, as for a program that syncs every file.
	shortRun, maxShortRuns = 8, 8
	maxPause               = 2 * time.Second
)

func (h *Holder) drainLocked(ctx context.Context) error {
	q := &h.queue
	if q.isEmpty() {
		return nil
	}
	if q.uninterrupted >= shortRun || IsForced() {
		q.shortRuns, q.pause = 0, 0
	} else if q.shortRuns++; q.shortRuns >= maxShortRuns {
		h.pauseLocked()
	}
	q.uninterrupted = 0
	h.stats.Drains++
	h.hurryLocked()
	last := q.started
	return h.awaitLocked(ctx, 0, func() bool { return q.applied >= last })
}

func (h *Holder) pauseLocked() {
	q, now := &h.queue, h.cfg.Monotonic()
	if now-q.pausedUntil > maxPause {
		q.pause = 0
	}
	if now >= q.pausedUntil {
		q.pause = min(max(2*q.pause, minBackoff), maxPause)
		q.shortRuns, q.pausedUntil = 0, now+q.pause
	}
}

// hurryLocked starts the round for all that is queued.
func (h *Holder) hurryLocked() {
	h.queue.urgent = h.queue.started
	h.changed.Broadcast()
}

// BeginDirect must precede the submission of any operation in the foreground lane that an application may depend on, and
// EndDirect must follow it. The operation then comes after all queued changes, and is never applied without them (LE6).
// BeginDirect waits and fails like Drain.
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

// EndDirect undoes BeginDirect. It does not block.
func (h *Holder) EndDirect() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.queue.direct--
	h.changed.Broadcast()
}

// awaitLocked waits until cond holds or, unless it is 0, timeout has passed. It fails like Drain.
func (h *Holder) awaitLocked(ctx context.Context, timeout time.Duration, cond func() bool) (err error) {
	for began := h.cfg.Monotonic(); err == nil && !cond(); {
		changed, sub, slice := h.changed.Next(), h.queue.waitsFor, retryInterval
		if timeout > 0 {
			if slice = min(slice, began+timeout-h.cfg.Monotonic()); slice <= 0 {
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
