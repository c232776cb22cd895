package fusefs

import (
	"context"
	"encoding/binary"
	"errors"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Write serves write(2) and the writeback of mapped pages.
func (f *filesystem) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	h := f.handles.get(in.Fh)
	if h == nil || h.dir != nil || !isWritable(h.flags) {
		return 0, fuse.EBADF
	}
	if len(data) < int(in.Size) {
		return 0, fuse.EINVAL // truncated request
	}
	data = data[:in.Size]
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	if end := int64(in.Offset) + int64(in.Size); in.WriteFlags&fuse.WRITE_CACHE == 0 && !h.direct && !f.store.Local() {
		locked := &h.n.mutableFile().remote.locked
		defer locked.remove(locked.add(end-1, end, true)) // the kernel unlocks all pages but the last
	}
	var err error
	if isAppend(in) {
		defer func() {
			if !errors.Is(err, errPostponed) {
				h.n.mutableFile().eof.queue.remove(int64(in.Offset)) // on success and on failure
			}
		}()
	}
	if err = f.write(ctx, h, in, data); errors.Is(err, errPostponed) {
		return 0, statusPostponed
	} else if err != nil {
		f.twins.drop(h.n.ino, int64(in.Offset))
		return 0, f.toStatus("write", err)
	}
	return uint32(len(data)), fuse.OK
}

func (f *filesystem) write(ctx context.Context, h *handle, in *fuse.WriteIn, data []byte) error {
	n := h.n
	cached, atEnd := in.WriteFlags&fuse.WRITE_CACHE != 0, isAppend(in)
	if !cached { // failing a writeback for another write's error would lose the page
		if k := h.takeError(); k != errs.OK {
			return errs.New(k, "an earlier write failed")
		}
	} else {
		if h.appendOnly {
			f.pages.markStale(n.ino)
			return errs.New(errs.NotPermitted, "the file is append-only")
		}
		data = data[:n.file().eof.clampWriteback(int64(in.Offset), len(data))]
		if len(data) == 0 {
			return nil
		}
	}
	// A mapped page was changed before the file became immutable, but it still needs space.
	if err := f.mayChange(ctx, h); err != nil && (!cached || vfs.KindOf(err) == errs.OverQuota) {
		return err
	}
	if h.lost.Load() { // the shard would refuse the write only after it has returned
		if err := f.reads.checkNotLost(ctx, n); err != nil {
			return err
		}
		h.lost.Store(false)
	}
	if in.WriteFlags&fuse.WRITE_KILL_SUIDGID != 0 {
		if err := f.killPrivileges(ctx, n, &in.Caller); err != nil {
			return err
		}
	}
	if err := n.mutableFile().writes.awaitCapacity(ctx, f.cfg.MaxPending); err != nil {
		return err
	}
	overwritten := int64(len(data)) // upper bound
	if atEnd {
		overwritten = 0
	} else if !cached {
		if err := f.mayOverwrite(ctx, h); err != nil {
			return err
		}
	}
	w := fileWrite{h, ids.Quota(n.quota.Load()), int64(in.Offset), atEnd, data}
	synced := in.Flags&(syscall.O_SYNC|syscall.O_DSYNC) != 0
	submit := func() error {
		return f.quotas.checkQuota(ctx, n, int64(len(data)), w.off, overwritten, func() error {
			return f.submitWrite(ctx, w, !f.cfg.Strict && !synced)
		})
	}
	var err error
	if !cached {
		f.twins.applyWrite(w, in.Flags)
	}
	switch {
	case atEnd:
		err = f.append(ctx, w, submit)
	case cached && f.merger.mayBeShared(n):
		err = f.merger.submitPages(ctx, w, submit)
	default:
		err = submit()
	}
	if err != nil || !f.cfg.Strict && !synced {
		return err
	}
	if err := n.file().writes.drain(ctx); err != nil {
		return err
	}
	if k := h.takeError(); k != errs.OK {
		return errs.New(k, "write")
	}
	if synced {
		return f.ops.sync(ctx, f.store.DataShard(n.ino))
	}
	return nil
}

// submitWrite submits a write or, if coalesce is set, may hand it to the coalescer.
func (f *filesystem) submitWrite(ctx context.Context, w fileWrite, coalesce bool) error {
	if coalesce {
		if taken, err := f.coalescer.add(ctx, w); taken || err != nil {
			return err
		}
	}
	op := w.op()
	call, err := f.ops.submit(ctx, f.store.DataShard(w.h.n.ino), op, w.data)
	if err != nil {
		w.h.withdraw(op)
		return err
	}
	f.pages.trackWrite(w, call)
	return nil
}

// tryWrite is the fast path of Write, run inline by the reader for a small write that need not
// block. It reports whether it served the request.
func (f *filesystem) tryWrite(request []byte) bool {
	const fixed = inHeaderSize + writeInSize
	if f.cfg.Strict || len(request) < fixed || len(request) > fixed+maxCoalescedWrite {
		return false
	}
	// The layout of fuse_write_in.
	ne, in := binary.NativeEndian, request[inHeaderSize:]
	fh, off, size := ne.Uint64(in), ne.Uint64(in[8:]), ne.Uint32(in[16:])
	how, flags := ne.Uint32(in[20:]), ne.Uint32(in[32:])
	h := f.handles.get(fh)
	if h == nil || h.dir != nil || !isWritable(h.flags) || len(request) != fixed+int(size) || size == 0 ||
		flags&(syscall.O_SYNC|syscall.O_DSYNC) != 0 {
		return false
	}
	n := h.n
	if how&fuse.WRITE_KILL_SUIDGID != 0 && !f.unprivileged(n) || h.ruleChanges.Load() != f.ruleChanges.Load() ||
		h.hasError() || h.lost.Load() || int(n.file().writes.count.Load()) >= f.cfg.MaxPending {
		return false
	}
	atEnd := flags&syscall.O_APPEND != 0 && how&fuse.WRITE_CACHE == 0
	if !atEnd && (h.flags&syscall.O_APPEND != 0 || n.file().eof.appending.Load() > 0) {
		return false // see mayOverwrite and eofState
	}
	quota := ids.Quota(n.quota.Load())
	w := fileWrite{h, quota, int64(off), atEnd, request[fixed:]}
	if how&fuse.WRITE_CACHE == 0 {
		f.twins.applyWrite(w, flags)
	} else if f.merger.mayBeShared(n) {
		return false
	}
	submit := func() bool {
		if quota != 0 && !f.quotas.take(quota, int64(size)) {
			return false
		}
		defer f.quotas.submitted(quota, int64(size))
		return f.coalescer.tryAdd(w) || f.trySubmitWrite(w)
	}
	if !atEnd {
		return submit()
	}
	f.readBarrier()
	e := &n.mutableFile().eof
	done := e.queue.atMostOne() && (h.direct && e.submitUnlessMapped(submit) || !h.direct && submit())
	if done {
		e.queue.remove(w.off)
	}
	return done
}

// trySubmitWrite submits a write without blocking, and reports whether it could.
func (f *filesystem) trySubmitWrite(w fileWrite) bool {
	if !f.coalescer.tryFlush() {
		return false
	}
	op := w.op()
	call, ok := f.store.TrySubmit(f.store.DataShard(w.h.n.ino), op, w.data)
	if !ok {
		w.h.withdraw(op)
		return false
	}
	f.pages.trackWrite(w, call)
	return true
}

// fileWrite describes one write to a file.
type fileWrite struct {
	h     *handle
	quota ids.Quota
	off   int64
	atEnd bool // an append; off is only the kernel's view of the end of file
	data  []byte
}

// end returns the offset after the write's last byte.
func (w *fileWrite) end() int64 { return w.off + int64(len(w.data)) }

// op encodes the write and adds it to its handle's write run.
func (w *fileWrite) op() []byte {
	op := contents.Write{Ino: w.h.n.ino, Off: w.off, Quota: w.quota}.Encode()
	if w.atEnd {
		op = contents.Append{Ino: w.h.n.ino, Quota: w.quota}.Encode()
	}
	return w.h.addToRun(op)
}

// Fallocate is fallocate(2). It supports allocating, punching holes and zeroing ranges.
func (f *filesystem) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	h := f.handles.get(in.Fh)
	if h == nil || h.dir != nil || !isWritable(h.flags) {
		return fuse.EBADF
	}
	if in.Offset > contents.MaxSize || in.Length > contents.MaxSize {
		return f.toStatus("fallocate", errs.TooLarge)
	}
	ino, off, length := h.n.ino, int64(in.Offset), int64(in.Length)
	keep := in.Mode&unix.FALLOC_FL_KEEP_SIZE != 0
	var op func() contents.Op
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	deletes := in.Mode&unix.FALLOC_FL_PUNCH_HOLE != 0
	if err := f.mayChange(ctx, h); err != nil && !(deletes && vfs.KindOf(err) == errs.OverQuota) {
		return f.toStatus("fallocate", err)
	}
	if in.Mode&^unix.FALLOC_FL_KEEP_SIZE != 0 {
		if err := f.mayOverwrite(ctx, h); err != nil {
			return f.toStatus("fallocate", err)
		}
	}
	switch in.Mode &^ unix.FALLOC_FL_KEEP_SIZE {
	case 0:
		if err := f.checkSpace(ctx, h.n, off, length); err != nil {
			return f.toStatus("fallocate", err)
		}
		op = func() contents.Op { return contents.Allocate{Ino: ino, Off: off, Len: length, KeepSize: keep} }
	case unix.FALLOC_FL_PUNCH_HOLE:
		op = func() contents.Op { return contents.PunchHole{Ino: ino, Off: off, Len: length} }
	case unix.FALLOC_FL_ZERO_RANGE:
		op = func() contents.Op { return contents.ZeroRange{Ino: ino, Off: off, Len: length, KeepSize: keep} }
	default:
		return f.toStatus("fallocate", errs.NotSupported)
	}
	if err := f.killUnlessRoot(ctx, h.n, &in.Caller); err != nil {
		return f.toStatus("fallocate", err)
	}
	for { // a fragmented range takes several operations
		res, err := f.ops.do(ctx, f.store.DataShard(ino), h.tagForRun(op().Encode()))
		if err != nil {
			return f.toStatus("fallocate", err)
		}
		h.advanceRun(runWrote)
		done, err := contents.DecodeLength(res.Body)
		off, length = off+done, length-done
		if err != nil || length <= 0 {
			return f.toStatus("fallocate", err)
		}
	}
}

// checkSpace fails if a range would exceed the free space or the quota. It reserves nothing, but
// keeps fallocate(2) from promising the impossible.
func (f *filesystem) checkSpace(ctx context.Context, n *node, off, length int64) error {
	a, err := f.reads.fileAttr(ctx, n)
	if err != nil {
		return err
	}
	if length > a.Bytes && uint64(length-a.Bytes) > f.store.Space().FileFreeBytes {
		return errs.NoSpace
	}
	return f.quotas.checkQuota(ctx, n, length, off, length, func() error { return nil })
}
