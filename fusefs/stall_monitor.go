package fusefs

import "time"

// stallCheckInterval is the period of monitorStalls. A blocked reader is detached after one to two
// periods.
const stallCheckInterval = 100 * time.Millisecond

// monitorStalls detaches blocked readers until the connection ends. An inline request can block
// after all if the quorum is lost or its data turns out to be remote. Without a reader, not even an
// INTERRUPT would get through. It parks while the mount is idle.
func (l *loop) monitorStalls() {
	tick := time.NewTicker(stallCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-l.done:
			return
		case <-tick.C:
		}
		l.monitorParked.Store(true) // first, so that a request that checkStalls misses wakes it
		if !l.checkStalls() {
			tick.Stop()
			select {
			case <-l.done:
			case <-l.wakeMonitor:
			}
			tick.Reset(stallCheckInterval)
		}
		l.monitorParked.Store(false)
	}
}

// checkStalls detaches the readers that serve the same request as at the last call. It reports
// whether any reader is busy.
func (l *loop) checkStalls() (busy bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, slot := range l.slots {
		unique := slot.busy.Load()
		if unique == slot.lastBusy {
			l.detachBusyLocked(slot, unique)
		}
		slot.lastBusy, busy = unique, busy || unique != 0
	}
	return busy
}
