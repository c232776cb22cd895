package fusefs

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/objects"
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
	defer ctx.end()
	if !h.accessed.Load() && h.n.live() {
		f.atimes.recordDirectRead(ctx, h)
	}
	cached := in.ReadFlags&fuse.READ_LOCKOWNER == 0 && h.n.live() // only direct reads carry a lock owner
	if cached {
		h.n.mutableFile().eof.onPageRead(h)
	}
	f.pins.reading(h.n)
	n, err := f.read(ctx, h, int64(in.Offset), buf)
	if err = f.checkRetained(h.n, err); err != nil {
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

// read reads a file at its node's timestamp. A live file's data may be overwritten and
// garbage-collected between the index lookup and the read, in which case read retries.
func (f *filesystem) read(ctx context.Context, h *handle, off int64, buf []byte) (length int, err error) {
	for range 3 {
		length, err = f.readOnce(ctx, h, off, buf)
		if !h.n.live() || kindOf(err) != errs.Stale {
			break
		}
	}
	return length, err
}

func (f *filesystem) readOnce(ctx context.Context, h *handle, off int64, buf []byte) (int, error) {
	var scratch [16]objects.Piece
	pieces, length, err := f.mapRange(ctx, h, off, len(buf), scratch[:0])
	if err != nil {
		return 0, err
	}
	return int(length), f.readPieces(ctx, h.n, pieces, off, buf)
}

// readPieces reads pieces of a file into buf, which starts at file offset off.
func (f *filesystem) readPieces(ctx context.Context, n *node, pieces []objects.Piece, off int64, buf []byte) error {
	for _, p := range pieces {
		part := buf[p.FileOff-off:][:p.Len]
		if p.Hole {
			clear(part)
			continue
		}
		err := waitKillable(ctx, func(ctx context.Context) error { return f.store.ReadData(ctx, p.LSN, int(p.Off), part) })
		if err != nil {
			return errs.Wrap(kindOf(err), err, "read inode %d at %d", n.ino, p.FileOff)
		}
	}
	return nil
}

// mapRange returns the pieces that make up a range of a file, appended to scratch, and their total
// length.
func (f *filesystem) mapRange(ctx context.Context, h *handle, off int64, size int, scratch []objects.Piece) (pieces []objects.Piece, length int64, err error) {
	n := h.n
	locate := func(r index.Reader) {
		pieces = scratch
		length = objects.Map(r, n.ino, off, int64(size), func(p objects.Piece) bool {
			pieces = append(pieces, p)
			return true
		})
	}
	r, err := f.contents(ctx, n)
	if err != nil {
		return nil, 0, err
	}
	locate(r)
	if n.live() && !h.direct { // direct reads do not depend on the kernel's file size
		if old := f.pages.preTruncateState(n); old != nil {
			r = old
			locate(r)
		}
	}
	return pieces, length, f.checkThinned(n.ino, index.MomentOf(r), namespace.Intact)
}

// fileAttr returns the data shard's part of a regular file's attributes.
func (f *filesystem) fileAttr(ctx context.Context, n *node) (objects.Attr, error) {
	r, err := f.contents(ctx, n)
	if err != nil {
		return objects.Attr{}, err
	}
	a, _ := objects.Stat(r, n.ino)
	return a, nil
}

// lastOpenAttr holds a file's attributes as of its last open.
type lastOpenAttr struct {
	mu    sync.Mutex
	valid bool
	attr  objects.Attr
}

// update stores a and reports whether it equals the previous value, ignoring the atime.
func (s *lastOpenAttr) update(a objects.Attr) bool {
	a.Atime, a.First = 0, false
	s.mu.Lock()
	defer s.mu.Unlock()
	same := s.valid && s.attr == a
	s.valid, s.attr = true, a
	return same
}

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
	defer ctx.end()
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
		if data = data[:n.file().eof.clampWriteback(int64(in.Offset), len(data))]; len(data) == 0 {
			return nil
		}
	}
	// A mapped page was changed before the file became immutable, but it still needs space.
	if err := f.mayChange(ctx, h); err != nil && (!cached || kindOf(err) == errs.OverQuota) {
		return err
	}
	if in.WriteFlags&fuse.WRITE_KILL_SUIDGID != 0 {
		f.killPrivileges(ctx, n, &in.Caller)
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
		return f.checkQuota(ctx, n, int64(len(data)), w.off, overwritten, func() error {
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
	case cached && f.mayBeShared(n):
		err = f.submitPages(ctx, w, submit)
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
		return f.sync(ctx)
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
	call, err := f.submit(ctx, f.store.DataShard(w.h.n.ino), op, w.data)
	if err != nil {
		w.h.withdraw(op)
		return err
	}
	f.trackWrite(w, call)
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
	fh, off, size, how, flags := ne.Uint64(in), ne.Uint64(in[8:]), ne.Uint32(in[16:]), ne.Uint32(in[20:]), ne.Uint32(in[32:])
	h := f.handles.get(fh)
	if h == nil || h.dir != nil || !isWritable(h.flags) || len(request) != fixed+int(size) || size == 0 || flags&(syscall.O_SYNC|syscall.O_DSYNC) != 0 {
		return false
	}
	n := h.n
	if how&fuse.WRITE_KILL_SUIDGID != 0 && !f.unprivileged(n) || h.ruleChanges.Load() != f.ruleChanges.Load() || h.hasError() ||
		int(n.file().writes.count.Load()) >= f.cfg.MaxPending {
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
	} else if f.mayBeShared(n) {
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
	f.trackWrite(w, call)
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

// op encodes the write and adds it to its handle's write run.
func (w *fileWrite) op() []byte {
	op := objects.Write{Ino: w.h.n.ino, Off: w.off, Quota: w.quota}.Encode()
	if w.atEnd {
		op = objects.Append{Ino: w.h.n.ino, Quota: w.quota}.Encode()
	}
	return w.h.addToRun(op)
}

// trackWrite adds a submitted write to its file's pending writes.
func (f *filesystem) trackWrite(w fileWrite, call Call) {
	w.h.n.mutableFile().writes.add(pendingWrite{call: call, h: w.h, done: f.appendDone(w.h.n.ino, uint64(w.off), w.atEnd)})
}

// appendDone returns the delivery callback of an append, or nil for other writes. The kernel cached
// the bytes at the offset that it assumed, so its pages are stale if another node had extended the
// file.
func (f *filesystem) appendDone(ino ids.Ino, assumed uint64, atEnd bool) func(Result) {
	if !atEnd {
		return nil
	}
	return func(res Result) {
		if at, err := objects.DecodeOffset(res.Body); err != nil || uint64(at) != assumed {
			f.pages.markStale(ino)
		}
	}
}

// killPrivileges clears the setuid and setgid bits and the capabilities of a file that an
// unprivileged caller modifies.
func (f *filesystem) killPrivileges(ctx context.Context, n *node, caller *fuse.Caller) {
	if f.unprivileged(n) {
		return // avoids waiting for the delivery of earlier writes
	}
	names := f.attrLeases.epoch().namespaceOps
	r, err := f.latest(ctx, ids.Namespace)
	if err != nil {
		return // the write that follows fails the same way
	}
	inode, err := namespace.Stat(r, n.ino)
	if err != nil {
		return
	}
	how := privilegesToKill(r, n.ino, &inode, caller)
	if how == 0 {
		if inode.Mode&namespace.ModeSetgid == 0 {
			n.mutableFile().unprivilegedAt.Store(names + 1) // otherwise each write would wait for the previous one
		}
		return
	}
	if _, err := f.do(ctx, ids.Namespace, namespace.SetAttr{Ino: n.ino, Valid: how}.Encode()); err != nil {
		f.throttled.warn("failed to clear set-user-ID bit", "inode", n.ino, "error", err)
	}
	f.expireAttrs(n)
}

// unprivileged reports whether a file is known, without blocking, to have nothing that
// killPrivileges would clear.
func (f *filesystem) unprivileged(n *node) bool {
	names := f.attrLeases.epoch().namespaceOps
	if n.file().unprivilegedAt.Load() == names+1 {
		return true
	}
	if !f.store.NowReady(ids.Namespace) {
		return false
	}
	r := f.store.Applied(ids.Namespace)
	inode, err := namespace.Stat(r, n.ino)
	if err != nil || namespace.Privileged(r, n.ino, inode, namespace.AttrKillPriv|namespace.AttrKillSetgid) {
		return false
	}
	n.mutableFile().unprivilegedAt.Store(names + 1)
	return true
}

// privilegesToKill returns the mask that clears an inode's privileges when the caller modifies it,
// or 0 if it has none. Root and members of the group preserve a setgid bit that confers no
// privilege, as in setattr_should_drop_sgid in Linux's fs/attr.c.
func privilegesToKill(r index.Reader, ino ids.Ino, inode *namespace.Inode, caller *fuse.Caller) namespace.AttrMask {
	how := namespace.AttrKillPriv
	if inode.Mode&namespace.ModeSetgid != 0 && !mayKeepSetgid(caller, inode.GID) {
		how |= namespace.AttrKillSetgid
	}
	if !namespace.Privileged(r, ino, *inode, how) {
		return 0
	}
	return how
}

// killUnlessRoot is killPrivileges for requests that do not say whether the caller has CAP_FSETID.
// It assumes that only root has.
func (f *filesystem) killUnlessRoot(ctx context.Context, n *node, caller *fuse.Caller) {
	if !f.unprivileged(n) && fsOwner(caller).Uid != 0 {
		f.killPrivileges(ctx, n, caller)
	}
}

// Fallocate is fallocate(2). It supports allocating, punching holes and zeroing ranges.
func (f *filesystem) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	h := f.handles.get(in.Fh)
	if h == nil || h.dir != nil || !isWritable(h.flags) {
		return fuse.EBADF
	}
	if in.Offset > objects.MaxSize || in.Length > objects.MaxSize {
		return f.toStatus("fallocate", errs.TooLarge)
	}
	ino, off, length := h.n.ino, int64(in.Offset), int64(in.Length)
	keep := in.Mode&unix.FALLOC_FL_KEEP_SIZE != 0
	var op func() objects.Op
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.end()
	deletes := in.Mode&unix.FALLOC_FL_PUNCH_HOLE != 0
	if err := f.mayChange(ctx, h); err != nil && !(deletes && kindOf(err) == errs.OverQuota) {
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
		op = func() objects.Op { return objects.Allocate{Ino: ino, Off: off, Len: length, KeepSize: keep} }
	case unix.FALLOC_FL_PUNCH_HOLE:
		op = func() objects.Op { return objects.PunchHole{Ino: ino, Off: off, Len: length} }
	case unix.FALLOC_FL_ZERO_RANGE:
		op = func() objects.Op { return objects.ZeroRange{Ino: ino, Off: off, Len: length, KeepSize: keep} }
	default:
		return f.toStatus("fallocate", errs.NotSupported)
	}
	f.killUnlessRoot(ctx, h.n, &in.Caller)
	for { // a fragmented range takes several operations
		res, err := f.do(ctx, f.store.DataShard(ino), h.tagForRun(op().Encode()))
		if err != nil {
			return f.toStatus("fallocate", err)
		}
		h.advanceRun(runWrote)
		done, err := objects.DecodeLength(res.Body)
		if off, length = off+done, length-done; err != nil || length <= 0 {
			return f.toStatus("fallocate", err)
		}
	}
}

// checkSpace fails if a range would exceed the free space or the quota. It reserves nothing, but
// keeps fallocate(2) from promising the impossible.
func (f *filesystem) checkSpace(ctx context.Context, n *node, off, length int64) error {
	a, err := f.fileAttr(ctx, n)
	if err != nil {
		return err
	}
	if length > a.Bytes && uint64(length-a.Bytes) > f.store.Space().FileFreeBytes {
		return errs.NoSpace
	}
	return f.checkQuota(ctx, n, length, off, length, func() error { return nil })
}

// CopyFileRange is copy_file_range(2). Within one shard the copy shares the bytes; across shards EXDEV makes the
// kernel copy them through its cache.
func (f *filesystem) CopyFileRange(cancel <-chan struct{}, in *fuse.CopyFileRangeIn) (uint32, fuse.Status) {
	src, dst := f.handles.get(in.FhIn), f.handles.get(in.FhOut)
	if src == nil || dst == nil || src.dir != nil || dst.dir != nil || !isWritable(dst.flags) || in.Flags != 0 {
		return 0, fuse.EBADF
	}
	sub := f.store.DataShard(dst.n.ino)
	if !src.n.live() || f.store.DataShard(src.n.ino) != sub {
		return 0, f.toStatus("copy_file_range", errs.CrossDevice)
	}
	if in.OffIn > objects.MaxSize || in.OffOut > objects.MaxSize {
		return 0, f.toStatus("copy_file_range", errs.TooLarge)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.end()
	if err := f.mayChange(ctx, dst); err != nil {
		return 0, f.toStatus("copy_file_range", err)
	}
	if err := f.mayOverwrite(ctx, dst); err != nil {
		return 0, f.toStatus("copy_file_range", err)
	}
	const maxLen = 1<<32 - 4096 // the reply has 32 bits
	op := objects.Clone{Src: src.n.ino, SrcOff: int64(in.OffIn), Dst: dst.n.ino, DstOff: int64(in.OffOut), Len: int64(min(in.Len, maxLen)),
		Quota: ids.Quota(dst.n.quota.Load())}
	var res Result
	err := f.checkCopyQuota(ctx, src.n, dst.n, &op, func() (err error) {
		f.killUnlessRoot(ctx, dst.n, &in.Caller)
		res, err = f.do(ctx, sub, dst.tagForRun(op.Encode()))
		return err
	})
	if err != nil {
		return 0, f.toStatus("copy_file_range", err)
	}
	copied, err := objects.DecodeLength(res.Body)
	if copied > 0 {
		dst.advanceRun(runWrote)
	}
	return uint32(copied), f.toStatus("copy_file_range", err)
}
