package node

import (
	"context"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
)

// clockSavePeriod is how often the node stores the state of a clock that has not changed. After a
// power failure, the downtime seems longer by up to this much.
const clockSavePeriod = 10 * time.Minute

// clockRecorder stores the state of the node's clock, and tells others when the clock has changed.
type clockRecorder struct {
	*instance

	mu      sync.Mutex
	changes uint64
	saved   time.Time
}

func (k *clockRecorder) run(ctx context.Context) {
	k.clock.Watch(ctx, k.log, func() { k.publish(false) })
	k.publish(true)
}

// publish stores the state if that is due or forced. Clients learn of a change when they reconnect.
func (k *clockRecorder) publish(force bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if changes := k.clock.Changes(); changes != k.changes {
		k.changes = changes
		force = true
		k.clients.server.Disconnect(errClockChanged)
	}
	if force || time.Since(k.saved) >= clockSavePeriod {
		k.saved = time.Now()
		if err := k.data.SaveClock(k.clock.Poll()); err != nil {
			k.log.Warn("failed to store the state of the clock", "err", err)
		}
	}
}

var errClockChanged = errs.New(errs.Unavailable, "the time of the node has changed")

// accept handles control.AcceptClock. The peers follow in the next handshake.
func (k *clockRecorder) accept() {
	step := k.clock.Accept()
	k.log.Warn("the operator has accepted the system clock", "step", step)
	k.publish(true)
	for p := range k.roster.Others() {
		k.fab.Disconnect(p, errClockChanged)
	}
}
