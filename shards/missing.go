package shards

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// missingRange bounds the part of the log that may have metadata-only records without a copy. The
// zero value is empty.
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
		r.first = min(r.first, o.first)
		r.version = min(r.version, o.version)
		r.last = max(r.last, o.last)
	}
}

// missingData tracks which data the local log lacks.
type missingData struct {
	cfg    *Config
	log    metadataLog
	copies logmeta.Copies

	wanted     missingRange // what backfill has yet to obtain
	skipped    missingRange // data left out of wanted because no peer had it
	backfilled bool         // this node is in a view, and all of its data is durable here
}

// completeUpTo returns a version up to which a log that ends at last has all data.
func (m *missingData) completeUpTo(last ids.Version) ids.Version {
	if m.wanted.nonEmpty {
		return min(last, m.wanted.version-1)
	}
	return last
}

// add notes a record that was appended without its data, and reports whether save must be called.
func (m *missingData) add(v ids.Version, lsn versionlog.LSN) (changed bool) {
	m.backfilled = false
	changed = !m.wanted.nonEmpty
	m.wanted.extend(rangeOf(lsn, v))
	return changed
}

// advance moves the range past a batch that has been backfilled.
func (m *missingData) advance(done missingBatch) {
	if r := &m.wanted; !done.more && r.last < done.next {
		*r = missingRange{}
	} else if r.nonEmpty {
		r.first = max(r.first, done.next)
		r.version = max(r.version, done.version)
	}
}

// skip remembers a record whose data no peer had.
func (m *missingData) skip(h record.Header) {
	m.skipped.extend(rangeOf(versionlog.LSN(h.Position), h.Version))
}

// restoreSkipped makes skipped data count as missing again, and reports whether there was any.
func (m *missingData) restoreSkipped() (restored bool) {
	restored = m.skipped.nonEmpty
	m.wanted.extend(m.skipped)
	m.skipped = missingRange{}
	return restored
}

// save stores the start of the range. It includes skipped data, so that a restart retries it.
func (m *missingData) save(tx *index.Tx) {
	r := m.wanted
	r.extend(m.skipped)
	if r.nonEmpty {
		logmeta.Set(tx, logmeta.KeyMissing, uint64(r.first), uint64(r.version))
	} else {
		logmeta.Set(tx, logmeta.KeyMissing)
	}
}

// load reads the saved range, and assumes that it extends to the end of the log.
func (m *missingData) load() {
	if w := logmeta.Get(m.cfg.Index, logmeta.KeyMissing, 2); w != nil {
		m.wanted = rangeOf(versionlog.LSN(w[0]), ids.Version(w[1]))
		m.wanted.last = m.log.End() - 1
	}
}

// tighten moves the range to the first record that really has no copy, or empties it. It scans the
// log up to version limit.
func (m *missingData) tighten(limit ids.Version) error {
	for r := &m.wanted; r.nonEmpty && r.version <= limit; {
		batch, err := m.scan(*r, limit)
		switch {
		case versionlog.CorruptionOf(err) != nil:
			return nil // keep the wider range; backfill will find and repair the corruption
		case err != nil:
			return errs.Wrap(errs.KindOf(err), err, "scanning for missing data")
		case len(batch.records) > 0:
			h := batch.records[0].Header()
			r.first = versionlog.LSN(h.Position)
			r.version = h.Version
			return nil
		case !batch.more:
			*r = missingRange{}
		default:
			r.first = batch.next
			r.version = batch.version
		}
	}
	return nil
}

// Limits of a missingBatch.
const (
	batchBytes     = 1 << 20  // missing data; the last record may exceed this
	batchScanBytes = 64 << 20 // log scanned
)

// missingBatch is the result of one scan for missing data.
type missingBatch struct {
	records []record.Record // metadata of the records whose data is missing
	next    versionlog.LSN  // where the next scan starts
	version ids.Version     // all earlier versions have been scanned
	more    bool            // the scan stopped before the end of the log
}

// scan finds the next records, up to version limit, whose data is missing. It may run in the
// background.
func (m *missingData) scan(from missingRange, limit ids.Version) (missingBatch, error) {
	b := missingBatch{next: from.first, version: from.version}
	end := m.log.End()
	size := 0
	err := m.log.ScanMetadata(from.first, func(lsn versionlog.LSN, meta record.Record) error {
		if lsn >= end {
			return errStopScan
		}
		if meta.Kind() != record.Op {
			return nil
		}
		h := meta.Header()
		b.next = lsn
		b.version = h.Version
		full := size >= batchBytes || len(b.records) >= wire.MaxBackfill || lsn-from.first >= batchScanBytes
		if full || h.Version > limit {
			b.more = true
			return errStopScan
		}
		b.version++
		if m.needsCopy(lsn, meta) {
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
	_, ok := m.copies.Find(lsn)
	return !ok
}
