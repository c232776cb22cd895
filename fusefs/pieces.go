package fusefs

import (
	"context"
	"os"
	"slices"
	"sync"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/kcache"
	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// A pieceQueue orders the direct WRITEs of one handle that make the file longer (U17).
//
// The kernel splits a large direct write into several WRITEs, and sends them all at once. A
// different goroutine may serve each piece. The data shard puts each piece of an append at the
// current end of the file, so pieces that are submitted out of order would scramble the data. The
// kernel's offsets give the right order, because the kernel holds the inode's lock until all pieces
// have replies.
//
// Once a piece has failed, the later pieces fail too. Otherwise a disk that is full for a moment
// would leave a hole in the middle of a write, or cut the middle out of an append. The kernel would
// repair that with a truncation, but the mount must refuse that truncation (cleanup.go).
//
// The kernel does not say which pieces form one write. So a piece counts as a part of the previous piece's
// write unless the mount has proof of the contrary. A wrong guess leads to an error, but damages nothing.
type pieceQueue struct {
	mu      sync.Mutex
	offsets []int64 // of the WRITEs that have been received and not answered
	removed tasks.Signal

	write directWrite
	// lockCount is the kcache.KernelSize.LockCount during write. Once the two differ, write has ended.
	lockCount uint64
}

// A directWrite describes the latest write that has ended beyond the kernel's size. A live upgrade passes it on.
type directWrite struct {
	Last   piece
	Failed errs.Kind // the result of Last
	// Floor is a lower bound on the kernel's size from before the write.
	Floor int64
	// Cut is the first piece of an append that has failed, if an earlier piece has succeeded. Otherwise it is zero.
	Cut piece
}

// A piece is the range of one direct WRITE.
type piece struct {
	From, To int64
	Appends  bool
}

// minPiece is the least size of a piece that has a successor. The kernel ends a piece at conn.MaxIO bytes, or
// earlier at as many of the caller's pages or buffers.
var minPiece = int64(conn.MaxIO / os.Getpagesize())

// mayContinue reports whether p may be the next piece of the write.
func (w *directWrite) mayContinue(p piece) bool {
	return w.Last.To == p.From && w.Last.To-w.Last.From >= minPiece
}

// latestLocked returns the latest write, which is zero if it is known to have ended.
func (q *pieceQueue) latestLocked(size *kcache.KernelSize) *directWrite {
	if count := size.LockCount(); count != q.lockCount {
		q.lockCount = count
		q.write = directWrite{}
	}
	return &q.write
}

// expect announces a piece. Call it in the order in which the requests arrive, and before a later
// request is served.
func (q *pieceQueue) expect(offset int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.offsets = append(q.offsets, offset)
}

// awaitTurn waits until no piece is queued before p.
//
// awaitTurn returns state.ErrPostponed if the mount is pausing. An earlier piece may have been
// postponed until after the pause, and the pause would in turn wait for this request.
func (q *pieceQueue) awaitTurn(ctx context.Context, p piece, pause *state.Pause) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.offsets) > 0 && slices.Min(q.offsets) < p.From {
		removed := q.removed.Next()
		q.mu.Unlock()
		state.WillWait(ctx)
		select {
		case <-removed:
			q.mu.Lock()
		case <-pause.Started():
			q.mu.Lock()
			return state.ErrPostponed
		}
	}
	return nil
}

// failureBefore returns the result of the previous piece if p may belong to the same write.
func (q *pieceQueue) failureBefore(p piece, size *kcache.KernelSize) errs.Kind {
	q.mu.Lock()
	defer q.mu.Unlock()
	if w := q.latestLocked(size); w.mayContinue(p) {
		return w.Failed
	}
	return errs.OK
}

// finish records the result of a piece, and lets the next piece go on.
//
// The kernel raises its size only if all pieces succeed, but the mount never knows which piece is
// the last. So finish raises the lower bound after each piece, and takes that back after a failure.
func (q *pieceQueue) finish(p piece, size *kcache.KernelSize, result errs.Kind) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if least, likely := size.Get(); p.To > likely || p.Appends {
		w := q.latestLocked(size)
		switch {
		case !w.mayContinue(p):
			*w = directWrite{Floor: least}
		case result == errs.OK:
			w.Cut = piece{}
		case w.Failed == errs.OK && p.Appends:
			w.Cut = p
		}
		w.Last = p
		w.Failed = result
		if result != errs.OK {
			size.MayBeAsLowAs(w.Floor)
		}
	}
	if result == errs.OK {
		size.Reached(p.To)
	}
	if i := slices.Index(q.offsets, p.From); i >= 0 {
		q.offsets = slices.Delete(q.offsets, i, i+1)
	}
	q.removed.Broadcast()
}

// endWrite records that the latest write has no further piece, and returns its directWrite.Cut.
func (q *pieceQueue) endWrite(size *kcache.KernelSize) (cut piece) {
	q.mu.Lock()
	defer q.mu.Unlock()
	cut = q.latestLocked(size).Cut
	q.write = directWrite{}
	return cut
}

// save returns the latest write, or nil.
func (q *pieceQueue) save(size *kcache.KernelSize) *directWrite {
	q.mu.Lock()
	defer q.mu.Unlock()
	if w := *q.latestLocked(size); w != (directWrite{}) {
		return &w
	}
	return nil
}

// admitPiece waits for the turn of a piece that makes the file longer. It fails if an earlier piece of the
// same write may have failed.
func (f *filesystem) admitPiece(ctx *state.Caller, h *handle, p piece) error {
	f.conn.ReadBarrier() // another reader may have just got an earlier piece
	if err := h.pieces.awaitTurn(ctx, p, f.fs.Pause); err != nil {
		return err
	}
	failed := h.pieces.failureBefore(p, &h.n.cached.Size)
	// On a handle that bypasses the cache, the kernel ends a synchronous write at the first piece that fails.
	if failed == errs.OK || h.cached.Direct && proc.SyscallOf(ctx.Thread).WritesSynchronously() {
		return nil
	}
	return errs.New(failed, "the previous piece of the write has failed")
}
