package vfs

import (
	"context"
	"sync"
	"time"

	"dfs/internal/fs/lease"
)

// bursts tells programs such as tar and rm -r, whose changes are queued, from scripts and from programs that change a
// file now and then. Those may read the clock after a call and expect history to have it at that time. The zero value is
// ready to use.
type bursts struct{ slots [64]burst } // by process; a collision starts the count again

// A burst is the latest changes of one process.
type burst struct {
	mu       sync.Mutex
	process  uint32
	changes  int
	active   time.Time // of the latest change, plus the waits for the cluster since
	children uint64    // Threads.Children
}

const (
	// BurstChanges is the number of changes in a row, of names or attributes, that a process makes before any is queued.
	BurstChanges = 32
	// burstGap is the longest pause within a burst.
	burstGap = 10 * time.Millisecond
	// After a pause of up to resumeGap, which a busy machine may impose, only resumeChanges are not queued.
	resumeGap, resumeChanges = 250 * time.Millisecond, 4
	// spawnTime is less than it takes to run a program.
	spawnTime = 400 * time.Microsecond
)

// of returns the slot of a caller's process.
func (bs *bursts) of(c *Caller) (b *burst, process uint32) {
	process = c.from.Threads.Process(c.Thread)
	return &bs.slots[int(process)%len(bs.slots)], process
}

// count counts a change, and reports whether it is part of a burst. The threads that the mount cannot see have none.
func (bs *bursts) count(c *Caller) bool {
	b, process := bs.of(c)
	b.mu.Lock()
	defer b.mu.Unlock()
	gap := time.Since(b.active)
	switch {
	case process == 0:
		return false
	case process != b.process, gap > resumeGap, gap > burstGap && b.changes <= BurstChanges:
		b.process = process
		b.changes = 0
	case gap > burstGap:
		b.changes = BurstChanges - resumeChanges
	}
	// A process that runs other programs between its changes is a script, and one of them may be date(1).
	const watchFrom = BurstChanges / 2
	if b.changes == watchFrom || b.changes > watchFrom && gap > spawnTime {
		before := b.children
		b.children = c.from.Threads.Children(c.Thread)
		if b.changes > watchFrom && b.children != before {
			b.changes = 0
		}
	}
	b.changes++
	b.active = time.Now()
	return b.changes > BurstChanges || lease.IsForced()
}

// waiting is called when a caller begins to wait for the cluster. That is no pause, so done discounts it.
// bs may be nil.
func (bs *bursts) waiting(ctx context.Context) (done func()) {
	c, ok := ctx.(*Caller)
	if !ok || bs == nil {
		return func() {}
	}
	b, process := bs.of(c)
	began := time.Now()
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.process != process {
			return
		}
		if now := time.Now(); b.active.Before(began) {
			b.active = b.active.Add(now.Sub(began))
		} else {
			b.active = now
		}
	}
}
