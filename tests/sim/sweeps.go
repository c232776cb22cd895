package sim

import (
	"context"
	"slices"
	"time"

	"dfs/internal/retention"
	"dfs/shards"
)

// sweep has a node give back the space of what is not kept any more, part by part between its steps. The other referees
// say whether anything is missing.
func (m *machine) sweep() {
	if m.node == nil || m.dying || m.sweeping != nil {
		return
	}
	if m.sweeping = m.node.NewSweep(func(int) error { return nil }); m.sweeping != nil {
		m.sweepOn(m.sweeping)
	}
}

func (m *machine) sweepOn(s *shards.Sweep) {
	m.w.after(m.w.delays.schedule(m.w.rng), func() {
		if m.sweeping != s || m.dying {
			return
		}
		more := true
		if s.Ready() {
			var err error
			if more, err = s.Next(context.Background()); err != nil && !m.sick {
				m.w.fail("node %d cannot sweep: %v", m.id, err)
			}
			m.wake()
		}
		if more {
			m.sweepOn(s)
			return
		}
		m.sweeping = nil
		m.w.count.sweeps++
		m.w.count.rows += int(s.Rows)
		m.w.count.freed += int(s.Freed)
		m.w.note(m.id, "swept", uint64(s.Rows), uint64(s.Freed))
	})
}

// sweepAll lets go of all that may go and has all nodes sweep.
func (w *world) sweepAll() {
	for _, m := range w.present() {
		m.sweep()
	}
	if !w.runUntil(w.now()+time.Minute, func() bool {
		for _, m := range w.present() {
			if m.sweeping != nil {
				return false
			}
		}
		return true
	}) {
		w.fail("W9: a sweep does not end")
	}
}

// pins returns the moments that clients of the machine are reading.
func (m *machine) pins() (pins retention.Pins) {
	for _, at := range slices.Sorted(slices.Values(m.using)) {
		pins = append(pins, retention.Pin{At: at, All: true})
	}
	return pins
}

// space is what a node is told about its disk. In every other life it is low, so that sweeps pack
// and seal eagerly and writers are throttled. Such a life starts with a full disk, on which
// the node has to catch up.
func (m *machine) space() shards.Disk {
	disk := shards.Disk{Total: 1 << 30, Room: 1 << 29}
	if m.w.program.thins && (uint32(m.id)+m.life)%2 == 0 {
		if disk.Room = 16 << 10; m.w.now() < m.fullUntil {
			disk.Room = -40 << 20
		}
	}
	return disk
}
