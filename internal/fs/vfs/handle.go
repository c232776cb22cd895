package vfs

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A Handle is one open file or directory.
type Handle struct {
	File  *File
	Flags uint32 // of open(2)
	// SizeAtOpen is the size that Open has read, or 0.
	SizeAtOpen int64

	// author is the author of the writes. It is the caller that opened the handle, since the kernel may
	// write pages back on another's behalf.
	author     ids.Author
	lockIno    ids.Ino // the number under which the file is locked
	execOwner  uint64  // the owner of the lock of a running program, or 0; see exec.go
	appendOnly bool

	accessed    atomic.Bool   // a read through this handle has been checked for an atime update
	fills       atomic.Bool   // it has created its file in the queue, which may still take its writes
	unwritten   atomic.Bool   // it has created its file, and not written to it yet; see bulkFiles
	intends     atomic.Bool   // see FS.intendToWrite
	released    atomic.Bool   // FS.endIntent has been called
	lost        atomic.Bool   // the file was lost when it was opened, and no write has found it truncated since
	ruleChanges atomic.Uint64 // FS.ruleChanges when mayChange last passed

	mu         sync.Mutex
	failed     errs.Kind // first unreported write error (U7)
	run        runState  // state of the current write run
	runsBefore int64     // fileState.endedRuns when the run started
	lockOwners []uint64  // owners that requested locks through this handle

	errorsSeen uint64 // writeErrors.failures already seen; guarded by pendingWrites.mu
}

// IsWritable reports whether open(2) flags permit writing.
func IsWritable(flags uint32) bool { return flags&unix.O_ACCMODE != unix.O_RDONLY }

// AppendOnly reports whether the handle was opened for writing while the file was append-only.
func (h *Handle) AppendOnly() bool { return h.appendOnly }

// writeError returns and clears the error of delivered writes through h. If synced is set, as for
// fsync, it includes writes through the file's other handles (U7).
func (h *Handle) writeError(synced bool) error {
	w := &h.File.state().writes
	w.idle() // collects the results
	k := h.takeError()
	if synced {
		k = cmp.Or(w.takeSyncError(h), k)
	}
	if k != errs.OK {
		return errs.New(k, "an earlier write failed")
	}
	return nil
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
func (h *Handle) fail(k errs.Kind) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.failed == errs.OK {
		h.failed = k
	}
}

// takeError returns and clears the unreported write error.
func (h *Handle) takeError() errs.Kind {
	h.mu.Lock()
	defer h.mu.Unlock()
	k := h.failed
	h.failed = errs.OK
	return k
}

// addToRun adds op to the write run, and returns it tagged if it starts the run. op must be unable
// to fail once submitted.
func (h *Handle) addToRun(op []byte) []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	op = h.tagForRunLocked(op)
	h.advanceRunLocked(runWrote)
	return op
}

// withdraw undoes addToRun for an operation that was not submitted. If op was to start the run, the
// next operation does.
func (h *Handle) withdraw(op []byte) {
	if contents.Begins(op) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.resetRunLocked()
	}
}

// tagForRun is addToRun for an operation that may fail and so lose its tag. The run starts only
// when advanceRun is called. Concurrent operations are tagged too, since an extra version is better
// than a missing one.
func (h *Handle) tagForRun(op []byte) []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tagForRunLocked(op)
}

// tagForRunLocked also starts a new run if another run of the file has ended, whose result must
// remain a version (HI1).
func (h *Handle) tagForRunLocked(op []byte) []byte {
	op = contents.WithAuthor(op, h.author)
	if h.run != runNone && h.runsBefore != h.File.state().endedRuns.Load() {
		h.resetRunLocked()
	}
	if h.run == runNone {
		return contents.Begin(op)
	}
	return op
}

func (h *Handle) resetRunLocked() {
	if h.run != runNone {
		h.File.mutableState().openRuns.Add(-1)
		h.run = runNone
	}
}

// advanceRun raises the run's state after an operation has changed the file.
func (h *Handle) advanceRun(to runState) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.advanceRunLocked(to)
}

func (h *Handle) advanceRunLocked(to runState) {
	if u := h.File.mutableState(); h.run == runNone {
		u.openRuns.Add(1)
		h.runsBefore = u.endedRuns.Load()
	}
	h.run = max(h.run, to)
}

// continuesRun reports whether the next write would continue a run rather than start one.
func (h *Handle) continuesRun() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.run == runWrote && h.runsBefore == h.File.state().endedRuns.Load()
}

// endRun ends the write run if it has reached the state least, and reports whether it did.
func (h *Handle) endRun(least runState) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.run < least || h.run == runNone {
		return false
	}
	if h.run == runWrote { // a truncate-only run ends at RELEASE, possibly after another run has started
		h.File.mutableState().endedRuns.Add(1)
	}
	h.resetRunLocked()
	return true
}

// addLockOwner records that owner requested a lock through h.
func (h *Handle) addLockOwner(owner uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Contains(h.lockOwners, owner) {
		h.lockOwners = append(h.lockOwners, owner)
	}
}

// takeLockOwners returns and clears the owners that requested locks through h.
func (h *Handle) takeLockOwners() []uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := h.lockOwners
	h.lockOwners = nil
	return all
}
