package maintenance

import (
	"context"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

const (
	idleAfter  = 5 * time.Second // without operations, a task slows down to idlePeriod
	idlePeriod = time.Second
)

// activity tells the tasks of a replica whether it applies operations.
type activity struct {
	scheduler *tasks.Scheduler
	next      atomic.Pointer[chan struct{}] // closed by the next operation; nil until a task asks for it
}

// onApply is an engine callback.
func (a *activity) onApply(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) {
	if a.next.Load() != nil {
		close(*a.next.Swap(nil))
	}
}

// nextOperation returns a channel that is closed when the next operation is applied.
func (a *activity) nextOperation() <-chan struct{} {
	for {
		if c := a.next.Load(); c != nil {
			return *c
		}
		if c := make(chan struct{}); a.next.CompareAndSwap(nil, &c) {
			return c
		}
	}
}

// poll is tasks.Every for a task that follows the operations of the replica. It slows down while there are
// none and fn reports that it is not busy, and returns to period with the next operation.
func (a *activity) poll(ctx context.Context, period time.Duration, fn func() (busy bool)) {
	for quiet, next := time.Duration(0), a.nextOperation(); ; quiet += period {
		if quiet < idleAfter || a.scheduler.Select(ctx, a.scheduler.Aligned(idlePeriod), next, nil, nil) {
			_ = a.scheduler.Sleep(ctx, a.scheduler.Aligned(period))
		}
		if ctx.Err() != nil {
			return
		}
		if tasks.Closed(next) {
			quiet = 0
			next = a.nextOperation()
		}
		if fn() {
			quiet = 0
		}
	}
}
