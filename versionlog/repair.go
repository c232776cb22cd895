package versionlog

import (
	"errors"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/versionlog/record"
)

// Metadata returns a verified copy of the metadata of the record at lsn. It fails with
// errs.Corrupt, or with errs.Stale if compaction dropped the record.
func (l *Log) Metadata(lsn LSN) (record.Record, error) {
	f, err := l.reader.acquire(l.number(lsn))
	if err != nil {
		return nil, err
	}
	defer l.reader.release(f)
	if err := checkNotDropped(f.File, lsn); err != nil {
		return nil, err
	}
	w := window{f: metadataOf(f.File), start: lsn - lsn%LSN(l.size), size: l.size, ahead: firstRead}
	rec, _, err := w.metadata(l.offset(lsn))
	return slices.Clone(rec), err
}

// Record returns a verified copy of the whole record at lsn. It fails as Metadata does.
func (l *Log) Record(lsn LSN) (record.Record, error) {
	f, err := l.reader.acquire(l.number(lsn))
	if err != nil {
		return nil, err
	}
	defer l.reader.release(f)
	if err := checkNotDropped(f.File, lsn); err != nil {
		return nil, err
	}
	w := window{f: f.File, start: lsn - lsn%LSN(l.size), size: l.size, ahead: firstRead}
	rec, _, err := w.record(l.offset(lsn))
	return slices.Clone(rec), err
}

// ErrMismatch, of kind errs.Corrupt, means that Repair was given the wrong record.
var ErrMismatch = errs.New(errs.Corrupt, "the replacement does not match the record")

// Repair durably replaces the corrupt data of the record at lsn with that of rec, the same record
// from another replica. It fails with ErrMismatch unless rec matches the local metadata.
func (l *Log) Repair(lsn LSN, rec record.Record) error {
	l.compactMu.Lock()
	defer l.compactMu.Unlock()
	meta, err := l.Metadata(lsn)
	if err != nil {
		return err
	}
	if meta.MetadataOnly() || rec.MetadataOnly() {
		return errs.Wrap(errs.Corrupt, ErrMismatch, "repair record at LSN %d: one of the two is metadata-only", lsn)
	}
	if meta.Header().Version != rec.Header().Version || meta.DataLen() != rec.DataLen() {
		return errs.Wrap(errs.Corrupt, ErrMismatch, "repair record at LSN %d with version %v of %d bytes",
			lsn, rec.Header().Version, rec.DataLen())
	}
	data := rec.Data()
	for i, block := range slices.Collect(slices.Chunk(data, record.BlockSize)) {
		if !meta.VerifyBlock(i, block) {
			return errs.Wrap(errs.Corrupt, ErrMismatch, "repair block %d of the record at LSN %d", i, lsn)
		}
	}
	if _, compacted := l.compactedSize(l.number(lsn)); compacted {
		return l.repairCompacted(lsn, data)
	}
	l.suspectErased(lsn + 1)
	return l.overwrite(lsn+LSN(meta.DataOffset()), data)
}

// overwrite durably writes b over a corrupt range of a plain segment. l.compactMu must be held.
func (l *Log) overwrite(at LSN, b []byte) error {
	f, err := l.dir.OpenWrite(segmentName(l.number(at)), l.size)
	if err != nil {
		return err
	}
	err = f.WriteAt(l.offset(at), b)
	if err == nil {
		if err = f.Persist(); err != nil && l.start(l.number(at)+1) > l.Durable() {
			err = l.fail(err) // unsynced appends may be lost too, and no later sync would report it (L6)
		}
	}
	return errors.Join(err, f.Close())
}

// repairCompacted rewrites a compacted segment with new data for the record at lsn. l.compactMu
// must be held.
func (l *Log) repairCompacted(lsn LSN, data []byte) error {
	all := CompactOptions{Live: func(LSN) bool { return true }, Throttle: func(int) error { return nil }}
	size, _ := l.compactedSize(l.number(lsn))
	_, err := l.rewriteSegment(l.number(lsn), size, all, &patch{lsn: lsn, data: data})
	return err
}
