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
	appends := w.Append
	page := w.Page
	assumed := w.Off
	return func(res state.Result) {
		results := &h.File.mutableState().results
		if run != 0 {
			h.onRunBegun(run, res.Timestamp)
		}
		if res.Kind != errs.OK {
			if buffered && !appends && !page {
				h.sequence.onLoss(assumed)
			}
			if buffered {
				h.noteLoss(job, res.Kind)
				fs.kernel.MarkStale(h.File.Ino) // its pages have the data that the file lacks
			} else {
				h.fail(res.Kind)
			}
			results.addFailure(res.Kind)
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

// A writeSequence follows the offsets of the writes through one handle, other than appends and pages.
//
// A program takes an error for that of its present write. Suppose that a download gets ENOSPC, waits for
// space, and repeats that write. The error was really that of earlier writes, and the file would have a
// hole where those were. So once a buffered write is lost, the handle refuses a write that begins behind
// the lost one, within its latest consecutive writes or at their end. The program must seek, or open the
// file again.
type writeSequence struct {
	mu         sync.Mutex
	begin, end int64 // of the latest consecutive writes that have entered the outbox
	isLost     bool
	lostFrom   int64 // the lowest offset of a lost write
}

var errAfterHole = errs.New(errs.IO, "the writes before this offset were lost; continue at the end of the file")

// refused returns the offsets (after, upTo] that check refuses.
func (s *writeSequence) refused() (after, upTo int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.refusedLocked()
}

func (s *writeSequence) refusedLocked() (after, upTo int64) {
	if !s.isLost {
		return 0, 0
	}
	return max(s.begin, s.lostFrom), s.end
}

// check fails if a write at an offset would continue lost writes.
func (s *writeSequence) check(off int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if after, upTo := s.refusedLocked(); after < off && off <= upTo {
		return errAfterHole
	}
	s.isLost = false
	return nil
}

// advance records that a write has entered the outbox.
func (s *writeSequence) advance(off, end int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if off != s.end {
		s.begin = off
	}
	s.end = end
}

func (s *writeSequence) onLoss(off int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isLost || off < s.lostFrom {
		s.lostFrom = off
	}
	s.isLost = true
}

// writeResults sums up the results of the writes to one file (U7). A write counts once it has left the
// outbox; see outbox.File.Idle.
type writeResults struct {
	growths atomic.Uint64 // writes that have made the file longer

	mu sync.Mutex
	writeErrors
}

// writeErrors records a file's failed writes.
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

// everFailed reports whether any write to the file has failed.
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
