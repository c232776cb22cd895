package fusefs

import (
	"context"
	"os"
	"slices"
	"sync"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/state"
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
type pieceQueue struct {
	mu      sync.Mutex
	offsets []int64 // of the WRITEs that have been received and not answered
	removed tasks.Signal

	// last is the latest piece that has ended beyond the kernel's size, and err is its result.
	last piece
	err  error
	// isUnfinished means that the write to which last belongs probably has another piece: last has over
	// fullPiece bytes, or the next piece has arrived before the reply to last.
	isUnfinished bool
	// floor is a lower bound on the kernel's size from before the write to which last belongs.
	floor int64
	cut   cutAppend
}

// A cutAppend is the first piece of an append that has failed, if the piece before it may have succeeded in
// the same write. Otherwise it is zero.
type cutAppend struct {
	piece
	isLater bool // pieceQueue.isUnfinished for the piece before it
}

// isPartial reports whether a part of the write may have succeeded, given the size in the kernel's cleanup.
//
// That size is usually the offset at which the write began. But a notification or a GETATTR may have raised the
// size between two pieces, so the size cannot clear a piece that seems to be a later one.
func (c cutAppend) isPartial(size int64) bool { return c.appends && (c.from != size || c.isLater) }

// A piece is the range of one direct WRITE.
type piece struct {
	from, to int64
	appends  bool
}

// The kernel ends a piece at conn.MaxIO bytes, or earlier at as many of the caller's pages or
// buffers. So a piece with a successor has at least minPiece bytes, and over fullPiece bytes if the
// caller has passed one buffer.
var (
	minPiece  = int64(conn.MaxIO / os.Getpagesize())
	fullPiece = int64(conn.MaxIO - os.Getpagesize())
)

// expect announces a piece. Call it in the order in which the requests arrive, and before a later
// request is served.
func (q *pieceQueue) expect(offset int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.offsets = append(q.offsets, offset)
}

// awaitTurn waits until no piece is queued before p. It returns the error of the previous piece if
// p seems to belong to the same write. A wrong guess only repeats the error that the program has
// just got.
//
// awaitTurn returns state.ErrPostponed if the mount is pausing. An earlier piece may have been
// postponed until after the pause, and the pause would in turn wait for this request.
func (q *pieceQueue) awaitTurn(ctx context.Context, p piece, size *kcache.KernelSize, pause *state.Pause) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.offsets) > 0 && slices.Min(q.offsets) < p.from {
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
	_, likely := size.Get()
	if q.last.to == p.from && (p.from > likely || p.appends && q.isUnfinished) {
		return q.err
	}
	return nil
}

// finish records the result of a piece, and lets the next piece go on.
//
// The kernel raises its size only if all pieces succeed, but the mount never knows which piece is
// the last. So finish raises the lower bound after each piece, and takes that back after a failure.
func (q *pieceQueue) finish(p piece, size *kcache.KernelSize, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if least, likely := size.Get(); p.to > likely || p.appends {
		continues := q.last.to == p.from && q.last.to-q.last.from >= minPiece
		if !continues {
			q.floor = least
		}
		if !continues || err == nil {
			q.cut = cutAppend{}
		} else if q.err == nil && p.appends {
			q.cut = cutAppend{p, q.isUnfinished}
		}
		q.last = p
		q.err = err
		q.isUnfinished = p.to-p.from > fullPiece || slices.Contains(q.offsets, p.to)
		if err != nil {
			size.MayBeAsLowAs(q.floor)
		}
	}
	if err == nil {
		size.Reached(p.to)
	}
	if i := slices.Index(q.offsets, p.from); i >= 0 {
		q.offsets = slices.Delete(q.offsets, i, i+1)
	}
	q.removed.Broadcast()
}

// endWrite records that the latest write has no further piece, and returns pieceQueue.cut.
func (q *pieceQueue) endWrite() (cut cutAppend) {
	q.mu.Lock()
	defer q.mu.Unlock()
	cut = q.cut
	q.cut = cutAppend{}
	q.last = piece{}
	q.err = nil
	q.isUnfinished = false
	return cut
}
