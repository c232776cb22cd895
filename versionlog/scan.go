package versionlog

import (
	"errors"
	"slices"
	"sort"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/versionlog/record"
)

const (
	scanAhead     = 1 << 20  // read-ahead for scans of whole records
	metadataAhead = 16 << 10 // read-ahead for metadata scans
)

// CorruptionError reports that the record at LSN is unreadable or fails verification. Err has kind
// errs.Corrupt and names the file and offset.
type CorruptionError struct {
	LSN  LSN
	Err  error
	Next LSN // where Scan can resume
	// InMetadata means that the metadata is corrupt, so the record's length is unknown. Next is
	// then the next valid record, and others may be lost in between.
	InMetadata bool
}

func (d *CorruptionError) Error() string { return d.Err.Error() }

// Unwrap returns Err.
func (d *CorruptionError) Unwrap() error { return d.Err }

// CorruptionOf returns the report of a corrupt record in err's chain, or nil.
func CorruptionOf(err error) (report *CorruptionError) {
	errors.As(err, &report)
	return report
}

// Scan calls fn for each record from LSN from to the end of the log as of the call, skipping
// padding. from is 0 or a current or former record boundary. Each record is verified, including its
// data, and is valid only during the call. Scan returns the first error from fn, or a
// *CorruptionError at the first corrupt record.
func (l *Log) Scan(from LSN, fn func(lsn LSN, r record.Record) error) error {
	end := l.End()
	from = max(from, l.Start())
	for from < end {
		var err error
		if from, err = l.scanSegment(from, end, fn); err != nil {
			return err
		}
	}
	return nil
}

// scanSegment scans the rest of the segment that contains from, and returns the LSN to continue at.
func (l *Log) scanSegment(from, end LSN, fn func(lsn LSN, r record.Record) error) (LSN, error) {
	f, err := l.reader.acquire(l.number(from))
	if err != nil {
		return from, l.corruption(from, l.start(l.number(from)+1), true, err)
	}
	defer l.reader.release(f)
	w := window{f: f.File, start: l.start(l.number(from)), size: l.size, ahead: scanAhead}
	stop := min(l.size, int64(end-w.start))
	off, err := l.firstFrom(f.File, l.number(from), l.offset(from))
	if err != nil {
		return from, l.corruption(from, l.nextValid(f.File, from, stop), true, err)
	}
	for off < stop {
		r, size, err := w.record(off)
		if lsn := w.start + LSN(off); err != nil && size == 0 {
			return from, l.corruption(lsn, l.nextValid(f.File, lsn, stop), true, err)
		} else if err != nil {
			return from, l.corruption(lsn, lsn+LSN(size), false, err)
		}
		if r.Kind() != record.Pad {
			if err := fn(w.start+LSN(off), r); err != nil {
				return from, err
			}
		}
		off += int64(size)
	}
	return w.start + LSN(off), nil
}

// nextValid returns the LSN of the first valid record between the corrupt one at lsn and offset
// stop, or else the start of the next segment. It trusts no field of the corrupt record. Data is
// not mistaken for a record, because every record contains its own LSN.
func (l *Log) nextValid(f nvm.File, lsn LSN, stop int64) LSN {
	if off, ok := l.metadataWindow(f, l.number(lsn)).nextValid(f, l.offset(lsn), stop); ok {
		return l.start(l.number(lsn)) + LSN(off)
	}
	return l.start(l.number(lsn) + 1)
}

func (w *window) nextValid(f nvm.File, off, stop int64) (int64, bool) {
	for off += unit; off < stop; {
		b, err := w.view(off, unit)
		if err != nil {
			off = skipUnreadable(f, off)
			continue
		}
		if record.HasMagic(b) {
			if _, _, err := w.metadata(off); err == nil {
				return off, true
			}
		}
		off += unit
	}
	return 0, false
}

// sector is the granularity of disk read errors, in bytes.
const sector = 4096

// skipUnreadable returns the offset of the next sector or metadata frame after the unreadable
// offset off.
func skipUnreadable(f nvm.File, off int64) int64 {
	p, ok := f.(*compactedFile)
	if !ok {
		return (off/sector + 1) * sector
	}
	if i := p.metadataAfter(off); i < len(p.metadata) {
		return int64(p.metadata[i].off)
	}
	return p.size
}

// corruption wraps the error from reading the record at lsn.
func (l *Log) corruption(lsn, next LSN, meta bool, err error) *CorruptionError {
	if errs.KindOf(err) != errs.Corrupt { // media decay usually shows up as a read error
		err = errs.Wrap(errs.Corrupt, err, "%s at offset %d", segmentName(l.number(lsn)), l.offset(lsn))
	}
	return &CorruptionError{LSN: lsn, Err: err, Next: next, InMetadata: meta}
}

// FindVersion returns the timestamp of the Op record with version v, and whether it exists. Unlike
// Find, it reads nothing after that record, so later corruption does not make it fail.
func (l *Log) FindVersion(v ids.Version) (t hlc.Timestamp, found bool, err error) {
	from, _ := l.Locate(v)
	passed := errors.New("passed")
	err = l.ScanMetadata(from, func(_ LSN, r record.Record) error {
		h := r.Header()
		if h.Kind != record.Op || h.Version < v {
			return nil
		}
		t = h.Timestamp
		found = h.Version == v
		return passed
	})
	if errors.Is(err, passed) {
		err = nil
	}
	return t, found, err
}

// LocateTime returns the first record LSN of the first segment that may hold an operation later
// than t. complete is false if compaction may have dropped such a record.
func (l *Log) LocateTime(t hlc.Timestamp) (from LSN, complete bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.segs) == 0 {
		return l.end, true
	}
	i := max(0, sort.Search(len(l.segs), func(i int) bool { return l.segs[i].lastTimestamp > t })-1)
	complete = !slices.ContainsFunc(l.segs[i:], func(s segment) bool { return s.sparse })
	return l.start(l.segs[i].number) + headerSize, complete
}

// Locate returns the first record LSN of the first segment that may hold v, and the greatest
// version before that segment, or 0. The log need not have an Op record after that LSN: there may
// be only copies.
func (l *Log) Locate(v ids.Version) (LSN, ids.Version) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.segs) == 0 {
		return l.end, 0
	}
	s := l.segs[firstHolding(l.segs, v)]
	return l.start(s.number) + headerSize, s.maxVersion
}

// firstHolding returns the index of the first segment that may hold v: the last one that is
// preceded only by lower versions.
func firstHolding(segs []segment, v ids.Version) int {
	i := sort.Search(len(segs), func(i int) bool { return segs[i].maxVersion >= v })
	return max(i-1, 0)
}
