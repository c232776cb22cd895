package conn

import "time"

// stallCheckInterval is the period of monitorStalls. A blocked reader is detached after one to two
// periods.
const stallCheckInterval = 100 * time.Millisecond

// monitorStalls detaches blocked readers until the connection ends. An inline request can block
// after all if the quorum is lost or its data turns out to be remote. Without a reader, not even an
// INTERRUPT would get through. It parks while the mount is idle.
func (c *Conn) monitorStalls() {
	tick := time.NewTicker(stallCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-c.done:
			return
		case <-tick.C:
		}
		c.monitorParked.Store(true) // first, so that a request that checkStalls misses wakes it
		if !c.checkStalls() {
			tick.Stop()
			select {
			case <-c.done:
			case <-c.wakeMonitor:
			}
			tick.Reset(stallCheckInterval)
		}
		c.monitorParked.Store(false)
	}
}

// checkStalls detaches the readers that serve the same request as at the last call. It reports
// whether any reader is busy.
func (c *Conn) checkStalls() (busy bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, slot := range c.slots {
		unique := slot.busy.Load()
		if unique == slot.lastBusy {
			c.detachBusyLocked(slot, unique)
		}
		slot.lastBusy = unique
		busy = busy || unique != 0
	}
	return busy
}
