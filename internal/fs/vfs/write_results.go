package vfs

import (
	"sync"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
)

// onDelivery returns the outbox.Write.Delivered for a write through a handle. run is the number of the
// write run that the write begins, or 0.
func (fs *FS) onDelivery(w *outbox.Write, h *Handle, run uint64) func(state.Result) {
	job := w.Job
	buffered := w.Buffered
	page := w.Page
	appends := w.Append
	assumed := w.Off
	return func(res state.Result) {
		results := &h.File.mutableState().results
		if run != 0 {
			h.onRunBegun(run, res.Timestamp)
		}
		if res.Kind != errs.OK {
			if buffered { // any other write returns its own error; see Write.await
				if page {
					h.fail(res.Kind)
					h.notePageLoss(job, res.Kind)
				} else {
					h.noteLoss(job, res.Kind)
				}
				fs.kernel.MarkStale(h.File.Ino) // its pages have the data that the file lacks
				results.addFailure(res.Kind)
			}
			return
		}
		if contents.Grew(res.Body) {
			results.growths.Add(1)
		}
		// The kernel has cached the bytes of an append at the offset that it assumed, so its pages are
		// stale if another node had extended the file.
		if appends {
			if at, err := contents.DecodeOffset(res.Body); err != nil || at != assumed {
				fs.kernel.MarkStale(h.File.Ino)
			}
		}
	}
}

// writeResults sums up the results of the writes to one file (U7). A write counts once it has left the
// outbox; see outbox.File.Idle.
type writeResults struct {
	growths atomic.Uint64 // writes that have made the file longer

	mu sync.Mutex
	writeErrors
}

// writeErrors records the writes to a file that have failed after they had returned.
type writeErrors struct {
	failures  uint64    // number of failed writes
	lastError errs.Kind // error of the latest failure
	reported  uint64    // number of failures that fsync has reported
}

func (r *writeResults) addFailure(k errs.Kind) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failures++
	r.lastError = k
}

// opened initializes a new handle, so that its first fsync returns only errors that no fsync has
// reported. A program may write, close, reopen and then sync a file, and must still learn of a
// failed write.
func (r *writeResults) opened(h *Handle) {
	r.mu.Lock()
	defer r.mu.Unlock()
	h.errorsSeen = r.reported
}

// everFailed reports whether any write to the file has failed after it had returned.
func (r *writeResults) everFailed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failures > 0
}

// takeSyncError returns the file's latest write error, from any handle, unless an fsync through h
// has already seen it.
func (r *writeResults) takeSyncError(h *Handle) errs.Kind {
	r.mu.Lock()
	defer r.mu.Unlock()
	if h.errorsSeen == r.failures {
		return errs.OK
	}
	h.errorsSeen = r.failures
	r.reported = r.failures
	return r.lastError
}
