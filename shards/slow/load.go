package slow

import (
	"slices"
	"time"
)

const (
	// A member is slow at slowFactor times its peers' cost, and has recovered below
	// recoveredFactor.
	slowFactor, recoveredFactor = 8, 4
	// slowWindows is the number of consecutive slow windows after which a member is slow.
	slowWindows = 4
	// highBusy is the Load.Busy from which a member's CPU may be limiting the others.
	highBusy = time.Second / 3
	// lightLoad is a log rate at which the cost of a sync does not yet depend on its size.
	lightLoad = 1 << 20
)

// meter measures the local Load.
type meter struct {
	last Load // of the last complete window

	start        time.Duration // of the current window
	busy, synced time.Duration // total time of each activity in the window
	syncs        int
	logged       uint64
}

// finish ends the current window, and reports whether a sync finished in it.
func (m *meter) finish(now time.Duration) (sawSync bool) {
	length := now - m.start
	load := Load{
		Sync:   m.last.Sync,
		Busy:   time.Duration(min(1, m.busy.Seconds()/length.Seconds()) * float64(time.Second)),
		Logged: rateOf(m.logged, length),
	}
	sawSync = m.syncs > 0
	if sawSync {
		load.Sync = m.synced / time.Duration(m.syncs)
	}
	*m = meter{last: load, start: now}
	return sawSync
}

// exceeds reports whether cost(own) is more than factor times the cost of at least need of peers.
// A peer that logs less has its cost scaled up in proportion.
func exceeds(own Load, peers []Load, need int, factor float64, cost func(Load) time.Duration) bool {
	faster := slices.DeleteFunc(slices.Clone(peers), func(p Load) bool {
		scale := max(1, (float64(own.Logged)+lightLoad)/(float64(p.Logged)+lightLoad))
		return float64(cost(own)) <= factor*scale*float64(cost(p))
	})
	return len(faster) >= max(1, need)
}

func syncCost(l Load) time.Duration { return l.Sync }
func cpuCost(l Load) time.Duration  { return l.Busy }

// tickLoad ends the measurement window if it is due, and compares it with the members' reports.
func (d *Detector) tickLoad(in *Input) {
	if in.Now-d.meter.start < d.cfg.window() {
		return
	}
	sawSync := d.meter.finish(in.Now)
	var peers []Load
	for _, p := range in.Peers {
		if r := d.report(p.Node, in.Now); r != nil && r.View != 0 {
			peers = append(peers, r.Load)
		}
	}
	own := d.meter.last
	need := majority(in) - 1
	factor := float64(slowFactor)
	if d.probation.active {
		need = (len(peers) + 1) / 2
		factor = recoveredFactor
	}
	highSync := sawSync && own.Sync >= d.cfg.highSync()
	highCPU := own.Busy >= highBusy
	d.slowCPU = extend(d.slowCPU, highCPU && exceeds(own, peers, need, factor, cpuCost))
	// A window within one long sync is no evidence either way, but one without any sync ends the
	// streak.
	if sawSync || in.Syncing == 0 {
		d.slowDisk = extend(d.slowDisk, highSync && exceeds(own, peers, need, factor, syncCost))
	}
	if in.View != 0 && (highSync || highCPU || d.slowDisk > 0) {
		d.alertUntil = in.Now + 2*d.cfg.Timeout
	}
}

func extend(streak int, continues bool) int {
	if continues {
		return streak + 1
	}
	return 0
}

// ownCause returns the local resource that has been slow for slowWindows, or None. A node that is
// short of CPU time also sees its syncs finish late.
func (d *Detector) ownCause() Cause {
	switch {
	case d.slowCPU >= slowWindows:
		return CPU
	case d.slowDisk >= slowWindows && d.slowCPU > 0:
		return CPU
	case d.slowDisk >= slowWindows:
		return Disk
	}
	return None
}
