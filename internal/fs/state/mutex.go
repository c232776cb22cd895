package state

import (
	"context"
	"sync"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// A Mutex may be held across calls to the Store or the kernel, which can block until a quorum
// returns. A process that waited for a sync.Mutex meanwhile could not even be killed. A waiter for
// a Mutex gives up as in WaitKillable. The zero value is unlocked.
type Mutex struct {
	Scheduler *tasks.Scheduler // nil for the Go runtime

	mu     sync.Mutex
	locked bool
	free   chan struct{} // closed on unlock; nil if there are no waiters
}

// Lock acquires the mutex. It fails only if ctx ends first.
func (t *Mutex) Lock(ctx context.Context) error {
	if t.TryLock() {
		return nil
	}
	return WaitKillable(ctx, func(ctx context.Context) error {
		for {
			free := t.lockOrWaitChan()
			if free == nil {
				return nil
			}
			if t.Scheduler.Wait(ctx, free) != nil {
				return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for another call")
			}
		}
	})
}

// TryLock acquires the mutex if it is free, and reports whether it did.
func (t *Mutex) TryLock() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.locked {
		return false
	}
	t.locked = true
	return true
}

// lockOrWaitChan acquires the mutex and returns nil, or returns a channel that the next unlock
// closes.
func (t *Mutex) lockOrWaitChan() (free <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.locked {
		t.locked = true
		return nil
	}
	if t.free == nil {
		t.free = make(chan struct{})
	}
	return t.free
}

// Unlock releases the mutex. Any goroutine may call it.
func (t *Mutex) Unlock() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.locked = false
	if t.free != nil {
		close(t.free)
		t.free = nil
	}
}
