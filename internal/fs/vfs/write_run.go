package vfs

import (
	"context"
	"sync"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
)

// A writeRun is the changes through one handle since it was last closed. Each run is one version in @history (HI1).
//
// A run also ends when another writer closes the file, because that writer's result must remain a version.
type writeRun struct {
	state       runState
	endedBefore int64 // fileRuns.ended when the run began
	// began is the timestamp of the run's first operation. It is hlc.Latest until the result of that has been
	// taken from first, and 0 if every write that may still be reported is newer.
	began hlc.Timestamp
	first Call
}

type runState int

const (
	runNone      runState = iota // no changes
	runTruncated                 // only O_TRUNC so far; shells then close a duplicate before writing
	runWrote
)

// fileRuns is what the write runs of one file know of the writers that have no handle on this mount: other machines,
// and restores.
//
// Such a write and its close are reported late, possibly after a run has begun here. That writer's
// result is already a version if the write is older than the run. To end the run then would only add a version
// of a half-written file. So the reports are kept as timestamps, which a run compares with its beginning.
type fileRuns struct {
	open  atomic.Int32 // the runs in progress on this mount
	ended atomic.Int64 // incremented to end all of those

	mu          sync.Mutex    // serializes changes of the following
	otherWrite  hlc.Timestamp // of their newest write
	otherClosed atomic.Int64  // otherWrite at their last close
}

// onOtherWrite records that such a writer has written to the file.
func (r *fileRuns) onOtherWrite(at hlc.Timestamp) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.otherWrite = max(r.otherWrite, at)
}

// onOtherClose records that such a writer has closed the file. That ends the runs that began before its last write.
// Local writes between the close and its report, which takes up to closeFlushDelay, belong to that writer's version.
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

// addToRun adds op to the write run, and returns it tagged if it begins the run. op must be unable to fail once
// submitted. The caller then passes it to submitted or to withdraw.
func (h *Handle) addToRun(op []byte) []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	op = h.tagForRunLocked(op)
	h.advanceRunLocked(runWrote, hlc.Latest)
	return op
}

// submitted completes addToRun for an operation that was submitted.
func (h *Handle) submitted(op []byte, call Call) {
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

// tagForRun is addToRun for an operation that may fail and so lose its tag. The run begins only
// when advanceRun is called. Concurrent operations are tagged too, since an extra version is better
// than a missing one.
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
	if h.run.state == runWrote { // a truncate-only run ends at RELEASE, possibly after another run has begun
		h.File.mutableState().runs.ended.Add(1)
	}
	h.resetRunLocked()
	return true
}
