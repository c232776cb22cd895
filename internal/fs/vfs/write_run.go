package vfs

import (
	"sync"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
)

// A writeRun is the changes through one handle since a descriptor of the handle was last closed.
// The directory @history shows one version of a file for each run, and not one for each write (HI1
// in package history). To mark the boundary, the first operation of a run is tagged with
// contents.Begin.
//
// A run also ends when another writer closes the file. Otherwise a program that keeps the file open
// would go on adding to the other writer's version, and history would not list the file as that
// writer has left it.
type writeRun struct {
	state       runState
	endedBefore int64 // fileRuns.ended when the run began
	// began is the timestamp of the run's first operation. While that operation is in the outbox,
	// began is hlc.Latest. began is 0 if every write of another writer that may still be reported is
	// newer than the run.
	began hlc.Timestamp
}

type runState int

const (
	runNone runState = iota // no changes
	// runTruncated means that there was only O_TRUNC so far. close(2) does not end such a run. For
	// "echo x > f", a shell closes a duplicate of the descriptor before it writes, and the empty
	// file should not become a version.
	runTruncated
	runWrote
)

// fileRuns is what the write runs of one file know of other writers. Other writers have no handle
// on this mount: they are other mounts, and restores.
//
// The mount learns late of another writer's write and close, possibly after a run has begun here.
// If the write is older than the run, the beginning of the run has already made that writer's
// result a version. To end the run then would only add a version of a half-written file. So the
// reports are kept as timestamps, which a run compares with its beginning.
type fileRuns struct {
	open  atomic.Int32 // the runs in progress on this mount
	ended atomic.Int64 // incremented to end all runs in progress

	mu          sync.Mutex    // serializes changes of the following
	otherWrite  hlc.Timestamp // of the newest write by another writer
	otherClosed atomic.Int64  // otherWrite at the last close by another writer
}

// onOtherWrite records that another writer has written to the file.
func (r *fileRuns) onOtherWrite(at hlc.Timestamp) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.otherWrite = max(r.otherWrite, at)
}

// onOtherClose records that another writer has closed the file. The close ends the runs that began
// before that writer's last write. The report of a close takes up to 100 ms, and local
// writes during that time still become part of the other writer's version.
func (r *fileRuns) onOtherClose() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.otherClosed.Store(int64(r.otherWrite))
}

// interrupted reports whether another writer has closed the file since the run began.
func (r *writeRun) interrupted(file *fileRuns) bool {
	return r.endedBefore != file.ended.Load() || r.began < hlc.Timestamp(file.otherClosed.Load())
}

// collectForRun brings writeRun.began up to date if that matters. Handle.mu must not be held.
func (h *Handle) collectForRun() {
	if h.File.state().runs.otherClosed.Load() != 0 {
		h.File.Idle()
	}
}

// addToRun adds a write to the write run. If the write begins the run, and so needs the tag, addToRun
// returns a number for the run, and otherwise 0. The caller must pass that number to onRunBegun or to
// withdraw.
func (h *Handle) addToRun() (run uint64) {
	h.collectForRun()
	h.mu.Lock()
	defer h.mu.Unlock()
	begins := h.runStateLocked() == runNone
	if begins {
		h.resetRunLocked()
	}
	h.advanceRunLocked(runWrote, hlc.Latest)
	if begins {
		run = h.runs
	}
	return run
}

// onRunBegun completes addToRun for a write that has left the outbox. After a failure, at is 0.
func (h *Handle) onRunBegun(run uint64, at hlc.Timestamp) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if run == h.runs {
		h.run.began = at
	}
}

// withdraw undoes addToRun for a write that the outbox has refused. If that write was to begin the run,
// the next operation does.
func (h *Handle) withdraw(run uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if run != 0 && run == h.runs {
		h.resetRunLocked()
	}
}

// tagForRun returns op, with the tag if op would begin the run. op may fail and lose its tag. So the run begins
// only when the caller calls advanceRun after a success. Until then, concurrent operations are
// tagged too, because an extra version is better than a missing version.
func (h *Handle) tagForRun(op []byte) []byte {
	h.collectForRun()
	h.mu.Lock()
	defer h.mu.Unlock()
	op = contents.WithAuthor(op, h.author)
	if h.runStateLocked() == runNone {
		h.resetRunLocked()
		return contents.Begin(op)
	}
	return op
}

// runStateLocked returns the state of the run that the next write would continue, or runNone.
func (h *Handle) runStateLocked() runState {
	if h.run.state == runNone || h.run.interrupted(&h.File.state().runs) {
		return runNone
	}
	return h.run.state
}

func (h *Handle) resetRunLocked() {
	if h.run.state != runNone {
		h.File.mutableState().runs.open.Add(-1)
		h.run = writeRun{}
	}
}

// advanceRun raises the run's state after an operation has changed the file. at is the timestamp of the
// operation, as for writeRun.began.
func (h *Handle) advanceRun(to runState, at hlc.Timestamp) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.advanceRunLocked(to, at)
}

func (h *Handle) advanceRunLocked(to runState, at hlc.Timestamp) {
	if file := &h.File.mutableState().runs; h.run.state == runNone {
		file.open.Add(1)
		h.runs++
		h.run = writeRun{endedBefore: file.ended.Load(), began: at}
	}
	h.run.state = max(h.run.state, to)
}

// endRun ends the write run if it has reached the state least, and reports whether it did.
func (h *Handle) endRun(least runState) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.run.state < least || h.run.state == runNone {
		return false
	}
	// This handle's result must remain a version, so end the runs of the file's other handles. A
	// run that has only truncated does not end them: it ends at RELEASE, which may arrive after the
	// next writer has begun its run.
	if h.run.state == runWrote {
		h.File.mutableState().runs.ended.Add(1)
	}
	h.resetRunLocked()
	return true
}
