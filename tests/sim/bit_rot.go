package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// flip is an injected bit flip in a log record.
type flip struct {
	version    ids.Version
	lsn        versionlog.LSN
	size       int // length of the record's data
	file       string
	off        int64
	bits       byte
	good       byte // original value of the byte
	reclaimed  bool // the data was reclaimed, so it will not be repaired
	inMetadata bool // the flip is in the record's metadata
}

// unrepaired reports whether the flip is still on m's disk.
func (f *flip) unrepaired(m *machine) bool { return f.on(m.disk, m.w.segmentSize) }

// on reports whether the flip is present on disk. A compacted segment has none, because live data
// is repaired before compaction.
func (f *flip) on(disk *nvmtest.CrashableDir, segmentSize int64) bool {
	return disk.Size(f.file) == segmentSize && disk.FlipBits(f.file, f.off, 0) == f.good^f.bits
}

// pruneRepaired forgets the flips that have been durably repaired.
func (m *machine) pruneRepaired() {
	if len(m.rot) == 0 {
		return
	}
	durable := m.disk.Crash(rand.New(nvmtest.DurableOnly{})) // a repair may not be synced yet
	m.rot = slices.DeleteFunc(m.rot, func(f flip) bool {
		if f.unrepaired(m) || f.on(durable, m.w.segmentSize) {
			return false
		}
		m.w.count.repaired++
		return true
	})
}

// hasCorruptMetadata reports whether any record's metadata still needs repair from a peer.
func (m *machine) hasCorruptMetadata() bool {
	return slices.ContainsFunc(m.rot, func(f flip) bool { return f.inMetadata && f.unrepaired(m) })
}

// undoRot reverts m's flips on disk, usually a copy, so that checkers see the log as it was
// written.
func (m *machine) undoRot(disk *nvmtest.CrashableDir) *nvmtest.CrashableDir {
	for _, f := range m.rot {
		if f.on(disk, m.w.segmentSize) {
			disk.FlipBits(f.file, f.off, f.bits)
		}
	}
	return disk
}

// withoutRot returns log, or an uncorrupted copy if m has flips.
func (m *machine) withoutRot(log *versionlog.Log) *versionlog.Log {
	if len(m.rot) == 0 {
		return log
	}
	return m.reopen(m.disk)
}

// bitRot flips a bit in a record of which another node has an intact, durable copy. Reads must
// therefore still succeed with the correct data.
func (f *faults) bitRot() {
	w, m := f.w, f.randomMachine()
	view, ok := w.stableView()
	if !ok || m.diskFaulty || m.node == nil || m.dying || m.ringView != view.ID {
		return
	}
	m.flushIndex() // avoids a replay, although one would be harmless
	durable := m.log.Durable()
	var found []flip
	var last versionlog.LSN // last operation; the log would not open if its metadata were corrupt
	err := m.withoutRot(m.log).ScanMetadata(0, func(lsn versionlog.LSN, r record.Record) error {
		h := r.Header()
		if r.Kind() == record.Op {
			last = lsn
		}
		if lsn+versionlog.LSN(record.Size(int(h.OpLen), int(h.DataLen))) > durable || r.MetadataOnly() ||
			r.DataLen() == 0 || !w.hasOtherReplica(m, view, h.Version) {
			return nil
		}
		f := flip{
			version: h.Version, lsn: lsn, size: r.DataLen(), off: int64(lsn)%w.segmentSize + int64(r.DataOffset()),
			inMetadata: w.rng.IntN(4) == 0,
		}
		if f.inMetadata {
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
	if hit.inMetadata && hit.lsn >= last {
		return
	}
	if !hit.inMetadata {
		hit.off += w.rng.Int64N(int64(hit.size))
	}
	hit.file, hit.bits = fmt.Sprintf("segment-%010d", int64(hit.lsn)/w.segmentSize), 1<<w.rng.IntN(8)
	if m.disk.Size(hit.file) != w.segmentSize {
		return // compacted segment; package versionlog tests those
	}
	if slices.ContainsFunc(m.rot, func(f flip) bool { return f.file == hit.file && f.off == hit.off }) {
		return // flip.on cannot recognize two flips in one byte
	}
	hit.good = m.disk.FlipBits(hit.file, hit.off, hit.bits) ^ hit.bits
	m.rot = append(m.rot, hit)
	w.count.flipped++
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
	head, err := m.log.Metadata(lsn)
	return err == nil && !head.MetadataOnly()
}

// hasOtherReplica reports whether a member other than m has an intact, durable copy of version v.
func (w *world) hasOtherReplica(m *machine, view views.View, v ids.Version) bool {
	pos := w.order.ofVersion(v)
	return slices.ContainsFunc(view.NodeIDs(), func(n ids.NodeID) bool {
		o := w.machines[n-1]
		return o != m && view.Rank(n) >= 0 && o.synced >= pos && o.hasData(v) &&
			!slices.ContainsFunc(o.rot, func(f flip) bool { return f.version == v })
	}) && view.Configured(m.id)
}

// scrub triggers the repair of every corrupt record by reading it, and checks the result.
func (w *world) scrub() {
	for _, m := range w.present() {
		for i := range m.rot {
			f := &m.rot[i]
			d := m.node.Data().ReadDataAsync(uint64(f.lsn), 0, make([]byte, f.size))
			m.wake()
			m.await("repair", d.Ready, func() {
				err := d.Wait(context.Background())
				f.reclaimed = errs.KindOf(err) == errs.Stale
				if err != nil && !f.reclaimed {
					w.fail("W11: node %d cannot read corrupt version %v although a peer has it: %v",
						m.id, f.version, err)
				}
			})
		}
	}
	w.finish("repairs to complete")
	for _, m := range w.present() {
		m.pruneRepaired()
		remains := func(f flip) bool { return !f.reclaimed && (f.unrepaired(m) || !m.writeFailed) }
		if slices.ContainsFunc(m.rot, remains) {
			w.fail("W11: bit flips on node %d were not repaired: %v", m.id, m.rot)
		}
	}
}
