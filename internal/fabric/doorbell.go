package fabric

import "sync/atomic"

// Doorbell selects the goroutine that runs an event loop. At most one goroutine, the worker, runs
// it at a time, and every ring is followed by an iteration that starts after the ring.
//
// Waking a goroutine, especially on another CPU, costs more than a typical iteration. An otherwise
// idle goroutine should therefore call RingAndRun and run the loop itself; a busy one should call
// Ring. One dedicated goroutine, the owner, receives from Handoff and does all remaining work.
type Doorbell struct {
	rings    atomic.Int64  // nonzero while there is a worker; each ring increments it
	handoff  chan struct{} // makes the owner the worker
	stopping atomic.Bool   // set by Stop before its ring; the worker must hand off to the owner
}

// NewDoorbell returns a doorbell whose initial worker is the caller. Run releases that role.
func NewDoorbell() *Doorbell {
	d := &Doorbell{handoff: make(chan struct{}, 1)}
	d.rings.Store(1)
	return d
}

// Ring signals new work and wakes the owner if there is no worker. It never blocks.
func (d *Doorbell) Ring() {
	if d.rings.Add(1) == 1 {
		d.handoff <- struct{}{} // cannot block: there is only one worker
	}
}

// RingAndRun signals new work and, if there is no worker, calls work on the calling goroutine.
// After maxRuns calls it hands any remaining work to the owner.
func (d *Doorbell) RingAndRun(work func() (again bool), maxRuns int) {
	if d.rings.Add(1) == 1 && !d.tryRun(work, maxRuns) {
		d.handoff <- struct{}{}
	}
}

// Handoff returns the channel on which the owner waits. A receive makes the owner the worker, and
// it must then call Run.
func (d *Doorbell) Handoff() <-chan struct{} { return d.handoff }

// Run calls work until it returns false and no ring arrived during the call, then releases the
// worker role. The caller must be the worker.
func (d *Doorbell) Run(work func() (again bool)) {
	for !d.tryRun(work, 1<<30) {
	}
}

// Rung reports whether the doorbell rang since the previous call. It is for a caller that keeps the
// worker role permanently and schedules the work itself, such as a simulator.
func (d *Doorbell) Rung() bool { return d.rings.Swap(1) > 1 }

// Stop waits for the current worker to finish and prevents all further work. Only the owner may
// call it, and not while it is the worker.
func (d *Doorbell) Stop() {
	d.stopping.Store(true)
	if d.rings.Add(1) > 1 {
		<-d.handoff
	}
}

// tryRun calls work at most maxRuns times. It reports whether it finished all work and released the
// worker role.
func (d *Doorbell) tryRun(work func() (again bool), maxRuns int) bool {
	for range maxRuns {
		seen := d.rings.Load()
		if d.stopping.Load() {
			return false
		}
		if !work() && d.rings.CompareAndSwap(seen, 0) {
			return true
		}
	}
	return false
}
