package versionlog

import (
	"errors"
	"sort"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/nvm"
	"dfs/versionlog/record"
)

const (
	scanAhead = 1 << 20  // bytes read at once where all is wanted
	headAhead = 16 << 10 // where only heads are
)

// Damage says that the record at a position fails verification; Err is of kind errs.Corrupt and names file and offset.
type Damage struct {
	LSN  LSN
	Err  error
	Next LSN  // where a Scan that found it can go on
	Head bool // the head is damaged, and nothing else says where the next record is: Next is the next good one, and there may have been some before
}

func (d *Damage) Error() string { return d.Err.Error() }

// Unwrap returns Err.
func (d *Damage) Unwrap() error { return d.Err }

// Scan calls fn for every record from the position from, where a record must start or have started, up to the end of
// the log as it is at the call; 0 means the beginning. Each record is verified with its data and valid only
// during the call. Filler is skipped. Scan stops at the first error of fn, and returns it, or at the first damaged record,
// with a *Damage.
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

// scanSegment is Scan within the segment of from. It returns where to go on.
func (l *Log) scanSegment(from, end LSN, fn func(lsn LSN, r record.Record) error) (LSN, error) {
	f, err := l.reads.acquire(l.number(from))
	if err != nil {
		return from, l.damage(from, l.start(l.number(from)+1), true, err)
	}
	defer l.reads.release(f)
	w := window{f: f.File, start: l.start(l.number(from)), size: l.size, ahead: scanAhead}
	stop := min(l.size, int64(end-w.start))
	off, err := l.firstFrom(f.File, l.number(from), l.offset(from))
	if err != nil {
		return from, l.damage(from, l.goodBehind(f.File, from, stop), true, err)
	}
	for off < stop {
		r, size, err := w.record(off)
		if lsn := w.start + LSN(off); err != nil && size == 0 {
			return from, l.damage(lsn, l.goodBehind(f.File, lsn, stop), true, err)
		} else if err != nil {
			return from, l.damage(lsn, lsn+LSN(size), false, err)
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

// goodBehind returns where the next good head is in the segment of a damaged one, up to an offset, or where the next segment begins. Nothing
// that the damaged one says is believed, and data is not taken for heads: they say where they lie.
func (l *Log) goodBehind(f nvm.File, lsn LSN, stop int64) LSN {
	if off, ok := l.headWindow(f, l.number(lsn)).goodBehind(f, l.offset(lsn), stop); ok {
		return l.start(l.number(lsn)) + LSN(off)
	}
	return l.start(l.number(lsn) + 1)
}

func (w *window) goodBehind(f nvm.File, off, stop int64) (int64, bool) {
	for off += unit; off < stop; {
		b, err := w.view(off, unit)
		if err != nil {
			off = behindDamage(f, off)
			continue
		}
		if record.Begins(b) {
			if _, _, err := w.head(off); err == nil {
				return off, true
			}
		}
		off += unit
	}
	return 0, false
}

// sector is how much a disk reads or does not.
const sector = 4096

// behindDamage returns where heads may be readable again behind a place where they are not.
func behindDamage(f nvm.File, off int64) int64 {
	p, ok := f.(*packed)
	if !ok {
		return (off/sector + 1) * sector
	}
	if i := p.headsBehind(off); i < len(p.heads) {
		return int64(p.heads[i].off)
	}
	return p.size
}

// damage says why the record at a position cannot be read.
func (l *Log) damage(lsn, next LSN, head bool, err error) *Damage {
	if errs.KindOf(err) != errs.Corrupt { // what rots on a disk it most often refuses to read
		err = errs.Wrap(errs.Corrupt, err, "%s at offset %d", segmentName(l.number(lsn)), l.offset(lsn))
	}
	return &Damage{LSN: lsn, Err: err, Next: next, Head: head}
}

// FindVersion returns the timestamp of the Op record with the version v. Where the log holds more than
// one order of messages, of says which subgroups belong to the one that v is of; nil means all.
func (l *Log) FindVersion(v ids.Version, of func(ids.Subgroup) bool) (hlc.Timestamp, bool, error) {
	l.mu.Lock()
	segs, end := l.segs, l.end
	l.mu.Unlock()
	// In each order versions increase, so the first one of at least v decides.
	for i := firstHolding(segs, v); i < len(segs) && segs[i].maxVersion.View() <= v.View(); i++ {
		t, found, passed, err := l.findIn(segs[i].number, end, v, of)
		if err != nil || found || passed {
			return t, found, err
		}
	}
	return 0, false, nil
}

// VersionAt returns the last version that was delivered at or before t, 0 if there is none.
func (l *Log) VersionAt(t hlc.Timestamp) (last ids.Version, err error) {
	l.mu.Lock()
	segs := l.segs
	l.mu.Unlock()
	i := sort.Search(len(segs), func(i int) bool { return segs[i].lastTimestamp > t }) - 1
	if i < 0 {
		return 0, nil
	}
	last = segs[i].maxVersion
	passed := errors.New("passed")
	err = l.Heads(l.start(segs[i].number)+headerSize, func(_ LSN, r record.Record) error {
		switch h := r.Header(); {
		case h.Kind != record.Op:
		case h.Timestamp > t:
			return passed
		default:
			last = h.Version
		}
		return nil
	})
	if errors.Is(err, passed) {
		err = nil
	}
	return last, err
}

// Locate returns a position, where a segment begins, before which every version is below v, and the greatest of these,
// 0 if there is none. Behind it there may be copies only.
func (l *Log) Locate(v ids.Version) (LSN, ids.Version) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.segs) == 0 {
		return l.end, 0
	}
	s := l.segs[firstHolding(l.segs, v)]
	return l.start(s.number) + headerSize, s.maxVersion
}

// firstHolding returns the first segment that may hold v: the last one that begins when all versions
// were below v.
func firstHolding(segs []segment, v ids.Version) int {
	i := sort.Search(len(segs), func(i int) bool { return segs[i].maxVersion >= v })
	return max(i-1, 0)
}

// findIn looks for v in one segment. passed says that v is nowhere behind.
func (l *Log) findIn(number uint64, end LSN, v ids.Version, of func(ids.Subgroup) bool) (t hlc.Timestamp, found, passed bool, err error) {
	f, err := l.reads.acquire(number)
	if err != nil {
		return 0, false, false, err
	}
	defer l.reads.release(f)
	w := l.headWindow(f.File, number)
	err = w.heads(headerSize, min(l.size, int64(end-w.start)), func(_ int64, r record.Record, _ int) bool {
		if h := r.Header(); h.Kind == record.Op && h.Version >= v && (of == nil || of(h.Subgroup)) {
			t, found, passed = h.Timestamp, h.Version == v, true
		}
		return !passed
	})
	return t, found, passed, err
}
