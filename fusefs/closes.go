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
type closes struct {
	f    *filesystem
	wake chan struct{}
	open atomic.Int32 // len(inos), so that the common case takes no lock

	sending turn // held from when inos are taken until they are submitted
	mu      sync.Mutex
	inos    []ids.Ino
}

const (
	closeDelay    = 100 * time.Millisecond
	closePatience = time.Second // with what is left when the filesystem is unmounted
)

// note has it told soon that a file was closed.
func (c *closes) note(ino ids.Ino) {
	c.mu.Lock()
	c.inos = append(c.inos, ino)
	c.open.Store(int32(len(c.inos)))
	c.mu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// closedElsewhere is told that runs of writes at another node are over. So are those of the same files here: who writes on begins a new one, and
// what the other node left is a version (U8). What is written here before this is known, a tenth of a second at most, belongs to that version.
func (f *filesystem) closedElsewhere(inos []ids.Ino) {
	for _, ino := range inos {
		if n := f.nodes.known(ino); n != nil && n.file().runs.Load() > 0 {
			n.use().closed.Add(1)
		}
	}
}

// tell submits what was noted.
func (c *closes) tell(ctx context.Context) {
	if c.open.Load() == 0 {
		return
	}
	if c.sending.lock(ctx) != nil {
		return // a caller who is being killed
	}
	defer c.sending.unlock()
	c.mu.Lock()
	inos := c.inos
	c.inos = nil
	c.open.Store(0)
	c.mu.Unlock()
	for some := range slices.Chunk(inos, objects.MaxBatch) {
		if _, err := c.f.submit(ctx, c.f.store.DataShard(some[0]), objects.Closed{Inos: some}.Encode()); err != nil {
			c.f.limited.warn("who watches is not told that files were written", "files", len(some), "error", err)
		}
	}
}

// run tells the others, until the mount is gone.
func (c *closes) run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-c.wake:
			pause := time.NewTimer(closeDelay)
			select {
			case <-ctx.Done():
			case <-pause.C:
				c.tell(ctx)
			}
			pause.Stop()
		}
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), closePatience)
	defer cancel()
	c.tell(last)
}
