package vfs

import (
	"context"

	"dfs/internal/leaf/ids"
)

// closeRun ends h's write run if the run has reached the state least, and has the close reported to
// other nodes and to the change feed. If the file's creation is still queued, its batch does that.
func (fs *FS) closeRun(h *Handle, least runState) {
	if !h.endRun(least) {
		return
	}
	if queued := h.fills.Swap(false) && fs.writeBack.Close(h.File.Ino); !queued {
		fs.outbox.ReportClose(h.File.Ino, h)
	}
}

// ReportClosed ends the version of a file that was changed through Submit, and tells watchers that
// the file was closed.
func (fs *FS) ReportClosed(ino ids.Ino) {
	fs.onOtherClose(ino)
	fs.outbox.ReportClose(ino, nil)
}

// FlushCloses sends the reports of ReportClosed now, so that they precede the caller's next
// operations.
func (fs *FS) FlushCloses(ctx context.Context) { fs.outbox.SendCloses(ctx) }
