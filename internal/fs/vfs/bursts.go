package vfs

import (
	"context"
	"sync"
	"time"

	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/tasks"
)

// bursts decides which processes may have their changes queued (U32). The zero value is ready to
// use.
//
// History shows a queued change only from the time of its delivery, which is after the call has
// returned. A script might create a file, run date(1), and later expect to find the file in history
// at that time. So the mount queues only for programs such as tar and rm -r, which make many
// changes in quick succession and run no other program in between.
type bursts struct {
	scheduler *tasks.Scheduler
	slots     [64]burst // by process; a collision starts the count again
}

// A burst is the latest changes of one process.
type burst struct {
	mu       sync.Mutex
	process  uint32
	changes  int
	active   time.Duration // of the latest change, plus the waits for the cluster since
	children uint64        // Threads.Children
	begun    bool          // the process has been in a burst, and has made only short pauses since

	thread uint32        // of the latest change; 0 if delay is unknown
	delay  time.Duration // Threads.RunDelay at that change
}

const (
	// BurstChanges is how many changes of names or attributes a process must make in a row before
	// its further changes are queued.
	BurstChanges = 32
	// burstGap is the longest pause within a burst.
	burstGap = 10 * time.Millisecond
	// A busy machine may interrupt a burst. After a pause of up to resumeGap, the process needs
	// only resumeChanges changes, instead of BurstChanges, until its changes are queued again.
	resumeGap, resumeChanges = 250 * time.Millisecond, 4
	// spawnTime is less than the time that it takes to run a program. After a shorter pause, count
	// need not check for child processes.
	spawnTime = 400 * time.Microsecond
)

// of returns the slot of a caller's process.
func (bs *bursts) of(c *state.Caller) (b *burst, process uint32) {
	process = c.Threads().Process(c.Thread)
	return &bs.slots[int(process)%len(bs.slots)], process
}

// count counts a change, and reports whether the change is part of a burst. A thread that the mount
// cannot see, as in another PID namespace, is never in a burst.
func (bs *bursts) count(c *state.Caller) bool {
	b, process := bs.of(c)
	b.mu.Lock()
	defer b.mu.Unlock()
	if process == 0 {
		return false
	}
	gap := bs.scheduler.Now() - b.active
	pause := gap
	if process == b.process {
		pause -= b.delaySinceChange(c)
	} else {
		b.thread = 0
	}
	switch {
	case process != b.process, pause > resumeGap, pause > burstGap && !b.begun:
		b.process = process
		b.changes = 0
		b.begun = false
	case pause > burstGap:
		b.changes = BurstChanges - resumeChanges
	}
	// A process that runs other programs between its changes is a script, and one of them may be date(1).
	const watchFrom = BurstChanges / 2
	if b.changes == watchFrom || b.changes > watchFrom && gap > spawnTime {
		before := b.children
		b.children = c.Threads().Children(c.Thread)
		if b.changes > watchFrom && b.children != before {
			b.changes = 0
			b.begun = false
		}
	}
	b.changes++
	b.begun = b.begun || b.changes > BurstChanges
	b.active = bs.scheduler.Now()
	return b.changes > BurstChanges || outbox.IsForced()
}

// delaySinceChange returns for how long a caller's thread has waited for a processor since the
// previous change of its process, or 0 if another thread made that change.
//
// That wait is no pause of the program. Beside a few busy loops, tar often waits for longer than
// burstGap, and would lose write-back when the machine can least afford direct changes. The delay
// is read at every change, and not only after a long gap. Otherwise the short delays of a long
// burst would add up, and hide a later sleep.
func (b *burst) delaySinceChange(c *state.Caller) (delay time.Duration) {
	total := c.Threads().RunDelay(c.Thread)
	if c.Thread == b.thread {
		delay = max(total-b.delay, 0)
	}
	b.thread = c.Thread
	b.delay = total
	return delay
}

// waiting is called when a caller begins to wait for the cluster, and done when the wait is over.
// The wait does not count as a pause of the process. Otherwise no burst could begin on a link whose
// round trip exceeds burstGap. bs may be nil.
func (bs *bursts) waiting(ctx context.Context) (done func()) {
	c, ok := ctx.(*state.Caller)
	if !ok || bs == nil {
		return func() {}
	}
	b, process := bs.of(c)
	began := bs.scheduler.Now()
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.process != process {
			return
		}
		if now := bs.scheduler.Now(); b.active < began {
			b.active += now - began
		} else {
			b.active = now
		}
	}
}
