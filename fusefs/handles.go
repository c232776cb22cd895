package fusefs

import (
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/errs"
	"dfs/internal/objects"
)

// handle is one open file or directory.
type handle struct {
	n     *node
	flags uint32     // of open(2)
	dir   *dirStream // directories

	direct     bool // files: what is read and written goes past the page cache
	internal   bool // opened by writeback; its FSYNC persists nothing
	appendOnly bool // the file was append-only when it was opened for writing
	maps       bool // counts as one of edge.mappers; guarded by edge.mu

	accessed    atomic.Bool   // files: the kernel asks for the attributes before it reads, or was found not to
	ruleChanges atomic.Uint64 // up to which it was not made immutable, and its quota is known

	mu         sync.Mutex
	failed     errs.Kind // the first write that went wrong since somebody was told (U7)
	run        runState  // of writes since the last close
	runEpoch   int64     // used.closed when the run began
	lockOwners []uint64  // owners of locks that were asked for through the handle

	errorsSeen uint64 // of writes.failures, those that need not be told here; guarded by writes.mu
}

// runState is how far a run of writes through a handle is.
type runState int

const (
	runNone      runState = iota // nothing was changed
	runTruncated                 // the file was only emptied: a shell does that, closes a copy of its descriptor, then writes
	runWrote
)

// fail notes that a write through the handle went wrong after it was answered.
func (h *handle) fail(k errs.Kind) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.failed == errs.OK {
		h.failed = k
	}
}

// troubled says that there is an error to be told.
func (h *handle) hasError() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.failed != errs.OK
}

// takeError returns what went wrong since it was last asked.
func (h *handle) takeError() errs.Kind {
	h.mu.Lock()
	defer h.mu.Unlock()
	k := h.failed
	h.failed = errs.OK
	return k
}

// inRun returns an operation as a part of the run of writes, which has begun with it at the latest. It must not fail once it is submitted.
func (h *handle) addToRun(op []byte) []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	op = h.tagForRunLocked(op)
	h.advanceRunLocked(runWrote)
	return op
}

// withdraw is told of an operation from inRun that was not submitted. If the run was to begin with it, it begins with the next.
func (h *handle) withdraw(op []byte) {
	if objects.Begins(op) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.resetRunLocked()
	}
}

// part is inRun for an operation that may fail, and would take the beginning of the run along. So the run has begun only when reach is
// called; what comes meanwhile says that it begins, too: a version too many is better than one too few.
func (h *handle) tagForRun(op []byte) []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tagForRunLocked(op)
}

// partLocked has a new run begin also where another one of the file has ended since: what that left is a version (U8).
func (h *handle) tagForRunLocked(op []byte) []byte {
	if h.run != runNone && h.runEpoch != h.n.file().endedRuns.Load() {
		h.resetRunLocked()
	}
	if h.run == runNone {
		return objects.Begin(op)
	}
	return op
}

func (h *handle) resetRunLocked() {
	if h.run != runNone {
		h.n.mutableFile().openRuns.Add(-1)
		h.run = runNone
	}
}

// reach notes how far the run of writes got with an operation that has changed the file.
func (h *handle) advanceRun(to runState) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.advanceRunLocked(to)
}

func (h *handle) advanceRunLocked(to runState) {
	if u := h.n.mutableFile(); h.run == runNone {
		u.openRuns.Add(1)
		h.runEpoch = u.endedRuns.Load()
	}
	h.run = max(h.run, to)
}

// progress returns how far the run of writes is.
func (h *handle) progress() runState {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.run
}

// goesOn says whether the next write is a part of the run, and does not begin it.
func (h *handle) continuesRun() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.run == runWrote && h.runEpoch == h.n.file().endedRuns.Load()
}

// endRun ends the run of writes if it got at least this far, and says whether it did.
func (h *handle) endRun(least runState) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.run < least || h.run == runNone {
		return false
	}
	if h.run == runWrote { // else it ends when the handle does, which may be after somebody else has begun
		h.n.mutableFile().endedRuns.Add(1)
	}
	h.resetRunLocked()
	return true
}

// addLocker notes who asks for a lock through the handle.
func (h *handle) addLockOwner(owner uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Contains(h.lockOwners, owner) {
		h.lockOwners = append(h.lockOwners, owner)
	}
}

// takeLockers returns who asked for locks through the handle, once.
func (h *handle) takeLockOwners() []uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := h.lockOwners
	h.lockOwners = nil
	return all
}

// handleTable numbers the handles.
type handleTable struct {
	mu   sync.RWMutex
	all  map[uint64]*handle
	next uint64
}

func newHandleTable() *handleTable { return &handleTable{all: map[uint64]*handle{}, next: 1} }

func (t *handleTable) add(h *handle) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	fh := t.next
	t.next++
	t.all[fh] = h
	return fh
}

// get returns the handle of a number, or nil. The kernel sends no number that it was not given; others do.
func (t *handleTable) get(fh uint64) *handle {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.all[fh]
}

func (t *handleTable) remove(fh uint64) *handle {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.all[fh]
	delete(t.all, fh)
	return h
}

func (t *handleTable) count() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return len(t.all)
}

// nodes returns the node of each open handle.
func (t *handleTable) nodes() (all []*node) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, h := range t.all {
		all = append(all, h.n)
	}
	return all
}
