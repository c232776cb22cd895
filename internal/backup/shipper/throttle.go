package shipper

import (
	"context"
	"time"

	"dfs/internal/leaf/tasks"
)

const (
	// throttleStep is how long a full backup works between two pauses.
	throttleStep = 20 * time.Millisecond
	// A run keeps up to two processors busy. Beside writers, it should get only an eighth of the machine.
	processorsPerRun = 2 * 8
)

// pauseFactor returns how many times as long as a step its pause is. It is at least 1, for the sake of the disk.
func pauseFactor(processors int) time.Duration {
	return time.Duration(max(processorsPerRun/processors-1, 1))
}

// A throttle keeps a full backup out of the way of writers. The work of a full backup is fixed by its cut, so it
// ends on a cluster that is always busy too, and takes at most factor+1 times as long.
//
// The rounds after it have no throttle. Their work grows with the time that they take, so pauses would spare the
// writers none of it, and could leave the backup further and further behind.
type throttle struct {
	activity func() uint64 // see Config; nil means no pauses
	factor   time.Duration

	began time.Time // of the present step
	seen  uint64    // the activity then
}

// yield pauses if a step is over, and the node has applied operations during it.
func (t *throttle) yield(ctx context.Context) {
	took := time.Since(t.began)
	if t.activity == nil || took < throttleStep {
		return
	}
	if !t.began.IsZero() && t.activity() != t.seen {
		// A much longer step has waited for the store or the limit, which costs the writers nothing.
		tasks.Sleep(ctx, t.factor*min(took, 2*throttleStep))
	}
	t.began = time.Now()
	t.seen = t.activity()
}
