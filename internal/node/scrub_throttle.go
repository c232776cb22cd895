package node

import (
	"context"
	"os"
	"sync"
	"syscall"
	"time"

	"dfs/internal/leaf/tasks"
)

// A scrub works in short steps, and pauses for a multiple of the time that they have taken. That adapts to
// any disk and processor, and to the load on them.
const (
	scrubStepBytes = 4 << 20

	busyPauseFactor = 39 // while the node applies operations
	idlePauseFactor = 3  // otherwise, for the scheduled scrub; a command does not pause then

	maxOwed  = 10 * time.Millisecond // of earlier steps, for which a pause makes up
	maxPause = 5 * time.Second
)

// A scrubThrottle lets one replica on a disk scrub at a time, and keeps it out of the way of writers.
type scrubThrottle struct {
	activity func() uint64 // changes with each operation that the node applies or syncs
	turn     chan struct{} // has an element during a step and its pause
	owed     time.Duration // work since the last long pause; guarded by turn
}

// scrubThrottles has a *scrubThrottle for each device number.
type scrubThrottles struct{ byDevice sync.Map }

// of returns the throttle of the disk that has a directory.
func (t *scrubThrottles) of(dir string, activity func() uint64) *scrubThrottle {
	var device uint64 // the scrub itself reports a directory that is missing
	if info, err := os.Stat(dir); err == nil {
		device = info.Sys().(*syscall.Stat_t).Dev
	}
	throttle, _ := t.byDevice.LoadOrStore(device, &scrubThrottle{activity: activity, turn: make(chan struct{}, 1)})
	return throttle.(*scrubThrottle)
}

// do runs a step and then pauses, for idleFactor times as long if it has met no writer. It fails with
// errs.Interrupted if ctx ends before the step.
func (t *scrubThrottle) do(ctx context.Context, idleFactor time.Duration, step func() error) error {
	select {
	case t.turn <- struct{}{}:
		defer func() { <-t.turn }()
	case <-ctx.Done():
		return tasks.Interrupted(ctx)
	}
	began := time.Now()
	before := t.activity()
	err := step()
	took := time.Since(began)
	pause := idleFactor * took
	// A step may fit between two operations of a writer, so the next pause counts that step too.
	t.owed = min(t.owed, maxOwed) + took
	if t.activity() != before {
		pause = busyPauseFactor * t.owed
		t.owed = 0
	}
	if pause > 0 {
		tasks.Sleep(ctx, min(pause, maxPause))
	}
	return err
}

// activity implements scrubThrottle.activity.
func (c *controlAPI) activity() (sum uint64) {
	for _, engine := range c.engines() {
		p := engine.Progress()
		sum += uint64(p.Version) + uint64(p.Durable)
	}
	return sum
}
