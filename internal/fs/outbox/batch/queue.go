package batch

import (
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const (
	// MaxLag is the time within which a queued change gets its timestamp, and so appears in
	// history. Half of MaxLag is for waiting in the queue, and the other half is for the change's own
	// round. The bound holds as long as the cluster finishes a round of minWindow steps in that half.
	MaxLag = 250 * time.Millisecond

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
)

// A Queue has the batches of one mount. It is safe for concurrent use, and takes no other lock than
// its own. A caller that acts on a result must keep others from changing the Queue meanwhile.
type Queue struct {
	mu        sync.Mutex
	batches   []*Batch // oldest first; only the last may be open
	rows      map[string]draftRow
	created   map[ids.Ino]*newInode
	steps     int
	bytes     int // of the contents of new files
	window    int // the queue is full at this many steps
	maxBytes  int // the limit of bytes; the queue is full from half of the limit
	appliedAt hlc.Timestamp
}

// NewQueue returns an empty Queue.
func NewQueue() *Queue {
	return &Queue{
		rows: map[string]draftRow{}, created: map[ids.Ino]*newInode{}, window: 2 * batchSteps, maxBytes: firstQueuedBytes,
	}
}

// A Batch is a namespace.Batch, with the contents of the files that it creates. Its methods require
// that the batch is sealed.
type Batch struct {
	op      namespace.Batch
	began   time.Duration
	keys    []string  // the keys of the batch's rows in the draft
	dirs    []ids.Ino // see Queue.Dirs; with repetitions
	created []*newInode
	names   map[footprint.Name]bool // the names that the steps add or remove
	parents map[ids.Ino]bool        // the directories of those names
	targets map[ids.Ino]bool        // the inodes that the steps change, other than in their entries
	writers []*newInode             // the new files that are still open

	author     ids.Author // of all changes of names in the batch; zero if there are several authors
	removes    bool       // a step removes a name
	renamesDir bool
	sealed     bool
}

// Encode returns the operation for the namespace.
func (b *Batch) Encode() []byte { return b.op.Encode() }

// A Step is a change on its way into the Queue.
type Step struct {
	namespace.Step
	footprint.Set
	Author ids.Author
	Thread uint32            // of the caller, or 0
	Create *namespace.Create // nil unless the step creates an inode
	Opens  bool              // the step creates a regular file for writing

	// These come from the latest run of the step against the draft.
	Format  dataformat.Format
	Quota   ids.Quota
	Preview namespace.Preview
}

// renamesDir reports whether a step renames or replaces a directory.
func (s *Step) renamesDir() bool { return s.Preview.MovesDir && namespace.IsRename(s.Op) }

// IsEmpty reports whether nothing is queued.
func (q *Queue) IsEmpty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.batches) == 0
}

// Len returns the number of queued steps.
func (q *Queue) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.steps
}

// Dirs returns the directories whose exclusive leases the queued steps need or create, in ascending order.
func (q *Queue) Dirs() (all []ids.Ino) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, b := range q.batches {
		all = append(all, b.dirs...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// AppliedAt returns the timestamp of the latest batch that has left the queue, or 0.
func (q *Queue) AppliedAt() hlc.Timestamp {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.appliedAt
}

// HasRoom reports whether the queue takes another step at a time. A program can make changes faster
// than the cluster applies them. Making the program wait keeps the queue within MaxLag.
func (q *Queue) HasRoom(now time.Duration) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.batches) == 0 || q.steps < q.window && q.bytes < q.maxBytes/2 && now-q.batches[0].began < MaxLag/2
}

// IsHalfFull reports whether half of the room is used. If the queue is sent then, the program can
// fill the other half meanwhile.
func (q *Queue) IsHalfFull() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.steps >= q.window/2 || q.bytes >= q.maxBytes/4
}

// openLocked returns the batch that takes further steps, or nil.
func (q *Queue) openLocked() *Batch {
	if n := len(q.batches); n > 0 && !q.batches[n-1].sealed {
		return q.batches[n-1]
	}
	return nil
}

// Joins reports whether a step changes the attributes of a new file for which the open batch is
// waiting. Such a step needs no room.
func (q *Queue) Joins(s *Step) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	b := q.openLocked()
	return b != nil && len(s.Added) == 0 && len(s.Attrs) == 1 && len(b.op.Steps) < namespace.MaxSteps &&
		slices.Contains(b.writers, q.created[s.Attrs[0]])
}

// Fits reports whether a step may join the open batch. Otherwise the step starts the next batch.
//
// History shows a whole batch as one moment, but must still have every name and every version of
// each file. So a step does not fit in these cases:
//
//   - The step adds or removes a name that the batch has changed. If one batch created and removed
//     the file f, no moment would show f.
//   - The step changes an inode that the batch has changed. Of two calls of chmod, the first would
//     leave no version. The first attributes of a new file are the exception, because tar sets them
//     for each file.
//   - The step changes a name in an older directory whose attributes the batch has changed. The
//     directory would keep only the time of the later call, and package held needs the earlier time.
//   - The step renames a directory. After "touch d/f; mv d e" in one batch, no moment would show
//     d/f.
//   - The last step of the batch has renamed a directory. After "mv d e; rm e/f" in one batch, no
//     moment would show e/f.
//
// Nor does a step fit that was previewed by the rules of another format than the earlier steps.
//
// An rmdir does fit behind the removals that have emptied its directory, so that rm -r needs no
// batch for each directory. The moment before the batch has all of those names.
func (q *Queue) Fits(s *Step) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	b := q.openLocked()
	if b == nil || b.op.Format != s.Format {
		return false
	}
	changed := func(at footprint.Name) bool {
		n := q.created[at.Dir]
		return b.names[at] || b.targets[at.Dir] && (n == nil || n.batch != b)
	}
	if s.renamesDir() || b.renamesDir || slices.ContainsFunc(s.Added, changed) || slices.ContainsFunc(s.Removed, changed) {
		return false
	}
	// A directory records one author for each moment, and an undelete uses the authors to tell one
	// deletion from another. So a removal shares no batch with another author's changes of names.
	if b.author != s.Author && len(b.names) > 0 && (len(s.Removed) > 0 || b.removes) {
		return false
	}
	p := &s.Preview
	for _, ino := range p.Targets {
		if n := q.created[ino]; n != nil && n.batch == b {
			return len(s.Added) == 0 && len(b.op.Steps) < namespace.MaxSteps // the first attributes of a new file
		} else if b.targets[ino] || b.parents[ino] && !p.MovesDir {
			return false
		}
	}
	return len(b.op.Steps) < batchSteps
}

// Begin opens a batch, to which the caller must Add a step. The previous batch must be sealed. op has no steps.
func (q *Queue) Begin(op namespace.Batch, now time.Duration) *Batch {
	q.mu.Lock()
	defer q.mu.Unlock()
	b := &Batch{
		op: op, began: now, names: map[footprint.Name]bool{}, parents: map[ids.Ino]bool{}, targets: map[ids.Ino]bool{},
	}
	q.batches = append(q.batches, b)
	return b
}

// Add adds a step to the open batch. The step's preview must have succeeded on the present draft.
func (q *Queue) Add(s *Step) {
	q.mu.Lock()
	defer q.mu.Unlock()
	b := q.openLocked()
	if len(b.names) == 0 {
		b.author = s.Author
	} else if b.author != s.Author {
		b.author = ids.Author{}
	}
	b.removes = b.removes || len(s.Removed) > 0
	b.renamesDir = s.renamesDir()
	for _, at := range slices.Concat(s.Added, s.Removed) {
		b.names[at] = true
		b.parents[at.Dir] = true
	}
	for _, ino := range s.Preview.Targets {
		b.targets[ino] = true
	}
	q.putRowsLocked(b, s.Preview.Rows)
	if s.Create != nil {
		q.addInodeLocked(b, s)
	}
	b.op.Steps = append(b.op.Steps, s.Step)
	b.dirs = append(b.dirs, s.Preview.Dirs...)
	q.steps++
}

// Seal ends the open batch, of which there must be one.
func (q *Queue) Seal() {
	q.mu.Lock()
	defer q.mu.Unlock()
	b := q.openLocked()
	b.sealed = true
	b.writers = nil
}

// Remove removes the oldest batches, which the namespace has applied in one round. at is the timestamp
// of the last, and took is the duration of the round. A row that a later batch has written again
// stays in the draft. Remove returns the directory of the last inode that the batches have created, or 0.
func (q *Queue) Remove(count int, at hlc.Timestamp, took time.Duration) (parent ids.Ino) {
	q.mu.Lock()
	defer q.mu.Unlock()
	before := q.bytes
	for _, b := range q.batches[:count] {
		for _, key := range b.keys {
			if q.rows[key].batch == b {
				delete(q.rows, key)
			}
		}
		for _, n := range b.created {
			delete(q.created, n.fill.Ino)
			q.bytes -= len(n.data)
			parent = n.parent
		}
		q.steps -= len(b.op.Steps)
	}
	q.batches = slices.Delete(q.batches, 0, count)
	q.appliedAt = at
	q.adaptLocked(took, before-q.bytes)
	return parent
}

// adaptLocked sizes the queue so that a round takes under half of MaxLag. took is the duration of the
// last round, and bytes is the size of its contents.
func (q *Queue) adaptLocked(took time.Duration, bytes int) {
	if took > MaxLag/2 {
		q.window = max(q.window/2, minWindow)
		q.maxBytes = max(q.maxBytes/2, minQueuedBytes)
	} else if took < MaxLag/4 {
		q.window = min(2*q.window, maxWindow)
		q.maxBytes = min(max(q.maxBytes, 6*bytes), maxQueuedBytes)
	}
}
