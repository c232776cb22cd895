package vfs

import (
	"context"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Write is one write to a file.
type Write struct {
	Handle *Handle
	Off    int64 // for an append, only the kernel's view of the end of file
	Data   []byte

	Append         bool // to the end of the file
	Writeback      bool // pages that were dirtied through a mapping
	Sync           bool // O_SYNC or O_DSYNC
	KillPrivileges bool // see AttrChange

	job        *losses.Job
	quota      ids.Quota
	aloneUntil hlc.Timestamp // see beginBuffering
}

// end returns the offset after the write's last byte.
func (w *Write) end() int64 { return w.Off + int64(len(w.Data)) }

// returnsFirst reports whether the program goes on before the write is delivered.
func (w *Write) returnsFirst() bool { return w.aloneUntil != 0 || w.Writeback }

// Write submits a write, or adds the write to a batch. Write waits for the delivery only if the
// write is synchronous, another mount uses the file (U36), or too much data is in flight. Otherwise
// a later call reports a failure (U7).
//
// If around is not nil, Write calls around once the write has passed its checks and is next in
// order. around must call either submit or WriteParts.
func (fs *FS) Write(ctx *state.Caller, w Write, around func(submit func() error) error) (err error) {
	f := w.Handle.File
	if err := fs.beginWrite(ctx, &w); err != nil {
		return err
	}
	fs.singles.noteWrite(w.Handle, len(w.Data))
	if w.Writeback { // the program's store is long past, so a failure is a loss
		defer func() {
			// Two failures need no record. After a fence, the next mount reports all that was
			// pending. And a store into an append-only file was never allowed.
			if err != nil && state.KindOf(err) != errs.Fenced && err != errAppendOnly {
				fs.losses.WritebackFailed(w.job, f.Ino, state.KindOf(err))
			}
		}()
	}
	if err := fs.checkWrite(ctx, &w); err != nil {
		return err
	}
	growths := f.state().writes.growths.Load()
	if around == nil {
		err = fs.submitWrite(ctx, &w)
	} else {
		escaping := w // only this copy is on the heap
		err = around(func() error { return fs.submitWrite(ctx, &escaping) })
		w = escaping
	}
	if err != nil {
		return err
	}
	return fs.finishWrite(ctx, &w, growths)
}

// finishWrite waits for what must happen before a submitted write returns. growths is the value of
// pendingWrites.growths from before the write.
func (fs *FS) finishWrite(ctx *state.Caller, w *Write, growths uint64) error {
	h := w.Handle
	f := h.File
	if w.Writeback {
		f.mutableState().writebacks.Add(1)
	}
	if w.aloneUntil != 0 {
		if err := fs.limitBuffered(ctx, f); err != nil {
			return err
		}
	}
	queued := h.fills.Load() && f.Idle()
	// Check the right again, because it may have expired while the write was being submitted.
	buffered := w.aloneUntil != 0 && fs.mayBuffer(f)
	shared := !w.Writeback && !queued && !buffered
	if !shared && !w.Sync {
		return nil
	}
	submitted(ctx) // a write that is only in a batch will take effect too
	if err := f.state().writes.drain(ctx); err != nil {
		return err
	}
	if k := h.takeError(); k != errs.OK {
		return errs.New(k, "write")
	}
	if shared {
		resized := f.state().writes.growths.Load() != growths
		if err := fs.ops.afterChange(ctx, f.ref(), resized); err != nil {
			return err
		}
	}
	if !w.Sync {
		return nil
	}
	if err := fs.Sync(ctx, fs.store.DataShard(f.Ino)); err != nil {
		return err
	}
	return fs.losses.Admit(lossCaller{ctx}, losses.Removal{}) // the sync may have found that another write has failed
}

// checkWrite fails if a write must not be made. It also waits until the file has room for another
// pending write.
func (fs *FS) checkWrite(ctx *state.Caller, w *Write) error {
	h := w.Handle
	f := w.Handle.File
	if !w.Writeback { // failing a writeback for another write's error would lose the page
		if k := h.takeError(); k != errs.OK {
			return errs.New(k, "an earlier write failed")
		}
	} else if h.appendOnly {
		fs.kernel.MarkStale(f.Ino)
		return errAppendOnly
	}
	// To refuse a writeback loses a page that the program has already changed. So the page is
	// written even if the file has become immutable since, or if the rules cannot be read. The
	// separate Scope keeps a failed read from failing the request. Of these rules, only an exceeded
	// budget refuses the page, which needs space like any other write.
	rules := index.Scope(ctx)
	if w.Writeback {
		rules = index.NewScope(ctx)
	}
	if err := fs.mayChange(rules, h); err != nil && (!w.Writeback || state.KindOf(err) == errs.OverQuota) {
		return err
	}
	if !h.fills.Load() || w.Writeback { // a queued write needs no intent
		if err := fs.intendToWrite(ctx, h); err != nil {
			return err
		}
	}
	if h.lost.Load() { // the shard would refuse the write too, but only after write(2) has returned
		if err := fs.Reads.checkNotLost(ctx, f); err != nil {
			return err
		}
		h.lost.Store(false)
	}
	if w.KillPrivileges {
		if err := fs.killPrivileges(ctx, f); err != nil {
			return err
		}
	} else if !w.Writeback {
		if err := fs.killCapabilities(ctx, h); err != nil {
			return err
		}
	}
	if err := f.mutableState().writes.awaitCapacity(ctx, fs.cfg.MaxPending); err != nil || w.Append || w.Writeback {
		return err
	}
	return fs.mayOverwrite(ctx, h)
}

// submitWrite submits a write, or hands it to the coalescer, if the file's quota allows it.
func (fs *FS) submitWrite(ctx index.Scope, w *Write) error {
	f := w.Handle.File
	w.quota = f.quota()
	overwritten := int64(len(w.Data)) // upper bound
	if w.Append {
		overwritten = 0
	}
	return fs.checkQuota(ctx, f, int64(len(w.Data)), w.Off, overwritten, func() (err error) {
		if fs.queueWrite(ctx, *w) {
			return nil
		}
		if err := fs.intendToWrite(ctx, w.Handle); err != nil {
			return err
		}
		if !w.Writeback { // a mapped file is open for reading here, so no other mount buffers
			if err := fs.rights.BeforeChange(ctx, f.ref()); err != nil {
				return err
			}
		}
		if !w.Writeback && !w.Sync {
			w.aloneUntil = fs.beginBuffering(f)
		}
		if w.aloneUntil != 0 {
			defer f.endBuffering()
		}
		if !w.Sync && ctx.ReadErr() == nil {
			if taken, err := fs.coalescer.add(ctx, *w); taken || err != nil {
				return err
			}
		}
		var op []byte
		if w.Append {
			op = contents.Append{Ino: f.Ino, Quota: w.quota}.Encode()
		} else {
			op = contents.Write{Ino: f.Ino, Off: w.Off, Quota: w.quota, AloneUntil: w.aloneUntil}.Encode()
		}
		return fs.submitInRun(ctx, *w, op, w.Data)
	})
}

// maxWriteParts bounds the parts of one operation.
const maxWriteParts = 4096

// WriteParts submits only some ranges of a write, such as the bytes of a mapped page that the
// program has changed. Only the function around of Write may call it.
func (fs *FS) WriteParts(ctx context.Context, w Write, parts []contents.Part) error {
	f := w.Handle.File
	for parts := range slices.Chunk(parts, maxWriteParts) {
		var data []byte
		for _, p := range parts {
			data = append(data, w.Data[p.Off-w.Off:][:p.Len]...)
		}
		op := contents.WriteMany{Ino: f.Ino, Parts: parts, Quota: f.quota()}.Encode()
		if err := fs.submitInRun(ctx, w, op, data); err != nil {
			return err
		}
	}
	return nil
}

// submitInRun submits an operation of w as part of the handle's write run. A small write may be
// corked, so that it is sent together with the next operations.
func (fs *FS) submitInRun(ctx context.Context, w Write, op, data []byte) (err error) {
	var call state.Call
	sub := fs.store.DataShard(w.Handle.File.Ino)
	op = w.Handle.addToRun(op)
	opts := state.SubmitOptions{Off: w.Off, Buffered: w.returnsFirst()}
	if len(data) <= maxCoalescedWrite {
		call, err = fs.ops.submitCorked(ctx, sub, op, data, opts)
	} else {
		call, err = fs.ops.submit(ctx, sub, op, data, opts)
	}
	if err != nil {
		w.Handle.withdraw(op)
		return err
	}
	w.Handle.submitted(op, call)
	fs.trackWrite(w, call)
	return nil
}

// trackWrite adds a submitted write to its file's pending writes.
func (fs *FS) trackWrite(w Write, call state.Call) {
	p := pendingWrite{call: call, h: w.Handle, job: w.job, returnsFirst: w.returnsFirst()}
	if ino, assumed := w.Handle.File.Ino, w.Off; w.Append {
		// The kernel has cached the bytes at the offset that it assumed, so its pages are stale if
		// another node had extended the file.
		p.done = func(res state.Result) {
			if at, err := contents.DecodeOffset(res.Body); err != nil || at != assumed {
				fs.kernel.MarkStale(ino)
			}
		}
	}
	w.Handle.File.mutableState().writes.add(p)
	fs.holdWrites(w.Handle.File, w.job)
}

// Fallocate is fallocate(2). It supports allocating, punching holes and zeroing ranges.
func (fs *FS) Fallocate(ctx *state.Caller, h *Handle, mode uint32, off, length int64) error {
	ino := h.File.Ino
	keep := mode&unix.FALLOC_FL_KEEP_SIZE != 0
	deletes := mode&unix.FALLOC_FL_PUNCH_HOLE != 0
	if err := fs.mayChange(ctx, h); err != nil && !(deletes && state.KindOf(err) == errs.OverQuota) {
		return err
	}
	mode &^= unix.FALLOC_FL_KEEP_SIZE
	if mode != 0 {
		if err := fs.mayOverwrite(ctx, h); err != nil {
			return err
		}
	}
	var op func() contents.Op
	switch mode {
	case 0:
		if err := fs.checkSpace(ctx, h.File, off, length); err != nil {
			return err
		}
		op = func() contents.Op { return contents.Allocate{Ino: ino, Off: off, Len: length, KeepSize: keep} }
	case unix.FALLOC_FL_PUNCH_HOLE:
		op = func() contents.Op { return contents.PunchHole{Ino: ino, Off: off, Len: length} }
	case unix.FALLOC_FL_ZERO_RANGE:
		op = func() contents.Op { return contents.ZeroRange{Ino: ino, Off: off, Len: length, KeepSize: keep} }
	default:
		return errs.NotSupported
	}
	if err := fs.killUnlessRoot(ctx, h); err != nil {
		return err
	}
	for { // a fragmented range takes several operations
		res, err := fs.ops.do(ctx, fs.store.DataShard(ino), h.tagForRun(op().Encode()))
		if err != nil {
			return err
		}
		h.advanceRun(runWrote, res.Timestamp)
		done, err := contents.DecodeLength(res.Body)
		off += done
		length -= done
		if err != nil || length <= 0 {
			return err
		}
	}
}

// checkSpace fails if a range would exceed the free space or the quota. It reserves nothing, but
// keeps fallocate(2) from promising the impossible.
func (fs *FS) checkSpace(ctx index.Scope, f *File, off, length int64) error {
	a, err := fs.Reads.FileAttr(ctx, f)
	if err != nil {
		return err
	}
	if length > a.Bytes && uint64(length-a.Bytes) > fs.store.Space().FreeBytes {
		return errs.NoSpace
	}
	return fs.checkQuota(ctx, f, length, off, length, func() error { return nil })
}
