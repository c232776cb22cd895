package state

import (
	"context"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// Tasks counts the goroutines that finish work after a request has returned. A live
// upgrade waits for them. The zero value is ready to use.
type Tasks struct {
	Scheduler *tasks.Scheduler

	running atomic.Int64
}

// Start runs task in a new goroutine.
func (b *Tasks) Start(task func()) {
	b.running.Add(1)
	b.Scheduler.Go(func() {
		defer b.running.Add(-1)
		task()
	})
}

type backgroundKey struct{}

// AsBackground returns a context for which IsBackground is true.
func AsBackground(ctx context.Context) context.Context {
	return context.WithValue(ctx, backgroundKey{}, true)
}

// IsBackground reports whether a call to the Store with this context is housekeeping, such as an
// atime update. A background operation takes effect after the state of the namespace that the mount
// has read. It has no order relative to the mount's other operations, so it does not delay them. A
// background operation on a data shard fails if the shard's group goes down.
func IsBackground(ctx context.Context) bool { return ctx.Value(backgroundKey{}) != nil }

// RunBatched calls flush one delay after each poke of wake, until ctx ends. It then calls flush a
// last time, limited to finalTimeout.
func RunBatched(
	ctx context.Context, s *tasks.Scheduler, wake <-chan struct{}, delay, finalTimeout time.Duration,
	flush func(context.Context),
) {
	for s.Select(ctx, 0, wake, nil, nil) && s.Sleep(ctx, delay) == nil {
		flush(ctx)
	}
	final, cancel := s.WithTimeout(context.WithoutCancel(ctx), finalTimeout)
	defer cancel()
	flush(final)
}

// Wait waits until no task is running.
func (b *Tasks) Wait(ctx context.Context) error {
	for b.running.Load() > 0 {
		if b.Scheduler.Sleep(ctx, time.Millisecond) != nil {
			return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting until files are closed")
		}
	}
	return nil
}
