package shipper

import (
	"context"
	"time"

	"dfs/internal/leaf/tasks"
)

const (
	// throttleStep is how long a full backup works between two pauses.
	throttleStep = 20 * time.Millisecond
	// A run keeps up to two processors busy, and should get only an eighth of a machine on which
	// programs are writing. So with fewer than this many processors, the run must pause.
	processorsPerRun = 2 * 8
)

// pauseFactor returns the length of a pause, as a multiple of the length of a step. The factor is
// at least 1 even with many processors, because the run also competes for the disk.
func pauseFactor(processors int) time.Duration {
	return time.Duration(max(processorsPerRun/processors-1, 1))
}

// A throttle pauses a full backup while programs are writing. The cut fixes the amount of work, so
// the full backup finishes even on a cluster that is always busy. It takes at most factor+1 times
// as long.
//
// Later rounds have no throttle. The longer one round takes, the more changes the next round has.
// So pauses would save no work, and could leave the backup further and further behind.
type throttle struct {
	activity func() uint64 // see Config; nil means no pauses
	factor   time.Duration

	began time.Time // when the present step began
	seen  uint64    // the result of activity at that time
}

// yield pauses if a step is over, and the node has applied operations during that step.
func (t *throttle) yield(ctx context.Context) {
	took := time.Since(t.began)
	if t.activity == nil || took < throttleStep {
		return
	}
	if !t.began.IsZero() && t.activity() != t.seen {
		// A much longer step has mostly waited for the store or for the bandwidth limit. Waiting
		// costs the writers nothing, so it earns no longer pause.
		tasks.Sleep(ctx, t.factor*min(took, 2*throttleStep))
	}
	t.began = time.Now()
	t.seen = t.activity()
}
