package fusefs

import (
	"context"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
)

// seekBlock is the granularity of SEEK_DATA and SEEK_HOLE. Extents are byte-granular, but
// applications expect holes to be block-aligned.
const seekBlock = 4096

func blockOf(off int64) int64 { return off &^ (seekBlock - 1) }

// seekData returns the first offset at or after off in a block with data. ok is false if there is
// none.
func seekData(r index.Reader, ino ids.Ino, off int64) (at int64, ok bool) {
	if a, _ := contents.Stat(r, ino); off >= a.Size {
		return 0, false
	}
	at, ok = contents.SeekData(r, ino, blockOf(off))
	return max(off, blockOf(at)), ok
}

// seekHole returns the first offset at or after off in a block without data, or the file size. ok
// is false if off is at or past the end of the file.
func seekHole(r index.Reader, ino ids.Ino, off int64) (at int64, ok bool) {
	a, _ := contents.Stat(r, ino)
	for at = off; off <= at && at < a.Size; { // off <= at detects overflow in the last block
		data, more := contents.SeekData(r, ino, blockOf(at))
		if !more || blockOf(data) > blockOf(at) {
			return at, true
		}
		hole, inside := contents.SeekHole(r, ino, max(data, at))
		if !inside {
			break
		}
		at = max(blockOf(hole+seekBlock-1), blockOf(at)+seekBlock)
	}
	return a.Size, off < a.Size
}

// Lseek is lseek(2) with SEEK_DATA or SEEK_HOLE.
func (f *filesystem) Lseek(cancel <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	h := f.handles.get(in.Fh)
	if h == nil || h.dir != nil {
		return fuse.EBADF
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	r, err := f.reads.contents(ctx, h.n)
	if err != nil {
		return f.toStatus("lseek", err)
	}
	seek := seekData
	switch in.Whence {
	case unix.SEEK_DATA:
	case unix.SEEK_HOLE:
		seek = seekHole
	default:
		return fuse.EINVAL
	}
	if in.Offset > contents.MaxSize {
		return fuse.Status(syscall.ENXIO)
	}
	from := int64(in.Offset)
	at, err := vfs.Fetch(ctx, f.store, f.store.DataShard(h.n.ino), func(context.Context) (int64, error) {
		if a, _ := contents.Stat(r, h.n.ino); a.Lost {
			return 0, contents.ErrLost
		}
		if at, ok := seek(r, h.n.ino, from); ok {
			return at, nil
		}
		return -1, nil
	})
	if err := f.history.CheckRetained(ctx, h.n.past(), err); err != nil {
		return f.toStatus("lseek", err)
	}
	if at < 0 {
		return fuse.Status(syscall.ENXIO) // a normal result, not a failure
	}
	out.Offset = uint64(at)
	return fuse.OK
}
