package maintenance

import (
	"context"
	"sync"
	"time"

	"dfs/internal/leaf/tasks"
	"dfs/shards/gc"
)

const (
	// CompressionPeriod is the time between the passes that compress a log. Data is cold once it
	// has lain through one period.
	CompressionPeriod = 10 * time.Minute
	// lowCompressionPeriod replaces CompressionPeriod on a disk that is low. A replica that catches
	// up receives its data uncompressed, and may have no room for the rest until it has compressed
	// a part.
	lowCompressionPeriod = time.Minute

	// compressionSlice is the time after which a replica begins no further segment, and first
	// checks whether a garbage collection is due.
	compressionSlice = 250 * time.Millisecond
	// compressionIdleFactor is the pause after a slice, as a multiple of its duration, unless the
	// disk is low.
	compressionIdleFactor = 3
)

// compressionTurns limits the compression of all replicas of a node to a quarter of one processor.
type compressionTurns struct {
	mu        sync.Mutex // held during a slice
	idleUntil time.Time
}

// compressor has the current pass of one replica. It is owned by runGC.
type compressor struct {
	pass  *gc.Compression
	began time.Time
}

// compress does one slice of compression, if it is the replica's turn. A garbage collection that
// is due waits for no more than that slice.
func (w *worker) compress(ctx context.Context) {
	c := &w.compressor
	began := w.scheduler.Instant()
	isLow := w.Disk().Low()
	age := began.Sub(c.began)
	if c.pass == nil || age >= w.cfg.CompressionPeriod || isLow && age >= lowCompressionPeriod {
		*c = compressor{pass: w.Engine.GC().BeginCompression(), began: began}
	}
	turns := &w.compressionTurns
	if !turns.mu.TryLock() { // a replica on a disk that hangs must not hold up this one's garbage collection
		return
	}
	defer turns.mu.Unlock()
	if began.Before(turns.idleUntil) && !isLow {
		return
	}
	// The pause follows the slice, because a repair waits for the segment that is being compressed.
	pace := func(int) error {
		if ctx.Err() != nil {
			return tasks.Interrupted(ctx)
		}
		return nil
	}
	for w.scheduler.Since(began) < compressionSlice {
		worked, err := c.pass.Next(pace)
		if err != nil && ctx.Err() == nil {
			w.Logger.Error("compression failed", "err", err)
		}
		if err != nil || !worked {
			return
		}
		turns.idleUntil = w.scheduler.Instant().Add(compressionIdleFactor * w.scheduler.Since(began))
	}
}
