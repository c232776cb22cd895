package fusefs

import (
	"context"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/contents"
)

// LostSize is the st_size of a file whose contents were lost with their last replica. Its st_blocks
// is 0.
const LostSize = contents.LostSize

// needsContents reports whether open(2) flags lead to more than replacing a file's contents. Such an
// open of a lost file fails, so that cp(1) gives up before it has truncated its target. O_WRONLY
// alone is allowed, because truncate(1) and dd(1) call ftruncate(2) afterwards.
func needsContents(flags uint32) bool {
	return flags&syscall.O_TRUNC == 0 && flags&(syscall.O_ACCMODE|syscall.O_APPEND) != syscall.O_WRONLY
}

// mayBeLost reports whether attributes are those of a lost file, or of a hole of the same size.
func mayBeLost(a *fuse.Attr) bool { return a.IsRegular() && a.Size == LostSize && a.Blocks == 0 }

// checkNotLost fails with contents.ErrLost if a regular file is lost at its node's timestamp.
func (sr *stateReader) checkNotLost(ctx context.Context, n *node) error {
	a, err := sr.fileAttr(ctx, n)
	if err == nil && a.Lost {
		return contents.ErrLost
	}
	return err
}
