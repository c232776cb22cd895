package vfs

import (
	"cmp"
	"context"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// A Write is one write to a file.
type Write struct {
	Handle *Handle
	Off    int64 // for an append, only the kernel's view of the end of file
	Data   []byte

	Append         bool // to the end of the file
	PageOut        bool // pages that were dirtied through a mapping
	Sync           bool // O_SYNC or O_DSYNC
	KillPrivileges bool // see AttrChange

	aloneUntil hlc.Timestamp // see beginBuffering
	entry      state.Call    // in the outbox; nil if the write is queued
}

// end returns the offset after the write's last byte.
func (w *Write) end() int64 { return w.Off + int64(len(w.Data)) }

// returnsFirst reports whether the program goes on before the write is delivered.
func (w *Write) returnsFirst() bool { return w.aloneUntil != 0 || w.PageOut }

// Write puts a write into the outbox. Write waits for the delivery only if the write is synchronous,
// another mount uses the file (U36), space is scarce, or the write fills a gap (gap.go). Otherwise a
// later call reports a failure (U7).
//
// If around is not nil, Write calls around once the write has passed its checks and is next in
// order. around must call either write or WriteParts.
//
// A write asks six parties, in this order:
//
//  1. The losses.Ledger, and then the handle, for an error that the program has yet to get. A
//     refusal must come before anything that has an effect (beginWrite).
//  2. The rules of the inode, such as its flags and its history budget (checkWrite).
//  3. The quota, whose charge for the write lasts until the write is in the outbox (admitWrite).
//  4. The leases and the rights, which recall what other mounts have cached or buffered. That may
//     take a second, so the write has no room in the outbox yet.
//  5. The outbox, for room (outbox.Outbox.Reserve).
//  6. The right to buffer (beginBuffering). From here until the write has its place in the outbox, a
//     recall waits for the write. So this comes after all long waits.
func (fs *FS) Write(ctx *state.Caller, w Write, around func(write func() error) error) (err error) {
	f := w.Handle.File
	if err := fs.beginWrite(ctx, &w); err != nil {
		return err
	}
	fs.singles.noteWrite(w.Handle, len(w.Data))
	if w.PageOut { // the program's store is long past, so a failure is a loss
		defer func() {
			if err != nil && err != errAppendOnly { // a store into an append-only file was never allowed
				w.Handle.notePageLoss(w.Handle.pageJob(), state.KindOf(err))
			}
		}()
	}
	if err := fs.checkWrite(ctx, &w); err != nil {
		return err
	}
	growths := f.state().results.growths.Load()
	if around == nil {
		err = fs.admitWrite(ctx, &w)
	} else {
		escaping := w // only this copy is on the heap
		err = around(func() error { return fs.admitWrite(ctx, &escaping) })
		w = escaping
	}
	if err != nil {
		return err
	}
	return fs.finishWrite(ctx, &w, growths)
}

// finishWrite waits for what must happen before a write in the outbox returns. growths is the value
// of writeResults.growths from before the write.
func (fs *FS) finishWrite(ctx *state.Caller, w *Write, growths uint64) error {
	h := w.Handle
	f := h.File
	if w.PageOut {
		f.mutableState().pageOuts.Add(1)
	}
	queued := h.fills.Load() && f.Idle()
	// Check the right again, because it may have expired while the write was being submitted.
	buffered := w.aloneUntil != 0 && fs.mayBuffer(f)
	shared := !w.PageOut && !queued && !buffered
	if !shared && !w.Sync {
		return nil
	}
	if err := w.await(ctx); err != nil {
		return err
	}
	if shared {
		resized := f.state().results.growths.Load() != growths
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

// await waits for the delivery of the file's writes, and returns the result of w.
//
// The result must come from the write's own entry. Several writes may be waiting on one handle, as with
// io_uring, and a close may come at any time. Any of those could take an error that the handle has.
func (w *Write) await(ctx *state.Caller) error {
	h := w.Handle
	if err := h.File.state().writes.Await(ctx); err != nil || w.entry == nil {
		return err
	}
	if err := state.FailureOf(state.Await(ctx, w.entry)); err != nil {
		return cmp.Or(h.refuseWrite(ctx), err) // the write may have failed because an earlier one was lost
	}
	if w.fillsGap() {
		h.gap.Fill(w.Off, w.end())
	}
	return nil
}

// checkWrite fails if a write must not be made.
func (fs *FS) checkWrite(ctx *state.Caller, w *Write) error {
	h := w.Handle
	f := w.Handle.File
	if w.PageOut && h.appendOnly {
		fs.kernel.MarkStale(f.Ino)
		return errAppendOnly
	}
	// To refuse a page-out loses a page that the program has already changed. So the page is
	// written even if the file has become immutable since, or if the rules cannot be read. The
	// separate Scope keeps a failed read from failing the request. Of these rules, only an exceeded
	// budget refuses the page, which needs space like any other write.
	rules := index.Scope(ctx)
	if w.PageOut {
		rules = index.NewScope(ctx)
	}
	if err := fs.rules.mayChange(rules, h); err != nil && (!w.PageOut || state.KindOf(err) == errs.OverQuota) {
		return err
	}
	if !h.fills.Load() || w.PageOut { // a queued write needs no intent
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
		if err := fs.rules.killPrivileges(ctx, f); err != nil {
			return err
		}
	} else if !w.PageOut {
		if err := fs.rules.killCapabilities(ctx, h); err != nil {
			return err
		}
	}
	if w.Append || w.PageOut {
		return nil
	}
	return fs.rules.mayOverwrite(ctx, h)
}

// admitWrite queues a write, or puts it into the outbox, if the file's quota allows it.
func (fs *FS) admitWrite(ctx *state.Caller, w *Write) error {
	f := w.Handle.File
	overwritten := int64(len(w.Data)) // upper bound
	if w.Append {
		overwritten = 0
	}
	return fs.checkQuota(ctx, f, int64(len(w.Data)), w.Off, overwritten, func() (err error) {
		if fs.queueWrite(ctx, *w) {
			return nil
		}
		if err := fs.writeBack.AwaitCreated(ctx, f.Ino); err != nil {
			return err
		}
		if err := fs.intendToWrite(ctx, w.Handle); err != nil {
			return err
		}
		if !w.PageOut { // a mapped file is open for reading here, so no other mount buffers
			if err := fs.rights.BeforeChange(ctx, f.ref()); err != nil {
				return err
			}
		}
		return fs.post(ctx, w, w.Data, nil)
	})
}

// post waits for room in the outbox, and gives w its place there as part of the handle's write run. If
// parts is not nil, only those ranges of w are written, and data has their bytes.
func (fs *FS) post(ctx context.Context, w *Write, data []byte, parts []contents.Part) error {
	h := w.Handle
	f := h.File
	entry := outbox.Write{
		Maker: state.MakerOf(ctx), File: &f.mutableState().writes, Ino: f.Ino, Off: w.Off, Data: data, Parts: parts,
		Append: w.Append, Quota: f.quota(), Author: h.author, Page: w.PageOut,
	}
	if w.PageOut {
		entry.Maker = state.Maker{Job: h.pageJob()}
	}
	room, err := fs.outbox.Reserve(ctx, entry.File, f.Ino, entry.Process, len(data))
	defer room.Release()
	if err := cmp.Or(err, state.ReadErr(ctx)); err != nil { // the write may rest on rows that seemed absent
		return err
	}
	if !w.PageOut && !w.Sync && parts == nil && !w.fillsGap() && fs.outbox.MayBuffer(f.Ino, len(data)) {
		w.aloneUntil = fs.beginBuffering(f)
	}
	if w.aloneUntil != 0 {
		defer f.endBuffering()
		entry.Gap = &h.gap
	}
	entry.AloneUntil = w.aloneUntil
	entry.Buffered = w.returnsFirst()
	entry.First = h.created.Swap(false) && w.aloneUntil != 0 && !w.Append
	if !w.Sync {
		entry.Handle = h
	}
	run := h.addToRun()
	entry.Begins = run != 0
	entry.Delivered = fs.onDelivery(&entry, h, run)
	w.entry, err = fs.outbox.Write(ctx, entry)
	if err != nil {
		h.withdraw(run)
		return err
	}
	submitted(ctx)
	return nil
}

// maxWriteParts bounds the parts of one operation.
const maxWriteParts = 4096

// WriteParts writes only some ranges of a write, such as the bytes of a mapped page that the
// program has changed. Only the function around of Write may call it.
func (fs *FS) WriteParts(ctx context.Context, w Write, parts []contents.Part) error {
	for parts := range slices.Chunk(parts, maxWriteParts) {
		var data []byte
		for _, p := range parts {
			data = append(data, w.Data[p.Off-w.Off:][:p.Len]...)
		}
		if err := fs.post(ctx, &w, data, parts); err != nil {
			return err
		}
	}
	return nil
}

// Fallocate is fallocate(2). It supports allocating, punching holes and zeroing ranges.
func (fs *FS) Fallocate(ctx *state.Caller, h *Handle, mode uint32, off, length int64) error {
	ino := h.File.Ino
	keep := mode&unix.FALLOC_FL_KEEP_SIZE != 0
	deletes := mode&unix.FALLOC_FL_PUNCH_HOLE != 0
	if err := fs.rules.mayChange(ctx, h); err != nil && !(deletes && state.KindOf(err) == errs.OverQuota) {
		return err
	}
	if !keep {
		if err := fs.checkGap(ctx, h, off+length); err != nil {
			return err
		}
	}
	mode &^= unix.FALLOC_FL_KEEP_SIZE
	if mode != 0 {
		if err := fs.rules.mayOverwrite(ctx, h); err != nil {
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
	if err := fs.rules.killUnlessRoot(ctx, h); err != nil {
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
