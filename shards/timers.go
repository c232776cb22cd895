package shards

import (
	"sync/atomic"
	"time"

	"dfs/internal/leaf/tasks"
	"dfs/multicast"
)

// timers schedules the steps that no event triggers. Times are those of Config.Monotonic.
type timers struct {
	lastTick         time.Duration
	lastOpen         time.Duration // the last tick that found the view open, or no view yet
	deliveryDeferred bool          // the multicast is delaying deliveries that no caller waits for
	deliveryArmed    atomic.Bool   // the delivery timer is running

	// These are nil unless Run drives the node.
	tick, viewOpen, delivery *time.Timer
}

func (t *timers) start(cfg *Config, wake func()) {
	t.tick = time.AfterFunc(cfg.Heartbeat/2, wake)
	t.viewOpen = time.AfterFunc(cfg.Heartbeat, wake)
	t.delivery = time.AfterFunc(multicast.MaxDeliveryDelay, func() {
		t.deliveryArmed.Store(false)
		wake()
	})
}

func (t *timers) stop() {
	t.tick.Stop()
	t.viewOpen.Stop()
	t.delivery.Stop()
}

// setDeliveryDeferred records whether deliveries are delayed, and if so schedules a step for them.
func (t *timers) setDeliveryDeferred(deferred bool) {
	t.deliveryDeferred = deferred
	if deferred && t.delivery != nil && t.deliveryArmed.CompareAndSwap(false, true) {
		t.delivery.Reset(multicast.MaxDeliveryDelay)
	}
}

// scheduleTick schedules the next tick, at most interval from now. It moves a full interval a little
// toward tasks.Aligned, so that the groups of an idle node come to tick together. A larger step would end
// before the heartbeat is due, and so postpone that.
func (t *timers) scheduleTick(interval, heartbeat time.Duration) {
	if t.tick != nil && interval == heartbeat {
		interval = min(max(tasks.Aligned(interval), interval*15/16), interval)
	}
	resetTimer(t.tick, interval)
}

// resetTimer resets t unless it is nil.
func resetTimer(t *time.Timer, d time.Duration) {
	if t != nil {
		t.Reset(d)
	}
}
