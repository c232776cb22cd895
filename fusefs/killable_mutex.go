package fusefs

import (
	"context"
	"sync"

	"dfs/internal/errs"
)

// turn is a mutex for what is held while the Store or the kernel is waited for. That may take as long as there is no majority: who
// waits for his turn gives up when he is being killed.
type killableMutex struct {
	mu     sync.Mutex
	locked bool
	free   chan struct{} // closed when it is free again; nil if nobody waits
}

// lock takes the turn. An error means that ctx ended before.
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

// tryLock takes the turn if it is free.
func (t *killableMutex) tryLock() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.locked {
		return false
	}
	t.locked = true
	return true
}

// take is tryLock that returns what is closed when it is worth trying again, or nil.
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
