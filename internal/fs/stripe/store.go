package stripe

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

const (
	// chunkUse is how long a Writer adds data to a chunk. The rest of the chunk's term is for the last of
	// that data to become durable and to be attached.
	chunkUse = contents.ChunkTerm / 3
	// maxAttempts is how often a Writer tries to store a write in a chunk, before it sends the data to
	// the home shard.
	maxAttempts = 3
	// refusalPause is how long a file gets no chunk after its home shard or its quota has refused one.
	refusalPause = time.Second
)

// A chunk is a chunk that a Writer has opened or is opening.
type chunk struct {
	size   int64
	began  time.Duration
	opened chan struct{}  // closed once id or err is set
	id     contents.Chunk // its Shard is known from the start
	err    error

	// These are guarded by Writer.mu.
	used      int64
	failed    bool
	successor *chunk // has been opened ahead of need, or nil
}

// storeLocked begins an attempt to store the data of a write in a chunk. If no further attempt is
// worth making, it releases the mutex to report that the data must go to the home shard.
func (w *Writer) storeLocked(p *Piece) {
	p.attempts++
	to, ok := w.chooseTarget(p)
	if !ok || p.attempts > maxAttempts || w.router.Err() != nil {
		tasks.Unlocked(&w.mu, func() { p.done(contents.ChunkRange{}) })
		return
	}
	c, off := w.allocateLocked(p, to)
	p.chunk = c
	w.cfg.Scheduler.Go(func() {
		err := w.writeChunk(p, c, off)
		if err == nil {
			p.done(contents.ChunkRange{Chunk: c.id, Off: off, Len: int64(len(p.data))})
			return
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		c.failed = true
		switch {
		case c.err != nil || errs.KindOf(err) == errs.OverQuota: // another group would not help
			p.attempts = maxAttempts
			p.stream.refusedUntil = w.cfg.Scheduler.Now() + refusalPause
		case errs.KindOf(err) != errs.Expired:
			p.avoided = to.group
		}
		w.storeLocked(p)
	})
}

// allocateLocked returns a place for the data of a write. It begins to open a chunk if the file has
// none with room in the group.
//
// The opening of a chunk waits for a sync of the home shard, whose disk may have a long queue of the
// same file's data. All other disks would be idle meanwhile. So a chunk that is half used, or in the
// second half of its time, gets its successor ahead of need. A chunk of the smallest size gets none,
// because most files end there, and an unused chunk counts against the quota for a while.
//
// A successor ages from its opening, so half of its time may be over at its first write. The next
// successor therefore waits for enough data to judge the stream's rate. Otherwise that successor
// would have the smallest size, and the stream would wait for the chunk after it.
func (w *Writer) allocateLocked(p *Piece, to target) (_ *chunk, off int64) {
	length := int64(len(p.data))
	now := w.cfg.Scheduler.Now()
	c := p.stream.chunks[to.group]
	switch {
	case c == nil || c.failed:
		c = w.beginChunkLocked(p, to, 0)
	case c.takes(length, now):
	case c.successor != nil && c.successor.takes(length, now):
		c = c.successor
	default:
		c = w.beginChunkLocked(p, to, 2*c.used)
	}
	p.stream.chunks[to.group] = c
	off = c.used
	c.used += length
	isHalfOver := c.used > c.size/2 || now-c.began > chunkUse/2
	smallest := w.cfg.Geometry.MinChunk
	if isHalfOver && c.successor == nil && c.size > smallest && c.used > smallest/2 {
		c.successor = w.beginChunkLocked(p, to, min(4*c.used, 2*c.size))
	}
	return c, off
}

// takes reports whether a chunk should get further data of a length.
func (c *chunk) takes(length int64, now time.Duration) bool {
	isRefused := tasks.Closed(c.opened) && c.err != nil // the reason may have passed by now
	return !isRefused && c.used+length <= c.size && now-c.began <= chunkUse
}

// beginChunkLocked begins to open a chunk for a write. The chunk has the given size as far as the Geometry allows.
func (w *Writer) beginChunkLocked(p *Piece, to target, size int64) *chunk {
	size = max(min(size, w.cfg.Geometry.MaxChunk), w.cfg.Geometry.MinChunk, int64(len(p.data)))
	c := &chunk{size: size, began: w.cfg.Scheduler.Now(), opened: make(chan struct{}), id: contents.Chunk{Shard: to.shard}}
	op := contents.OpenChunk{Ino: p.stream.ino, Shard: to.shard, Size: size, Quota: p.stream.quota}
	w.cfg.Scheduler.Go(func() { w.openChunk(p.home, c, op) })
	return c
}

// openChunk makes the home shard record a chunk. The record must be durable before the chunk gets any
// bytes: if a crash undid the record, nothing would ever delete those bytes (SP2).
func (w *Writer) openChunk(home ids.Subgroup, c *chunk, op contents.OpenChunk) {
	defer close(c.opened)
	result, err := w.side().ApplyDurably(context.Background(), home, op.Encode(), nil)
	c.id.Opened = result.Timestamp
	c.err = err
}

// writeChunk returns once the data of a write is durable in a chunk (SP1).
func (w *Writer) writeChunk(p *Piece, c *chunk, off int64) error {
	ctx := context.Background()
	_ = w.cfg.Scheduler.Wait(ctx, c.opened) // cannot fail
	if c.err != nil {
		return c.err
	}
	op := contents.WriteChunk{Ino: p.stream.ino, Chunk: c.id, Off: off}
	_, err := w.side().ApplyDurably(ctx, c.id.Shard, op.Encode(), p.data)
	return err
}

func (w *Writer) side() SideLanes { return SideLanes{w.router} }
