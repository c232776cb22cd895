package fusefs

import (
	"context"
	"sync"

	"dfs/internal/errs"
)

// turn is a mutex for what is held while the Store or the kernel is waited for. That may take as long as there is no majority: who
// waits for his turn gives up when he is being killed.
type turn struct {
	mu    sync.Mutex
	taken bool
	free  chan struct{} // closed when it is free again; nil if nobody waits
}

// lock takes the turn. An error means that ctx ended before.
func (t *turn) lock(ctx context.Context) error {
	if t.tryLock() {
		return nil
	}
	return patiently(ctx, func(ctx context.Context) error {
		for {
			free := t.take()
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
func (t *turn) tryLock() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.taken {
		return false
	}
	t.taken = true
	return true
}

// take is tryLock that returns what is closed when it is worth trying again, or nil.
func (t *turn) take() (free <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.taken {
		t.taken = true
		return nil
	}
	if t.free == nil {
		t.free = make(chan struct{})
	}
	return t.free
}

func (t *turn) unlock() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.taken = false
	if t.free != nil {
		close(t.free)
		t.free = nil
	}
}
