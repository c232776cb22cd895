package vfs

import (
	"context"
	"sync"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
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
	// began is the timestamp of the run's first operation. While first, the Call of that operation,
	// has not yielded its result, began is hlc.Latest. began is 0 if every write of another writer
	// that may still be reported is newer than the run.
	began hlc.Timestamp
	first state.Call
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
// before that writer's last write. The report of a close takes up to closeFlushDelay, and local
// writes during that time still become part of the other writer's version.
func (r *fileRuns) onOtherClose() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.otherClosed.Store(int64(r.otherWrite))
}

// interrupted reports whether another writer has closed the file since the run began.
func (r *writeRun) interrupted(file *fileRuns) bool {
	if r.first != nil && r.first.Ready() {
		res, _ := r.first.Wait(context.Background()) // after a failure the timestamp is 0
		r.began = res.Timestamp
		r.first = nil
	}
	return r.endedBefore != file.ended.Load() || r.began < hlc.Timestamp(file.otherClosed.Load())
}

// addToRun adds op to the write run, and returns op, with a tag if op begins the run. op must be
// unable to fail once it is submitted, because the run would then lack its tag. The caller must
// pass the returned operation to submitted or to withdraw.
func (h *Handle) addToRun(op []byte) []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	op = h.tagForRunLocked(op)
	h.advanceRunLocked(runWrote, hlc.Latest)
	return op
}

// beginRun is addToRun for a batch of writes that is not submitted yet. It reports whether the batch
// begins the run, and so needs the tag.
func (h *Handle) beginRun(batch state.Call) (begins bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	begins = h.runStateLocked() == runNone
	if begins {
		h.resetRunLocked()
	}
	h.advanceRunLocked(runWrote, hlc.Latest)
	if begins {
		h.run.first = batch
	}
	return begins
}

// submitted completes addToRun for an operation that was submitted.
func (h *Handle) submitted(op []byte, call state.Call) {
	if contents.Begins(op) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.run.first = call
	}
}

// withdraw undoes addToRun for an operation that was not submitted. If op was to begin the run, the
// next operation does.
func (h *Handle) withdraw(op []byte) {
	if contents.Begins(op) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.resetRunLocked()
	}
}

// tagForRun is like addToRun, for an operation that may fail and so lose its tag. The run begins
// only when the caller calls advanceRun after a success. Until then, concurrent operations are
// tagged too, because an extra version is better than a missing version.
func (h *Handle) tagForRun(op []byte) []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tagForRunLocked(op)
}

func (h *Handle) tagForRunLocked(op []byte) []byte {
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
		h.run = writeRun{endedBefore: file.ended.Load(), began: at}
	}
	h.run.state = max(h.run.state, to)
}

// continuesRun reports whether the next write would continue a run of writes rather than begin one.
func (h *Handle) continuesRun() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.runStateLocked() == runWrote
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
