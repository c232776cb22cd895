package versionlog

import (
	"sort"
	"sync"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// Versions of Op records increase through the log, so Find needs only a sample of their offsets. It
// caches a table of samples for each recently searched segment.
const (
	sampleInterval = 32  // Op records from one sample to the next
	maxTables      = 128 // segments with a cached table
)

// A sample is the version of an Op record and its offset in the segment.
type sample struct {
	version ids.Version
	off     int64
}

// sampleTable is a sparse index of one segment.
type sampleTable struct {
	scanned int64 // offset up to which the segment has been scanned
	count   int   // Op records since the last sample
	samples []sample
	lastUse uint64
}

// finder is an LRU cache of sample tables by segment number. Its mutex is held during I/O.
type finder struct {
	mu     sync.Mutex
	tables map[uint64]*sampleTable
	uses   uint64
}

// Find returns the LSN of the Op record with version v, or errs.NotFound.
func (l *Log) Find(v ids.Version) (LSN, error) {
	l.finder.mu.Lock()
	defer l.finder.mu.Unlock()
	l.mu.Lock()
	segs := l.segs
	end := l.end
	l.mu.Unlock()
	for i := firstHolding(segs, v); i < len(segs) && segs[i].maxVersion < v; i++ {
		lsn, found, err := l.findInSegment(segs[i].number, end, v)
		if err != nil || found {
			return lsn, err
		}
	}
	return 0, errs.New(errs.NotFound, "no version %v in the log", v)
}

func (l *Log) findInSegment(number uint64, end LSN, v ids.Version) (lsn LSN, found bool, err error) {
	f, err := l.reader.acquire(number)
	if err != nil {
		return 0, false, err
	}
	defer l.reader.release(f)
	w := l.metadataWindow(f.File, number)
	stop := min(l.size, int64(end-w.start))
	t := l.finder.table(number)
	if err := t.extend(w, stop); err != nil {
		return 0, false, err
	}
	i := sort.Search(len(t.samples), func(i int) bool { return t.samples[i].version > v }) - 1
	if i < 0 {
		return 0, false, nil
	}
	err = w.scanMetadata(t.samples[i].off, stop, func(off int64, r record.Record, _ int) bool {
		h := r.Header()
		if h.Kind == record.Op && h.Version == v {
			lsn = w.start + LSN(off)
			found = true
		}
		return h.Kind != record.Op || h.Version < v
	})
	return lsn, found, err
}

// table returns the sample table of a segment. Adding one may evict the least recently used table.
func (f *finder) table(number uint64) *sampleTable {
	if f.tables == nil {
		f.tables = map[uint64]*sampleTable{}
	}
	t := f.tables[number]
	if t == nil {
		if len(f.tables) >= maxTables {
			oldest := number
			for n, t := range f.tables {
				if oldest == number || t.lastUse < f.tables[oldest].lastUse {
					oldest = n
				}
			}
			delete(f.tables, oldest)
		}
		t = &sampleTable{scanned: headerSize, count: sampleInterval}
		f.tables[number] = t
	}
	f.uses++
	t.lastUse = f.uses
	return t
}

// extend samples the records between the scanned part of the segment and offset stop.
func (t *sampleTable) extend(w *window, stop int64) error {
	return w.scanMetadata(t.scanned, stop, func(off int64, r record.Record, size int) bool {
		if h := r.Header(); h.Kind == record.Op {
			t.count++
			if t.count > sampleInterval {
				t.samples = append(t.samples, sample{h.Version, off})
				t.count = 1
			}
		}
		t.scanned = off + int64(size)
		return true
	})
}

// metadataWindow returns a window on a segment for reading only record metadata.
func (l *Log) metadataWindow(f nvm.File, number uint64) *window {
	return &window{f: metadataOf(f), start: l.start(number), size: l.size, ahead: metadataAhead}
}

// scanMetadata calls fn with the metadata and size of each record in [off, stop) until fn returns
// false. It returns a *CorruptionError at corrupt or unreadable metadata.
func (w *window) scanMetadata(off, stop int64, fn func(off int64, meta record.Record, size int) bool) error {
	for off < stop {
		r, size, err := w.metadata(off)
		if err != nil {
			return &CorruptionError{LSN: w.start + LSN(off), Err: err, Next: w.start + LSN(w.size), InMetadata: true}
		}
		if !fn(off, r, size) {
			return nil
		}
		off += int64(size)
	}
	return nil
}

// ScanMetadata is like Scan, but neither reads nor verifies data. The metadata passed to fn is
// valid only during the call.
func (l *Log) ScanMetadata(from LSN, fn func(lsn LSN, meta record.Record) error) error {
	end := l.End()
	from = max(from, l.Start())
	for from < end {
		next := l.start(l.number(from) + 1)
		if err := l.scanSegmentMetadata(from, end, fn); err != nil {
			return err
		}
		from = next
	}
	return nil
}

func (l *Log) scanSegmentMetadata(from, end LSN, fn func(lsn LSN, meta record.Record) error) error {
	f, err := l.reader.acquire(l.number(from))
	if err != nil {
		return err
	}
	defer l.reader.release(f)
	w := l.metadataWindow(f.File, l.number(from))
	first, err := l.firstFrom(f.File, l.number(from), l.offset(from))
	if err != nil {
		return err
	}
	var stopped error
	err = w.scanMetadata(first, min(l.size, int64(end-w.start)), func(off int64, r record.Record, _ int) bool {
		if r.Kind() != record.Pad {
			stopped = fn(w.start+LSN(off), r)
		}
		return stopped == nil
	})
	if err != nil {
		return err
	}
	return stopped
}
