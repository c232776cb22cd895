package fusefs

import (
	"cmp"
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// inPlaceResult is a fuse.ReadResult for bytes that Read has already put in the reply buffer.
type inPlaceResult int

func (n inPlaceResult) Bytes(buf []byte) ([]byte, fuse.Status) { return buf[:n], fuse.OK }
func (n inPlaceResult) Size() int                              { return int(n) }
func (n inPlaceResult) Done()                                  {}
func (n inPlaceResult) Readv(dst [][]byte) (int, fuse.Status)  { return int(n), fuse.OK }

// Read serves a page cache miss or a direct read.
func (f *filesystem) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	h := f.handles.get(in.Fh)
	if h == nil || h.dir != nil {
		return nil, fuse.EBADF
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	cached := in.ReadFlags&fuse.READ_LOCKOWNER == 0 && h.n.live() // only direct reads carry a lock owner
	if !cached && h.n.live() {
		ctx.SetInterruptible(true)
	}
	if !cached || f.store.Local() {
		return f.serveRead(ctx, h, in, buf, cached)
	}
	for locked := &h.n.mutableFile().remote.locked; ; { // the bytes must be newer than any lock granted meanwhile
		pages := locked.add(int64(in.Offset), int64(in.Offset)+int64(in.Size), false)
		result, status := f.serveRead(ctx, h, in, buf, cached)
		if !locked.remove(pages) || !status.Ok() {
			return result, status
		}
	}
}

func (f *filesystem) serveRead(
	ctx *vfs.Caller, h *handle, in *fuse.ReadIn, buf []byte, cached bool,
) (fuse.ReadResult, fuse.Status) {
	if !h.accessed.Load() && h.n.live() && !f.atimes.disabled {
		f.recordDirectRead(ctx, h)
	} else {
		h.accessed.Store(true)
	}
	if cached {
		h.n.mutableFile().eof.onPageRead(h)
	}
	f.history.Pins.Reading(h.n.past())
	n, err := f.read(ctx, h, int64(in.Offset), buf)
	err = f.history.CheckRetained(ctx, h.n.past(), err)
	if err == nil && n == 0 && h.n.live() {
		err = f.checkExists(ctx, h.n)
	}
	if err == nil {
		err = f.reads.Check(ctx, func() error { return f.reads.checkPurged(h.n) })
	}
	if err != nil {
		return nil, f.toStatus("read", err)
	}
	if cached {
		f.twins.set(h.n.ino, int64(in.Offset), buf[:n])
	}
	if n < len(buf) {
		h.n.kernel.lowerSize(int64(in.Offset) + int64(n)) // a short read sets the kernel's file size
	}
	return inPlaceResult(n), fuse.OK
}

// checkExists fails with errs.Stale if an open file was deleted while this mount was absent. Its shard
// then shows an empty file.
func (f *filesystem) checkExists(ctx context.Context, n *node) error {
	r, err := f.reads.Latest(ctx, ids.Namespace)
	if err == nil {
		_, err = f.reads.Stat(ctx, r, n.ino)
	}
	return staleIfMissing(n, err)
}

// read reads a file at its node's timestamp. A live file's data may be overwritten and
// garbage-collected between the index lookup and the read, in which case read retries.
func (f *filesystem) read(ctx context.Context, h *handle, off int64, buf []byte) (length int, err error) {
	for range 3 {
		length, err = f.readOnce(ctx, h, off, buf)
		if !h.n.live() || vfs.KindOf(err) != errs.Stale {
			break
		}
	}
	return length, err
}

func (f *filesystem) readOnce(ctx context.Context, h *handle, off int64, buf []byte) (int, error) {
	n := h.n
	r, err := f.reads.contents(ctx, n)
	if err != nil {
		return 0, err
	}
	length, err := f.reads.ReadFile(ctx, r, n.ino, off, buf)
	if n.live() && !h.direct { // direct reads do not depend on the kernel's file size
		if sub := f.store.DataShard(n.ino); length < len(buf) && !vfs.IsRemote(f.store, sub) {
			// A state is readable before onApply has reported its last operations. This waits for that.
			_, _ = f.reads.Latest(ctx, sub)
		}
		if old := f.pages.preTruncateState(n); old != nil {
			r = old
			length, err = f.reads.ReadFile(ctx, r, n.ino, off, buf)
		}
	}
	at := index.TimestampOf(r)
	thinned := f.reads.Check(ctx, func() error { return f.reads.CheckThinned(n.ino, at, namespace.Intact) })
	if vfs.KindOf(thinned) == errs.Stale && n.live() && f.reads.IsCurrent(ctx, f.store.DataShard(n.ino), at) {
		thinned = nil // the newest state of an idle group can be older than the file's horizon
	}
	return length, cmp.Or(thinned, err)
}

// recordDirectRead updates the atime for a READ that no GETATTR preceded, as with mappings and
// O_DIRECT.
func (f *filesystem) recordDirectRead(ctx context.Context, h *handle) {
	var attr fuse.Attr
	r, err := f.reads.namespace(ctx, h.n)
	if err != nil {
		return
	}
	if inode, err := f.reads.Stat(ctx, r, h.n.ino); err == nil && f.attrOf(ctx, h.n, &inode, &attr) == nil {
		f.atimes.recordFileRead(h, &inode, &attr)
	}
}
