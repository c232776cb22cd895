package outbox

import (
	"context"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
)

// A Write is one write to a file.
type Write struct {
	state.Maker
	File *File
	Ino  ids.Ino
	Off  int64 // for an append, only an estimate
	Data []byte
	// Parts, unless it is nil, has the ranges to which Data goes, in place of Off.
	Parts  []contents.Part
	Append bool

	Quota      ids.Quota
	AloneUntil hlc.Timestamp // see contents.Write
	Author     ids.Author
	Begins     bool // see contents.Begin

	// Buffered says that the program goes on before the write is delivered.
	Buffered bool
	// Page says that the kernel is writing out mapped pages. The program has made those stores long
	// ago, and can no longer be stopped. So the write does not fail with the writes before it.
	Page bool
	// Handle, unless it is nil, lets the write merge with others that have the same Handle.
	Handle any
	// Gap, unless it is nil, gets the range of the write if the write fails.
	Gap *Gap
	// First says that the write is the first to a new file, and that a close is likely to follow.
	First bool

	// Delivered, unless it is nil, is called once with the result, or with the kind of a failure. Of
	// the writes that have merged, only the first gets the call. Delivered must neither block nor use
	// the Outbox or the router.
	Delivered func(shards.Result)

	returned hlc.Timestamp // see contents.WithReturned
}

// encode returns the operation of a write.
func (w *Write) encode(closes bool) []byte {
	var op []byte
	switch {
	case w.Append:
		op = contents.Append{Ino: w.Ino, Quota: w.Quota}.Encode()
	case w.Parts != nil:
		op = contents.WriteMany{Ino: w.Ino, Parts: w.Parts, Quota: w.Quota, AloneUntil: w.AloneUntil}.Encode()
	default:
		op = contents.Write{Ino: w.Ino, Off: w.Off, Quota: w.Quota, AloneUntil: w.AloneUntil, Closes: closes}.Encode()
	}
	op = contents.WithReturned(contents.WithAuthor(op, w.Author), w.returned)
	if w.Begins {
		return contents.Begin(op)
	}
	return op
}

// MayBuffer reports whether a write of some bytes to a file should return before its delivery. It does
// not block.
//
// The loss of a write that has returned is safe, but costs the program its descriptor. So while the disks
// may soon be full, only a write that no group will refuse for lack of space returns early. A download
// then gets ENOSPC for the very write that has failed, and can repeat that write as on a local disk.
//
// No write returns early while the file's own group is full, however much room the other groups have. The
// data can go to a chunk, but the full group must still record the chunk, and may refuse that at any time.
func (o *Outbox) MayBuffer(ino ids.Ino, bytes int) bool {
	return o.router.HasDiskSpace(o.shardOf(ino)) && (bytes <= MaxMergedWrite || !o.isSpaceScarce())
}

func (o *Outbox) isSpaceScarce() bool { return o.cfg.IsSpaceScarce != nil && o.cfg.IsSpaceScarce() }

// Write gives a write its place in the list, and does not wait for its delivery. The caller must
// have a Reservation. Write copies the data. It fails with the error of Maker.Ask, with errs.NoSpace
// if no group has room, and like router.Lane.Submit. After an error, the write has no effect.
func (o *Outbox) Write(ctx context.Context, w Write) (state.Call, error) {
	hasSpace := o.router.HasDiskSpace(o.shardOf(w.Ino))
	// A small write skips the group's check for disk space, so a disk that fills up at this moment costs
	// a logger no line that has returned. The disks' reserve covers those few bytes. A write for a group
	// that is known to be full goes alone, and either goes to another group or fails before it returns.
	small := hasSpace && w.isMergeable()
	if small {
		if tail, err := o.merge(&w); tail != nil || err != nil {
			return tail, err
		}
	}
	e := &entry{write: w, bytes: len(w.Data), phase: preparing, admitted: small}
	if small && (w.First || !w.Begins && !w.File.Idle()) {
		e.phase = open
	}
	o.throttleWrite(ctx, &w)
	if e.phase != open {
		e.piece = o.divert(&w)
	}
	if e.piece == nil && !hasSpace {
		return nil, errs.New(errs.NoSpace, "a disk of the file's group is nearly full: dfs status says which")
	}
	if err := o.add(ctx, e); err != nil {
		return nil, err
	}
	return e, nil
}

func (o *Outbox) divert(w *Write) *stripe.Piece {
	return o.cfg.Stripes.Divert(stripe.Write{Ino: w.Ino, Quota: w.Quota, Off: w.Off, Len: len(w.Data), Buffered: w.Buffered})
}

// add appends the entry of a write, and starts it on its way.
func (o *Outbox) add(ctx context.Context, e *entry) error {
	w := &e.write
	o.mu.Lock()
	defer o.mu.Unlock()
	if tail := o.tailLocked(); tail != nil && tail.batch != nil {
		o.writeBack.countRunLocked()
	}
	for asked := false; !asked || o.tailLocked() != nil; asked = true {
		o.closeTailLocked(ctx, w.Thread)
		if err := o.askLocked(&w.Maker); err != nil {
			return err
		}
	}
	if w.Buffered && o.cfg.Physical != nil && o.router.Format() >= dataformat.Conditions {
		w.returned = o.cfg.Physical()
	}
	o.appendLocked(e)
	o.room.bytes += e.bytes
	w.File.bytes += e.bytes
	w.File.outbox.Store(o)
	w.File.entries.Add(1)
	switch {
	case e.phase == open:
		o.beginMergingLocked(e)
	case e.piece == nil && o.list[o.sent] == e && !o.sending:
		return o.sendOwnLocked(ctx, e)
	default:
		data := w.Data
		tasks.Unlocked(&o.mu, func() { data = append(buffers.Get(len(data))[:0], data...) })
		w.Data = data
		e.ownData = true
		o.prepareLocked(e)
	}
	return nil
}

// sendOwnLocked sends an entry whose call has not returned, so that the lane makes the only copy of
// the data. If the lane does not take the entry, sendOwnLocked withdraws it, and the call fails.
func (o *Outbox) sendOwnLocked(ctx context.Context, e *entry) error {
	o.sending = true
	defer o.stopSendingLocked()
	err := o.submitLocked(e, func(s submission) (err error) {
		s.opts.NoWait = true
		s.opts.Corked = len(s.data) <= MaxMergedWrite // a small write may share a round with the next operation
		err = s.submit(ctx)
		if err != errs.Busy {
			return err
		}
		s.opts.NoWait = false
		s.opts.Corked = false
		return index.NewScope(ctx).Wait(s.submit)
	})
	e.write.Data = nil
	if e.phase == done { // it has failed with an earlier entry, and Write.Delivered has said so
		return nil
	}
	if err != nil {
		o.removeLocked(e)
		e.write.File.entries.Add(-1)
	}
	return err
}

// prepareLocked makes an entry ready, after it has stored the entry's data if that is diverted. It
// may release the mutex.
func (o *Outbox) prepareLocked(e *entry) {
	if e.phase == done {
		return
	}
	if e.piece == nil {
		o.setPhaseLocked(e, ready)
		o.pumpLocked()
		return
	}
	e.phase = preparing
	e.stored = contents.ChunkRange{}
	data := e.write.Data
	tasks.Unlocked(&o.mu, func() {
		o.cfg.Stripes.Store(e.piece, data, func(stored contents.ChunkRange) {
			o.mu.Lock()
			defer o.mu.Unlock()
			if e.phase != done {
				e.stored = stored
				o.setPhaseLocked(e, ready)
				o.pumpLocked()
			}
		})
	})
}

// A File is what an Outbox knows about the writes to one file. The zero value is ready for use.
type File struct {
	outbox  atomic.Pointer[Outbox]
	entries atomic.Int32 // falls only after Write.Delivered has returned
	bytes   int          // of those entries; guarded by Outbox.mu
}

func (f *File) has(e *entry) bool { return e.write.File == f }

// Idle reports whether Write.Delivered has been called for all writes to the file. It does not block.
func (f *File) Idle() bool {
	if f.entries.Load() == 0 {
		return true
	}
	o := f.outbox.Load()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.collectLocked()
	return f.entries.Load() == 0
}

// Await waits until Write.Delivered has been called for the present writes to the file. It fails only if ctx ends.
func (f *File) Await(ctx context.Context) error {
	if f.entries.Load() == 0 {
		return nil
	}
	o := f.outbox.Load()
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.deliverLocked(ctx, o.hurryLocked(f), f.has)
}

// Hurry stops the merging of the present writes to the file, because a program is about to wait for
// them. It does not block.
func (f *File) Hurry() {
	if f.entries.Load() > 0 {
		o := f.outbox.Load()
		o.mu.Lock()
		defer o.mu.Unlock()
		o.hurryLocked(f)
	}
}

// Then is the form of Await that does not block. It calls fn as router.Call.Then does.
func (f *File) Then(fn func()) {
	if f.entries.Load() == 0 {
		fn()
		return
	}
	o := f.outbox.Load()
	o.mu.Lock()
	upTo := o.hurryLocked(f)
	o.mu.Unlock()
	o.afterDelivery(upTo, f.has, fn)
}

// hurryLocked implements File.Hurry, and returns the number of the latest entry. It may release the mutex.
func (o *Outbox) hurryLocked(f *File) (upTo uint64) {
	upTo = o.last
	e := o.lastLocked(upTo, f.has)
	if e == nil {
		return upTo
	}
	if !e.hasTurn && f.bytes <= smallBytes {
		e.hasTurn = o.beginChangeLocked(e.write.Process)
	}
	if e.phase == open {
		o.endMergingLocked(e)
	}
	return upTo
}
