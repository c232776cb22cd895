package fusefs

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// handle is one open file or directory.
type handle struct {
	n      *node
	flags  uint32     // open(2) flags
	dir    *dirStream // nil for files
	author ids.Author // of the writes; set if the handle is writable

	direct     bool // I/O bypasses the page cache
	internal   bool // opened by writeback; its FSYNC persists nothing
	appendOnly bool // the file was append-only when it was opened for writing
	maps       bool // counted in eofState.mappers; guarded by eofState.mu

	accessed    atomic.Bool   // a read through this handle has been checked for an atime update
	lost        atomic.Bool   // the file was lost when it was opened, and no write has found it truncated since
	ruleChanges atomic.Uint64 // filesystem.ruleChanges when mayChange last passed

	mu         sync.Mutex
	failed     errs.Kind // first unreported write error (U7)
	run        runState  // state of the current write run
	runEpoch   int64     // fileState.endedRuns when the run started
	lockOwners []uint64  // owners that requested locks through this handle

	errorsSeen uint64 // writeErrors.failures already seen; guarded by pendingWrites.mu
}

// runState is the state of a handle's write run: its writes since the last close, which form one
// version.
type runState int

const (
	runNone      runState = iota // no changes
	runTruncated                 // only O_TRUNC so far; shells then close a duplicate before writing
	runWrote
)

// fail records that a write through h failed after it had returned.
func (h *handle) fail(k errs.Kind) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.failed == errs.OK {
		h.failed = k
	}
}

// hasError reports whether h has an unreported write error.
func (h *handle) hasError() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.failed != errs.OK
}

// takeError returns and clears the unreported write error.
func (h *handle) takeError() errs.Kind {
	h.mu.Lock()
	defer h.mu.Unlock()
	k := h.failed
	h.failed = errs.OK
	return k
}

// addToRun adds op to the write run, and returns it tagged if it starts the run. op must be unable
// to fail once submitted.
func (h *handle) addToRun(op []byte) []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	op = h.tagForRunLocked(op)
	h.advanceRunLocked(runWrote)
	return op
}

// withdraw undoes addToRun for an operation that was not submitted. If op was to start the run, the
// next operation does.
func (h *handle) withdraw(op []byte) {
	if contents.Begins(op) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.resetRunLocked()
	}
}

// tagForRun is addToRun for an operation that may fail and so lose its tag. The run starts only
// when advanceRun is called. Concurrent operations are tagged too, since an extra version is better
// than a missing one.
func (h *handle) tagForRun(op []byte) []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tagForRunLocked(op)
}

// tagForRunLocked also starts a new run if another run of the file has ended, whose result must
// remain a version (HI1).
func (h *handle) tagForRunLocked(op []byte) []byte {
	op = contents.WithAuthor(op, h.author)
	if h.run != runNone && h.runEpoch != h.n.file().endedRuns.Load() {
		h.resetRunLocked()
	}
	if h.run == runNone {
		return contents.Begin(op)
	}
	return op
}

func (h *handle) resetRunLocked() {
	if h.run != runNone {
		h.n.mutableFile().openRuns.Add(-1)
		h.run = runNone
	}
}

// advanceRun raises the run's state after an operation has changed the file.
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

// progress returns the state of the write run.
func (h *handle) progress() runState {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.run
}

// continuesRun reports whether the next write would continue a run rather than start one.
func (h *handle) continuesRun() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.run == runWrote && h.runEpoch == h.n.file().endedRuns.Load()
}

// endRun ends the write run if it has reached the state least, and reports whether it did.
func (h *handle) endRun(least runState) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.run < least || h.run == runNone {
		return false
	}
	if h.run == runWrote { // a truncate-only run ends at RELEASE, possibly after another run has started
		h.n.mutableFile().endedRuns.Add(1)
	}
	h.resetRunLocked()
	return true
}

// addLockOwner records that owner requested a lock through h.
func (h *handle) addLockOwner(owner uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Contains(h.lockOwners, owner) {
		h.lockOwners = append(h.lockOwners, owner)
	}
}

// takeLockOwners returns and clears the owners that requested locks through h.
func (h *handle) takeLockOwners() []uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := h.lockOwners
	h.lockOwners = nil
	return all
}

// handleTable maps FUSE file handle numbers to handles.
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

// get returns the handle numbered fh, or nil. Only a client other than the kernel sends unknown
// numbers.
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

// liveFiles returns the live files that are open, each once.
func (t *handleTable) liveFiles() []*node {
	return slices.DeleteFunc(t.files(), func(n *node) bool { return !n.live() })
}

// files is like liveFiles, and includes historical ones.
func (t *handleTable) files() []*node {
	t.mu.RLock()
	defer t.mu.RUnlock()
	files := map[*node]struct{}{}
	for _, h := range t.all {
		if h.dir == nil {
			files[h.n] = struct{}{}
		}
	}
	return slices.Collect(maps.Keys(files))
}
