package fusefs

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/ids"
	"dfs/internal/objects"
)

// closes tells those who watch the filesystem which files were closed after something was written to them: several at a
// time, and nobody waits for it. It comes before what this node does to their names afterwards. A crash of the node loses it.
type closeReporter struct {
	f     *filesystem
	wake  chan struct{}
	count atomic.Int32 // len(inos), so that the common case takes no lock

	flushMu killableMutex // held from when inos are taken until they are submitted
	mu      sync.Mutex
	inos    []ids.Ino
}

const (
	closeFlushDelay   = 100 * time.Millisecond
	closeFinalTimeout = time.Second // with what is left when the filesystem is unmounted
)

// note has it told soon that a file was closed.
func (c *closeReporter) add(ino ids.Ino) {
	c.mu.Lock()
	c.inos = append(c.inos, ino)
	c.count.Store(int32(len(c.inos)))
	c.mu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// closedElsewhere is told that runs of writes at another node are over. So are those of the same files here: who writes on begins a new one, and
// what the other node left is a version (U8). What is written here before this is known, a tenth of a second at most, belongs to that version.
func (f *filesystem) onRemoteClose(inos []ids.Ino) {
	for _, ino := range inos {
		if n := f.nodes.findLive(ino); n != nil && n.file().openRuns.Load() > 0 {
			n.mutableFile().endedRuns.Add(1)
		}
	}
}

// tell submits what was noted.
func (c *closeReporter) flush(ctx context.Context) {
	if c.count.Load() == 0 {
		return
	}
	if c.flushMu.lock(ctx) != nil {
		return // a caller who is being killed
	}
	defer c.flushMu.unlock()
	c.mu.Lock()
	inos := c.inos
	c.inos = nil
	c.count.Store(0)
	c.mu.Unlock()
	for batch := range slices.Chunk(inos, objects.MaxBatch) {
		if _, err := c.f.submit(ctx, c.f.store.DataShard(batch[0]), objects.Closed{Inos: batch}.Encode()); err != nil {
			c.f.throttled.warn("who watches is not told that files were written", "files", len(batch), "error", err)
		}
	}
}

// run tells the others, until the mount is gone.
func (c *closeReporter) run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-c.wake:
			timer := time.NewTimer(closeFlushDelay)
			select {
			case <-ctx.Done():
			case <-timer.C:
				c.flush(ctx)
			}
			timer.Stop()
		}
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeFinalTimeout)
	defer cancel()
	c.flush(last)
}
