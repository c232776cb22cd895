package vfs

import (
	"context"

	"dfs/internal/leaf/errs"
)

// A program takes an error for that of its present write. Suppose that a download gets ENOSPC, waits for
// space, and repeats that write. The error was really that of earlier writes, and the file would lack
// their bytes: it would have a hole, or with O_APPEND its end would follow its beginning. Or suppose that
// a journal cuts the failed record off with ftruncate(2). The size that it names lies behind the lost
// bytes, so the file would grow by zeros.
//
// So a handle does not go on behind the gap that its lost writes have left (OX2). The handle refuses
//
//   - every append, because an append does not say where the program believes the file to end;
//   - a change that begins within the gap, or at its end;
//   - a change that begins behind the gap, and beyond the end of the file.
//
// The gap ends when the program has written it again from its start, or has truncated it away. Other
// changes, such as that of a header, leave the gap as it is. A program can also open the file again.
// A hidden program must, if the file already ends where the gap begins: package fusefs cannot tell that
// truncation from the kernel's own, and does not pass it on.
//
// Only a change that has succeeded counts, because the disk may still be full. So a write that fills the
// gap is not buffered.

var errBehindGap = errs.New(errs.IO, "earlier writes were lost; open the file again, and continue at its end")

// AddGap records that the offsets [from, to) have not been written, and that the program cannot know where
// its writes have ended.
func (h *Handle) AddGap(from, to int64) { h.gap.Add(from, to) }

// continuesGap reports whether a change that begins at an offset lies within the handle's gap or at its
// end, or is an append while there is a gap.
func (h *Handle) continuesGap(off int64, appends bool) bool {
	from, to := h.gap.Range()
	return from < to && (appends || from < off && off <= to)
}

// fillsGap reports whether a write has the first byte of its handle's gap.
func (w *Write) fillsGap() bool {
	from, to := w.Handle.gap.Range()
	return from < to && !w.Append && !w.PageOut && w.Off <= from && from < w.end()
}

// checkGap fails if a change that begins at an offset would go on behind the handle's gap. A change of
// the size begins at the new size.
func (fs *FS) checkGap(ctx context.Context, h *Handle, off int64) error {
	if h.continuesGap(off, false) {
		return errBehindGap
	}
	if from, to := h.gap.Range(); from == to || off <= to {
		return nil
	}
	a, err := fs.Reads.FileAttr(ctx, h.File)
	if err == nil && off > a.Size {
		return errBehindGap
	}
	return err
}
