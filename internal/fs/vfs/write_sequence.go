package vfs

import (
	"context"
	"sync"

	"dfs/internal/leaf/errs"
)

// A program takes an error for that of its present write. Suppose that a download gets ENOSPC, waits for
// space, and repeats that write. The error was really that of earlier writes, and the file would lack
// their bytes: it would have a hole, or with O_APPEND its end would follow its beginning. Or suppose that
// a journal cuts the failed record off with ftruncate(2). The size that it names lies behind the lost
// bytes, so the file would grow by zeros.
//
// So a handle that has lost a write does not go on behind that write (OX2). The handle refuses
//
//   - every append, because an append does not say where the program believes the file to end;
//   - a change that begins behind the lost write, within the latest consecutive writes or at their end;
//   - a change that begins behind the lost write, and beyond the end of the file.
//
// Any other change shows that the program has not lost its place, and ends the refusals. A program can
// also open the file again.

// A writeSequence follows the offsets of the writes through one handle, other than those of pages.
type writeSequence struct {
	mu sync.Mutex
	SavedSequence
}

// SavedSequence is the state of a writeSequence.
type SavedSequence struct {
	Begin, End int64 // of the latest consecutive writes that have entered the outbox
	IsLost     bool
	LostFrom   int64 // the lowest offset of a lost write
}

var errBehindLoss = errs.New(errs.IO, "earlier writes were lost; open the file again, and continue at its end")

func (s *writeSequence) get() SavedSequence {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.SavedSequence
}

// advance records that a write has entered the outbox.
func (s *writeSequence) advance(off, end int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if off != s.End {
		s.Begin = off
	}
	s.End = end
}

func (s *writeSequence) onLoss(off int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.IsLost || off < s.LostFrom {
		s.LostFrom = off
	}
	s.IsLost = true
}

// resume ends the refusals, unless the sequence has changed since get returned seen.
func (s *writeSequence) resume(seen SavedSequence) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.SavedSequence == seen {
		s.IsLost = false
	}
	return !s.IsLost
}

// checkPlace fails if a change through a handle that begins at an offset would go on behind a lost write.
// A truncation begins at its size.
func (fs *FS) checkPlace(ctx context.Context, h *Handle, off int64) error {
	s := h.sequence.get()
	if !s.IsLost {
		return nil
	}
	if off > s.LostFrom {
		if s.Begin < off && off <= s.End {
			return errBehindLoss
		}
		a, err := fs.Reads.FileAttr(ctx, h.File)
		if err != nil {
			return err
		}
		if off > a.Size {
			return errBehindLoss
		}
	}
	if !h.sequence.resume(s) {
		return errBehindLoss
	}
	return nil
}
