package fusefs

import (
	"context"
	"sync"

	"dfs/internal/leaf/errs"
)

// killableMutex may be held across calls to the Store or the kernel, which can block until quorum
// returns. A waiter gives up as waitKillable does. The zero value is unlocked.
type killableMutex struct {
	mu     sync.Mutex
	locked bool
	free   chan struct{} // closed on unlock; nil if there are no waiters
}

// lock acquires the mutex. It fails only if ctx ends first.
func (t *killableMutex) lock(ctx context.Context) error {
	if t.tryLock() {
		return nil
	}
	return waitKillable(ctx, func(ctx context.Context) error {
		for {
			free := t.lockOrWaitChan()
			if free == nil {
				return nil
			}
			select {
			case <-free:
			case <-ctx.Done():
				return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for another call")
			}
		}
	})
}

// tryLock acquires the mutex if it is free, and reports whether it did.
func (t *killableMutex) tryLock() bool {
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
func (t *killableMutex) lockOrWaitChan() (free <-chan struct{}) {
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

func (t *killableMutex) unlock() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.locked = false
	if t.free != nil {
		close(t.free)
		t.free = nil
	}
}
