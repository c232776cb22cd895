package sim

import (
	"math/rand/v2"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/nvm/nvmtest"
)

// faults injects the faults of a run, each kind at its own rate.
type faults struct {
	w    *world
	rng  *rand.Rand // used only for membership changes
	on   bool
	kind []action
	// provoked is the probability, in eighths, that a view change triggers another fault. The
	// protocol is most vulnerable then.
	provoked int
	points   points
	demoted  int      // calls of demote that took effect
	offline  *machine // machine in a long outage, if any
	undo     []func() // idempotent functions that end the temporary faults
}

// during schedules undo to end a temporary fault after d, or when the cluster is healed.
func (f *faults) during(d time.Duration, undo func()) {
	f.undo = append(f.undo, undo)
	f.w.after(d, undo)
}

// action is a named fault or probe.
type action struct {
	what  string
	every time.Duration // mean interval
	fn    func()
}

// newFaults enables a random subset of the fault kinds, so that each is also tested with few
// others.
func newFaults(w *world) *faults {
	f := &faults{w: w, rng: rand.New(rand.NewPCG(w.seed, 0xc0f)), provoked: pick(w.rng, 0, 1, 3, 6)}
	f.points.share = pick(w.rng, 0, 0, 100, 25, 8)
	all := []action{
		{"clog", 2 * time.Second, f.clog},
		{"break", 2 * time.Second, f.breakLink},
		{"cut", 2 * time.Second, f.partitionLink},
		{"pause", 2 * time.Second, f.pause},
		{"isolate", 3 * time.Second, func() { f.isolate(f.randomMachine()) }},
		{"swizzle", 4 * time.Second, f.swizzle},
		{"flap", 3 * time.Second, f.flap},
		{"kill", 2 * time.Second, func() { f.crash(f.randomMachine(), false) }},
		{"power", 4 * time.Second, func() { f.crash(f.randomMachine(), true) }},
		{"kill all", 8 * time.Second, func() { f.crashAll(false) }},
		{"power all", 6 * time.Second, func() { f.crashAll(true) }},
		{"flush", 700 * time.Millisecond, func() { f.randomMachine().flushIndex() }},
		{"bad sync", 6 * time.Second, func() { f.badDisk(nvmtest.Persist) }},
		{"bad write", 6 * time.Second, func() { f.badDisk(nvmtest.Write) }},
		{"bad files", 6 * time.Second, f.badFiles},
		{"full", 4 * time.Second, f.full},
		{"clock", 3 * time.Second, f.clock},
		{"clock step", 4 * time.Second, f.clockStep},
		{"slow disk", 3 * time.Second, f.slowDisk},
	}
	rate := pick(w.rng, 1, 1, 2, 6)
	share := 1 + w.rng.IntN(4)
	for _, t := range all {
		if w.rng.IntN(4) < share {
			t.every /= time.Duration(rate)
			f.kind = append(f.kind, t)
		}
	}
	if w.spares > 0 {
		f.kind = append(f.kind, action{"join", time.Second, f.join}, action{"storm", 4 * time.Second, f.storm},
			action{"leave", 700 * time.Millisecond, f.leave}, action{"replace", 500 * time.Millisecond, f.replace})
	}
	if w.workload.thins {
		f.kind = append(f.kind, action{"sweep", 300 * time.Millisecond, func() { f.randomMachine().startGC() }})
	}
	if w.catchUp > 0 {
		f.kind = append(f.kind, action{"away", time.Second, f.longOutage})
	}
	if w.rots {
		f.kind = append(f.kind, action{"bit rot", 100 * time.Millisecond, f.bitRot})
	}
	if rand.New(rand.NewPCG(w.seed, 0x4a7d)).IntN(8) == 0 { // separate stream, to preserve existing seeds
		f.kind = append(f.kind, action{"hang", 3 * time.Second, f.hang})
	}
	if w.crawls() {
		f.kind = append(f.kind, action{"crawl", 2 * time.Second, f.crawl}, action{"demote", time.Second, f.demote})
	}
	return f
}

// begin starts fault injection and returns the time at which it should end.
func (f *faults) begin() time.Duration {
	f.on = true
	for _, t := range f.kind {
		f.next(t)
	}
	return time.Second + time.Duration(f.w.rng.Int64N(int64(9*time.Second)))
}

func (f *faults) next(t action) {
	f.w.after(about(f.w.rng, t.every), func() {
		if f.on {
			f.w.note(0, t.what, 0, 0)
			t.fn()
			f.next(t)
		}
	})
}

// provoke may inject a fault into the view change in progress.
func (f *faults) provoke() {
	if !f.on || f.w.rng.IntN(8) >= f.provoked {
		return
	}
	fn := pick(f.w.rng, f.breakLink, f.partitionLink, f.clog, f.pause, f.full, f.slowDisk, f.flap,
		func() { f.isolate(f.randomMachine()) },
		func() { f.crash(f.randomMachine(), false) },
		func() { f.crash(f.randomMachine(), true) },
		func() { f.crashAll(f.w.rng.IntN(2) == 0) })
	f.w.after(about(f.w.rng, pick[time.Duration](f.w.rng, 1, 5, 20)*(f.w.delays.link+f.w.delays.wakeup)), func() {
		if f.on {
			f.w.note(0, "provoked", 0, 0)
			fn()
		}
	})
}

// end stops the faults and heals everything.
func (f *faults) end() {
	f.on = false
	f.w.delays.stabilize()
	f.w.net.DisableEarly()
	for _, undo := range f.undo {
		undo()
	}
	for _, m := range f.w.present() {
		m.pausedUntil = 0
		m.hungUntil = 0
		m.offset = min(max(m.offset, -clockBound), clockBound)
		m.heal()
		if m.up() {
			m.stepBy(f.w.now())
		} else {
			m.start()
		}
	}
	if f.w.rng.IntN(4) == 0 {
		// Inject one last fault, whose effects no later fault can mask.
		f.badDisk(pick(f.w.rng, nvmtest.Persist, nvmtest.Write))
	}
}

func (f *faults) randomMachine() *machine { return pick(f.w.rng, f.w.present()...) }

// downtime returns a random time until a crashed process restarts.
func (f *faults) downtime() time.Duration {
	return about(f.w.rng, pick(f.w.rng, 5*time.Millisecond, 300*time.Millisecond))
}

// clockBound is the maximum clock offset, which real nodes check against each other.
const clockBound = 500 * time.Millisecond

func (f *faults) crash(m *machine, power bool) {
	if !m.up() && !power {
		return
	}
	m.crash(power)
	m.offset = f.w.delays.offset(f.w.rng)
	f.restart(m, power)
}

func (f *faults) restart(m *machine, power bool) {
	wait := f.downtime()
	if !f.on {
		wait = min(wait, time.Second) // after healing, do not block readers of data that only m has
	}
	incarnation, outages := m.incarnation, m.outages
	f.w.after(wait, func() {
		if m.incarnation == incarnation && m.outages == outages {
			m.heal()
			if f.on && f.w.rng.IntN(6) == 0 {
				f.failDiskOp(m, pick(f.w.rng, nvmtest.Open, nvmtest.List, nvmtest.Read, nvmtest.Create,
					nvmtest.Remove, nvmtest.Sync, nvmtest.Write, nvmtest.Persist))
			}
			m.start()
		}
	})
}

// longOutage keeps a machine down until its peers have advanced and compacted their logs, so that
// it may need a state transfer.
func (f *faults) longOutage() {
	m := f.randomMachine()
	if view := f.w.changes.newest; f.offline != nil || !m.up() || m.dying || len(view.Members) < 3 {
		return
	}
	f.offline = m
	m.crash(false)
	incarnation, outages, began, had := m.incarnation, m.outages, f.w.now(), len(f.w.order.entries)
	var look func()
	look = func() {
		if f.on && len(f.w.order.entries) < had+60 && f.w.now() < began+5*time.Second {
			f.w.after(50*time.Millisecond, look)
			return
		}
		f.w.after(f.w.catchUp, func() {
			for _, o := range f.w.present() {
				o.startGC()
			}
		})
		f.w.after(f.w.catchUp+200*time.Millisecond, func() {
			f.offline = nil
			if m.incarnation == incarnation && m.outages == outages {
				m.start()
			}
		})
	}
	look()
}

// crashAll takes all machines down, at once or one after the other.
func (f *faults) crashAll(power bool) {
	spread := pick(f.w.rng, 0, 0, 2*time.Millisecond, 200*time.Millisecond)
	for _, m := range f.w.present() {
		f.w.after(about(f.w.rng, spread), func() {
			if f.on {
				f.crash(m, power)
			}
		})
	}
}

// afterFailure restarts a process that stopped with an error.
func (f *faults) afterFailure(m *machine) { f.crash(m, f.on && f.w.rng.IntN(3) == 0) }

// pause pauses a random machine. Half of the time, remote writes still reach its memory, as with
// RDMA.
func (f *faults) pause() {
	f.stop(f.randomMachine(), about(f.w.rng, pick(f.w.rng, 10*time.Millisecond, 300*time.Millisecond, 2*time.Second)))
}

// stop pauses m for d.
func (f *faults) stop(m *machine, d time.Duration) {
	if f.w.rng.IntN(2) == 0 {
		f.w.net.Pause(m.id)
		f.during(d, func() { f.w.net.Resume(m.id) })
	}
	m.pausedUntil = max(m.pausedUntil, f.w.now()+d)
}

// clog temporarily stalls one direction of a link.
func (f *faults) clog() {
	a, b := f.randomMachine(), f.randomMachine()
	if !f.w.net.Connected(a.id, b.id) {
		return
	}
	f.w.net.Clog(a.id, b.id)
	f.during(about(f.w.rng, pick(f.w.rng, 20*time.Millisecond, 500*time.Millisecond)), func() {
		f.w.net.Unclog(a.id, b.id)
	})
}

// partitionLink stalls a link, which breaks if the stall outlasts its timeout.
func (f *faults) partitionLink() {
	a, b := f.randomMachine(), f.randomMachine()
	if !f.w.net.Connected(a.id, b.id) {
		return
	}
	f.w.count.breaks++
	f.w.net.Partition(a.id, b.id, int64(about(f.w.rng, 100*time.Millisecond)))
	f.during(about(f.w.rng, 200*time.Millisecond), func() { f.w.net.Heal(a.id, b.id) })
}

// breakLink breaks a connection and drops the data in flight.
func (f *faults) breakLink() {
	a, b := f.randomMachine(), f.randomMachine()
	if f.w.net.Connected(a.id, b.id) {
		f.w.count.breaks++
		f.w.net.Break(a.id, b.id)
	}
}

// badDisk fails one of the next disk operations of the given kind on a random machine.
func (f *faults) badDisk(verb nvmtest.Verb) { f.failDiskOp(f.randomMachine(), verb) }

func (f *faults) failDiskOp(m *machine, verb nvmtest.Verb) {
	m.diskFaulty, m.writeFailed = true, true
	m.disk.FailNth(f.w.rng.IntN(3), errs.IO, f.w.rng.IntN(2) == 0, func(op nvmtest.Op) bool { return op.Verb == verb })
}

// badFiles makes saving the view state and the timestamp floor fail until the process exits.
func (f *faults) badFiles() {
	m := f.randomMachine()
	m.diskFaulty, m.badFiles = true, true
}

// full temporarily fills a disk. File creation fails, and in half of the cases so do writes.
func (f *faults) full() {
	m := f.randomMachine()
	if m.diskFaulty {
		return
	}
	m.diskFaulty = true
	m.disk.SetCapacity(0)
	if f.w.rng.IntN(2) == 0 {
		m.disk.SetHook(func(op nvmtest.Op) (int, error) {
			if op.Verb == nvmtest.Write && op.Name != "mark" && f.w.rng.IntN(3) > 0 {
				return f.w.rng.IntN(op.Len), errs.New(errs.NoSpace, "injected: %v", op)
			}
			return 0, nil
		})
	}
	incarnation := m.incarnation
	f.w.after(about(f.w.rng, time.Second), func() {
		if m.incarnation == incarnation {
			m.heal()
		}
	})
}

// clock gives a random machine a new clock offset.
func (f *faults) clock() { f.randomMachine().offset = f.w.delays.offset(f.w.rng) }

// hang blocks a disk's syncs without an error, for less or more time than the cluster tolerates.
func (f *faults) hang() {
	m := f.randomMachine()
	m.hungUntil = f.w.now() + about(f.w.rng, pick(f.w.rng, time.Second, 10*suspectAfter, 20*suspectAfter))
}

// slowDisk changes the sync latency of all disks.
func (f *faults) slowDisk() {
	f.w.delays.disk = pick(f.w.rng, 10*time.Microsecond, 2*time.Millisecond, 200*time.Millisecond)
}
