package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/nvm/nvmtest"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// flip is a bit of the data of a record that is not as it was written.
type flip struct {
	version ids.Version
	lsn     versionlog.LSN
	size    int // of the data
	file    string
	off     int64
	bits    byte
	good    byte // the byte as it was
	gone    bool // nobody needs the data any more, so nobody repairs it
	head    bool // it is in the head
}

// there reports whether the bit was not repaired.
func (f *flip) there(m *machine) bool { return f.on(m.disk, m.w.segmentSize) }

// on reports whether the bit is wrong on a disk. In a segment that was packed it is not: what was needed was repaired before.
func (f *flip) on(disk *nvmtest.CrashableDir, segmentSize int64) bool {
	return disk.Size(f.file) == segmentSize && disk.FlipBits(f.file, f.off, 0) == f.good^f.bits
}

// mend takes off what was repaired.
func (m *machine) mend() {
	if len(m.rot) == 0 {
		return
	}
	durable := m.disk.Crash(rand.New(nvmtest.DurableOnly{})) // a repair may be under way
	m.rot = slices.DeleteFunc(m.rot, func(f flip) bool {
		if f.there(m) || f.on(durable, m.w.segmentSize) {
			return false
		}
		m.w.count.repaired++
		return true
	})
}

// headless reports whether the head of a record has rotten, so that what was there has to be got from others first.
func (m *machine) headless() bool {
	return slices.ContainsFunc(m.rot, func(f flip) bool { return f.head && f.there(m) })
}

// unrotten undoes on a copy of a machine's disk what rot did. A referee that reads a log wants to see what was written.
func (m *machine) unrotten(disk *nvmtest.CrashableDir) *nvmtest.CrashableDir {
	for _, f := range m.rot {
		if f.on(disk, m.w.segmentSize) {
			disk.FlipBits(f.file, f.off, f.bits)
		}
	}
	return disk
}

// withoutRot is the log, or another one on a copy of the disk on which nothing is rotten.
func (m *machine) withoutRot(log *versionlog.Log) *versionlog.Log {
	if len(m.rot) == 0 {
		return log
	}
	return m.reopen(m.disk)
}

// bitRot flips a bit of some data on a disk: of data that another node has, undamaged and durable, so that no damaged byte may
// ever be served, nor any be missing.
func (f *faults) bitRot() {
	w, m := f.w, f.anyone()
	view, ok := w.atRest()
	if !ok || m.sick || m.node == nil || m.dying || m.ringView != view.ID {
		return
	}
	m.flushIndex() // so that no replay is needed; it would do no harm
	durable := m.log.Durable()
	var found []flip
	var last versionlog.LSN // of an operation: a log that ends with a damaged head is not opened
	err := m.withoutRot(m.log).Heads(0, func(lsn versionlog.LSN, r record.Record) error {
		h := r.Header()
		if r.Kind() == record.Op {
			last = lsn
		}
		if lsn+versionlog.LSN(record.Size(int(h.OpLen), int(h.DataLen))) > durable || r.Hollow() || r.DataLen() == 0 || !w.elsewhere(m, view, h.Version, h.Subgroup) {
			return nil
		}
		f := flip{version: h.Version, lsn: lsn, size: r.DataLen(), off: int64(lsn)%w.segmentSize + int64(r.DataOffset()), head: w.rng.IntN(4) == 0}
		if f.head {
			f.off = int64(lsn)%w.segmentSize + pick[int64](w.rng, 0, 8, 24, 48, 58, record.HeaderSize)
		}
		found = append(found, f)
		return nil
	})
	if err != nil {
		w.fail("the log of node %d cannot be read: %v", m.id, err)
	}
	if len(found) == 0 {
		return
	}
	hit := pick(w.rng, found...)
	if hit.head && hit.lsn >= last {
		return
	}
	if !hit.head {
		hit.off += w.rng.Int64N(int64(hit.size))
	}
	hit.file, hit.bits = fmt.Sprintf("segment-%010d", int64(hit.lsn)/w.segmentSize), 1<<w.rng.IntN(8)
	if m.disk.Size(hit.file) != w.segmentSize {
		return // it is packed: package versionlog has tests of that
	}
	if slices.ContainsFunc(m.rot, func(f flip) bool { return f.file == hit.file && f.off == hit.off }) {
		return // of two bad bits in a byte neither could be told
	}
	hit.good = m.disk.FlipBits(hit.file, hit.off, hit.bits) ^ hit.bits
	m.rot = append(m.rot, hit)
	w.count.rotten++
	w.note(m.id, "bit rot", uint64(hit.version), uint64(hit.lsn))
}

// hasData reports whether a version is in the log with its data.
func (m *machine) hasData(v ids.Version) bool {
	if m.log == nil {
		return false
	}
	lsn, err := m.log.Find(v)
	if err != nil {
		return false
	}
	head, err := m.log.Head(lsn)
	return err == nil && !head.Hollow()
}

// elsewhere reports whether another member keeps the data of a version of a shard, durably and undamaged.
func (w *world) elsewhere(m *machine, view views.View, v ids.Version, sub ids.Subgroup) bool {
	place := w.order.ofVersion(v)
	return slices.ContainsFunc(w.keepersOf(view.Placements()[0], sub), func(n ids.NodeID) bool {
		o := w.machines[n-1]
		return o != m && view.Rank(n) >= 0 && o.synced >= place && o.hasData(v) && !slices.ContainsFunc(o.rot, func(f flip) bool { return f.version == v })
	}) && slices.Contains(w.keepersOf(view.Placements()[0], sub), m.id)
}

// scrub reads all that is rotten at a machine; that repairs it.
func (w *world) scrub() {
	for _, m := range w.present() {
		for i := range m.rot {
			f := &m.rot[i]
			d := m.node.AskData(uint64(f.lsn), 0, make([]byte, f.size))
			m.wake()
			m.await("repair", d.Ready, func() {
				err := d.Wait(context.Background())
				if f.gone = errs.KindOf(err) == errs.Stale; err != nil && !f.gone {
					w.fail("W11: node %d cannot read version %v, which has a bad bit, though others have it: %v", m.id, f.version, err)
				}
			})
		}
	}
	w.finish("end of repairs")
	for _, m := range w.present() {
		if m.mend(); slices.ContainsFunc(m.rot, func(f flip) bool { return !f.gone && (f.there(m) || !m.unsure) }) {
			w.fail("W11: bad bits at node %d were not repaired: %v", m.id, m.rot)
		}
	}
}
