package shards

import (
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/placement"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// missingRange bounds the part of the log in which a shard may have metadata-only records without a
// copy. The zero value is empty.
type missingRange struct {
	nonEmpty    bool
	first, last versionlog.LSN // inclusive
	version     ids.Version    // lower bound of the records' versions
}

func rangeOf(lsn versionlog.LSN, v ids.Version) missingRange {
	return missingRange{nonEmpty: true, first: lsn, last: lsn, version: v}
}

// extend grows r to cover o.
func (r *missingRange) extend(o missingRange) {
	switch {
	case !o.nonEmpty:
	case !r.nonEmpty:
		*r = o
	default:
		r.first, r.version, r.last = min(r.first, o.first), min(r.version, o.version), max(r.last, o.last)
	}
}

// missingData tracks, for each shard, which data the local log lacks.
type missingData struct {
	cfg     *Config
	log     metadataLog
	copies  copyIndex
	locator *locator

	ranges     []missingRange // per subgroup
	skipped    []missingRange // per subgroup: data left out of ranges because no peer had it
	backfilled bool           // all data that the view assigns to this node is durable here
}

// anyIn reports whether data that t assigns to this node may be missing.
func (m *missingData) anyIn(t placement.Table) bool {
	_, ok := m.earliest(m.assigned(t))
	return ok
}

// assigned returns, per subgroup, whether t assigns its data to this node.
func (m *missingData) assigned(t placement.Table) []bool {
	want := make([]bool, len(m.ranges))
	for sub := range want {
		want[sub] = t.Stores(m.cfg.Self.Node, ids.Subgroup(sub))
	}
	return want
}

// earliest returns the range that starts first among the wanted subgroups.
func (m *missingData) earliest(want []bool) (earliest missingRange, ok bool) {
	for sub, r := range m.ranges {
		if r.nonEmpty && want[sub] && (!ok || r.first < earliest.first) {
			earliest, ok = r, true
		}
	}
	return earliest, ok
}

// completeUpTo returns, per order, a version up to which this node has all data that the placement
// on nodes assigns to it.
func (m *missingData) completeUpTo(all orders, nodes []ids.NodeID) []ids.Version {
	want := m.assigned(m.cfg.place(nodes))
	versions := make([]ids.Version, len(all))
	for g, o := range all {
		versions[g] = o.last
		for _, sub := range o.layout.Subgroups {
			if r := m.ranges[sub]; r.nonEmpty && want[sub] {
				versions[g] = min(versions[g], r.version-1)
			}
		}
	}
	return versions
}

// add notes a record that was appended without its data, and reports whether save must be called.
func (m *missingData) add(h record.Header, lsn versionlog.LSN) (changed bool) {
	if m.backfilled && m.locator.current.Stores(m.cfg.Self.Node, h.Subgroup) {
		m.backfilled = false
	}
	r := &m.ranges[h.Subgroup]
	if r.nonEmpty {
		r.last = lsn
		return false
	}
	*r = rangeOf(lsn, h.Version)
	return true
}

// advance moves the ranges of the wanted subgroups past a batch that has been backfilled.
func (m *missingData) advance(want []bool, done missingBatch) {
	for sub := range m.ranges {
		switch r := &m.ranges[sub]; {
		case !r.nonEmpty || !want[sub]:
		case !done.more && r.last < done.next:
			*r = missingRange{}
		default:
			r.first, r.version = max(r.first, done.next), max(r.version, done.version)
		}
	}
}

// skip remembers a record whose data no peer had.
func (m *missingData) skip(h record.Header) {
	m.skipped[h.Subgroup].extend(rangeOf(versionlog.LSN(h.Position), h.Version))
}

// restoreSkipped makes skipped data count as missing again, and reports whether there was any.
func (m *missingData) restoreSkipped() (restored bool) {
	for sub, r := range m.skipped {
		restored = restored || r.nonEmpty
		m.ranges[sub].extend(r)
	}
	clear(m.skipped)
	return restored
}

// save stores the start of each range. It includes skipped data, so that a restart retries it.
func (m *missingData) save(tx *index.Tx) {
	le := binary.LittleEndian
	var b []byte
	for sub, r := range m.ranges {
		r.extend(m.skipped[sub])
		if r.nonEmpty {
			b = le.AppendUint16(b, uint16(sub))
			b = le.AppendUint64(b, uint64(r.first))
			b = le.AppendUint64(b, uint64(r.version))
		}
	}
	tx.SetMeta(metaMissing, b)
}

// load reads the saved ranges, and assumes that each extends to the end of the log.
func (m *missingData) load() {
	m.ranges, m.skipped = make([]missingRange, m.cfg.subgroups()), make([]missingRange, m.cfg.subgroups())
	b, _ := m.cfg.Index.Meta(metaMissing)
	le := binary.LittleEndian
	for d := codec.NewDecoder(b); d.Len() >= 2+8+8; {
		sub, first, version := le.Uint16(d.Take(2)), le.Uint64(d.Take(8)), le.Uint64(d.Take(8))
		if int(sub) < len(m.ranges) {
			m.ranges[sub] = missingRange{
				nonEmpty: true, first: versionlog.LSN(first), last: m.log.End() - 1, version: ids.Version(version),
			}
		}
	}
}

// tighten moves the range of each local shard to its first record that really has no copy, or
// empties it. It scans the log up to version limit.
func (m *missingData) tighten(limit ids.Version) error {
	want := m.assigned(m.locator.current)
	for sub := range want {
		want[sub] = want[sub] && m.ranges[sub].nonEmpty
	}
	from, _ := m.earliest(want)
	for slices.Contains(want, true) {
		batch, err := m.scan(from, want, limit)
		if corruption(err) != nil {
			return nil // keep the wider ranges; backfill will find and repair the corruption
		}
		if err != nil {
			return errs.Wrap(errs.KindOf(err), err, "scanning for missing data")
		}
		for _, meta := range batch.records {
			if h := meta.Header(); want[h.Subgroup] {
				r := &m.ranges[h.Subgroup]
				r.first, r.version, want[h.Subgroup] = versionlog.LSN(h.Position), h.Version, false
			}
		}
		if !batch.more {
			break
		}
		from.first, from.version = batch.next, batch.version
	}
	for sub := range want {
		if want[sub] {
			m.ranges[sub] = missingRange{}
		}
	}
	return nil
}

// Limits of a missingBatch.
const (
	batchBytes     = 1 << 20 // missing data; the last record may exceed this
	batchRecords   = 512
	batchScanBytes = 64 << 20 // log scanned
)

// missingBatch is the result of one scan for missing data.
type missingBatch struct {
	records []record.Record // metadata of the records whose data is missing
	next    versionlog.LSN  // where the next scan starts
	version ids.Version     // all earlier versions have been scanned
	more    bool            // the scan stopped before the end of the log
}

// scan finds the next records of the wanted subgroups, up to version limit, whose data is missing.
// It may run in the background.
func (m *missingData) scan(from missingRange, want []bool, limit ids.Version) (missingBatch, error) {
	b := missingBatch{next: from.first, version: from.version}
	end, size := m.log.End(), 0
	err := m.log.ScanMetadata(from.first, func(lsn versionlog.LSN, meta record.Record) error {
		if lsn >= end {
			return errStopScan
		}
		if meta.Kind() != record.Op {
			return nil
		}
		h := meta.Header()
		b.next, b.version = lsn, h.Version
		full := size >= batchBytes || len(b.records) >= batchRecords || lsn-from.first >= batchScanBytes
		if full || h.Version > limit {
			b.more = true
			return errStopScan
		}
		b.version++
		if want[h.Subgroup] && m.needsCopy(lsn, meta) {
			b.records = append(b.records, slices.Clone(meta))
			size += meta.DataLen()
		}
		return nil
	})
	if err != nil && err != errStopScan {
		return missingBatch{}, err
	}
	if !b.more {
		b.next = end
	}
	return b, nil
}

// needsCopy reports whether a record's data is neither in the log nor reclaimed.
func (m *missingData) needsCopy(lsn versionlog.LSN, meta record.Record) bool {
	if !meta.MetadataOnly() || meta.Reclaimed() {
		return false
	}
	_, ok := m.copies.find(lsn)
	return !ok
}
