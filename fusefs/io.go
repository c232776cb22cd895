package fusefs

import (
	"cmp"
	"errors"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
)

// inPlaceResult is a fuse.ReadResult for bytes that Read has already put in the reply buffer.
type inPlaceResult int

func (n inPlaceResult) Bytes(buf []byte) ([]byte, fuse.Status) { return buf[:n], fuse.OK }
func (n inPlaceResult) Size() int                              { return int(n) }
func (n inPlaceResult) Done()                                  {}
func (n inPlaceResult) Readv(dst [][]byte) (int, fuse.Status)  { return int(n), fuse.OK }

// Read serves a page cache miss or a direct read.
func (f *filesystem) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (_ fuse.ReadResult, code fuse.Status) {
	h := f.handles.file(in.Fh)
	if h == nil {
		return nil, f.handles.refuse(in.Fh)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	length, err := f.read(ctx, h, in, buf)
	if err != nil {
		return nil, f.toStatus("read", err)
	}
	return inPlaceResult(length), fuse.OK
}

func (f *filesystem) read(ctx *state.Caller, h *handle, in *fuse.ReadIn, buf []byte) (int, error) {
	if h.isLiveFile() {
		direct := in.ReadFlags&fuse.READ_LOCKOWNER != 0 // only direct reads carry a lock owner
		ctx.SetInterruptible(direct)
		return f.cache.Read(ctx, &h.cached, int64(in.Offset), buf, !direct)
	}
	f.history.Pins.Reading(h.n.Node)
	length, err := f.fs.Read(ctx, h.file, int64(in.Offset), buf, nil)
	return length, f.history.CheckContentsRetained(ctx, h.n.Node, err)
}

// OnPieceReceived implements conn.Handler.
func (f *filesystem) OnPieceReceived(fh, offset uint64) {
	if h := f.handles.writable(fh); h != nil { // otherwise Write will reject it
		h.pieces.expect(int64(offset))
	}
}

// Write serves write(2) and the page-out of mapped pages.
func (f *filesystem) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (_ uint32, code fuse.Status) {
	h := f.handles.writable(in.Fh)
	if h == nil {
		return 0, f.handles.refuse(in.Fh)
	}
	if len(data) < int(in.Size) {
		return 0, fuse.EINVAL // truncated request
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	appends, err := f.isAppend(ctx, h, in)
	p := piece{From: int64(in.Offset), To: int64(in.Offset) + int64(in.Size), Appends: appends}
	size := &h.n.cached.Size
	if _, likely := size.Get(); conn.MayBePiece(in) && (appends || p.From > likely) {
		err = cmp.Or(f.admitPiece(ctx, h, p), err)
	}
	w := vfs.Write{
		Off: p.From, Data: data[:in.Size], Append: appends,
		PageOut:        in.WriteFlags&fuse.WRITE_CACHE != 0,
		Sync:           in.Flags&(syscall.O_SYNC|syscall.O_DSYNC) != 0,
		KillPrivileges: in.WriteFlags&fuse.WRITE_KILL_SUIDGID != 0,
	}
	if err == nil {
		err = f.cache.Write(ctx, &h.cached, w, in.Flags&syscall.O_DIRECT != 0)
	}
	switch {
	case errors.Is(err, state.ErrPostponed): // the piece keeps its place
	case conn.MayBePiece(in):
		h.pieces.finish(p, size, state.KindOf(index.Outcome(ctx, err)))
		if err != nil {
			f.cache.NarrowSize(ctx, &h.n.cached)
		}
	case err == nil && !w.PageOut:
		size.Reached(p.To)
	}
	if err != nil {
		return 0, f.toStatus("write", err)
	}
	return in.Size, fuse.OK
}

// Fallocate is fallocate(2).
func (f *filesystem) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) (code fuse.Status) {
	h := f.handles.writable(in.Fh)
	if h == nil {
		return f.handles.refuse(in.Fh)
	}
	if in.Offset > contents.MaxSize || in.Length > contents.MaxSize {
		return status(errs.TooLarge)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	erases := in.Mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) != 0
	if _, err := f.mutableFile(ctx, uint64(h.n.id), erases); err != nil {
		return f.toStatus("fallocate", err)
	}
	err := f.fs.Fallocate(ctx, h.file, in.Mode, int64(in.Offset), int64(in.Length))
	if err == nil {
		err = f.syncIfAsked(ctx, h)
	}
	if err == nil && in.Mode&unix.FALLOC_FL_KEEP_SIZE == 0 {
		h.n.cached.Size.Reached(int64(in.Offset + in.Length))
	}
	return f.toStatus("fallocate", err)
}

// syncIfAsked makes a change durable if its handle has O_SYNC or O_DSYNC. The kernel sends no FSYNC after
// fallocate(2) and copy_file_range(2).
func (f *filesystem) syncIfAsked(ctx *state.Caller, h *handle) error {
	if h.file.Flags&(unix.O_SYNC|unix.O_DSYNC) == 0 {
		return nil
	}
	return f.fs.Sync(ctx, f.store.DataShard(h.n.Ino))
}

// CopyFileRange is copy_file_range(2). Where the copy cannot share the stored data, EXDEV makes the kernel
// copy the bytes through its cache.
func (f *filesystem) CopyFileRange(cancel <-chan struct{}, in *fuse.CopyFileRangeIn) (_ uint32, code fuse.Status) {
	src := f.handles.file(in.FhIn)
	dst := f.handles.writable(in.FhOut)
	if src == nil || dst == nil || in.Flags != 0 {
		return 0, f.handles.refuse(min(in.FhIn, in.FhOut))
	}
	if in.OffIn > contents.MaxSize || in.OffOut > contents.MaxSize {
		return 0, status(errs.TooLarge)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	if err := f.fs.BeginChange(ctx, dst.n.Ino); err != nil {
		return 0, f.toStatus("copy_file_range", err)
	}
	f.history.Pins.Reading(src.n.Node)
	const maxLen = 1<<32 - 4096 // the reply has 32 bits
	copied, err := f.fs.Clone(ctx, src.n.file(), int64(in.OffIn), dst.file, int64(in.OffOut),
		int64(min(in.Len, maxLen)))
	if state.KindOf(err) == errs.Stale && !src.n.live() { // a pin may still let this node read it
		err = errs.CrossDevice
	}
	if err == nil {
		err = f.syncIfAsked(ctx, dst)
	}
	if err == nil && copied > 0 {
		dst.n.cached.Size.Reached(int64(in.OffOut) + copied)
	}
	return uint32(copied), f.toStatus("copy_file_range", err)
}

// Lseek is lseek(2) with SEEK_DATA or SEEK_HOLE.
func (f *filesystem) Lseek(cancel <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) (code fuse.Status) {
	h := f.handles.file(in.Fh)
	switch {
	case h == nil:
		return f.handles.refuse(in.Fh)
	case in.Whence != unix.SEEK_DATA && in.Whence != unix.SEEK_HOLE:
		return fuse.EINVAL
	case in.Offset > contents.MaxSize:
		return fuse.Status(syscall.ENXIO)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	at, err := f.cache.Seek(ctx, &h.n.cached, int64(in.Offset), in.Whence == unix.SEEK_HOLE)
	if err := f.history.CheckContentsRetained(ctx, h.n.Node, err); err != nil {
		return f.toStatus("lseek", err)
	}
	if at < 0 {
		return fuse.Status(syscall.ENXIO) // a normal result, not a failure
	}
	out.Offset = uint64(at)
	return fuse.OK
}
