package sim

import (
	"context"
	"time"

	"dfs/shards"
	"dfs/shards/gc"
)

// startGC starts a garbage collection that is interleaved with the node's steps. The read checks
// detect whether it deletes too much.
func (m *machine) startGC() {
	if m.node == nil || m.dying || m.gc != nil {
		return
	}
	m.gc = m.node.GC().Begin(nil, func(int) error { return nil })
	if m.gc == nil {
		return
	}
	if m.w.workload.thins && m.w.count.gcRuns%4 == 3 {
		m.gc.Erasure = m.node.GC().NewErasure([]byte("label"))
	}
	m.continueGC(m.gc)
}

func (m *machine) continueGC(s *gc.Run) {
	m.w.after(m.w.delays.schedule(m.w.rng), func() {
		if m.gc != s || m.dying {
			return
		}
		more := true
		if s.Ready() {
			var err error
			if more, err = s.Next(context.Background()); err != nil && !m.diskFaulty {
				m.w.fail("GC on node %d failed: %v", m.id, err)
			}
			m.wake()
		}
		if more {
			m.continueGC(s)
			return
		}
		m.gc = nil
		m.w.count.gcRuns++
		m.w.count.rows += int(s.Rows)
		m.w.count.freed += int(s.Freed)
		m.w.note(m.id, "swept", uint64(s.Rows), uint64(s.Freed))
		if m.w.workload.thins && m.w.count.gcRuns%4 == 1 {
			m.compress()
		}
	})
}

// compress makes a pass of compression, which may leave the node to seal a segment.
func (m *machine) compress() {
	p := m.node.GC().BeginCompression()
	for worked := true; worked && !m.dying; {
		var err error
		if worked, err = p.Next(func(int) error { return nil }); err != nil && !m.diskFaulty {
			m.w.fail("compression on node %d failed: %v", m.id, err)
		}
	}
	m.wake()
}

// gcAll runs a garbage collection to completion on every node.
func (w *world) gcAll() {
	for _, m := range w.present() {
		m.startGC()
	}
	if !w.runUntil(w.now()+time.Minute, func() bool {
		for _, m := range w.present() {
			if m.gc != nil {
				return false
			}
		}
		return true
	}) {
		w.fail("W9: GC did not finish")
	}
}

// space returns the disk usage reported to the node. In runs that discard history, every other
// incarnation is low on space, so that GC seals and compacts segments eagerly and writers are
// throttled. Such an incarnation also starts, and has to catch up, with a full disk.
func (m *machine) space() shards.Disk {
	disk := shards.Disk{Total: 1 << 30, Available: 1 << 29}
	if m.w.workload.thins && (uint32(m.id)+m.incarnation)%2 == 0 {
		disk.Available = 16 << 10
		if m.w.now() < m.fullUntil {
			disk.Available = -40 << 20
		}
	}
	return disk
}
