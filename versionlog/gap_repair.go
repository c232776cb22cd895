package versionlog

import (
	"errors"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/versionlog/record"
)

// Gap is a range [From, To) of the log that cannot be parsed because record metadata is corrupt.
// All replicas log the same operations in the same order, so another replica can supply its
// contents (see RepairGap).
type Gap struct {
	From, To  LSN
	After     ids.Version   // version of the last operation before the gap
	AfterTime hlc.Timestamp // timestamp of the last operation before the gap
	Last      ids.Version   // the gap holds exactly the versions in (After, Last]
}

// Gap returns the gap around the corrupt metadata at lsn. It fails with errs.NotFound if there is
// no such corruption, and with errs.NotSupported in a compacted segment.
func (l *Log) Gap(lsn LSN) (g Gap, err error) {
	if start, end := l.Start(), l.End(); lsn < start || lsn >= end {
		return g, errs.New(errs.NotFound, "no record at LSN %d: the log spans %d to %d", lsn, start, end)
	}
	number := l.number(lsn)
	l.mu.Lock()
	i := number - l.segs[0].number
	s := l.segs[i]
	next := l.last
	end := l.end
	if i+1 < uint64(len(l.segs)) {
		next = l.segs[i+1]
	}
	l.mu.Unlock()
	if s.compacted {
		return g, errs.New(errs.NotSupported, "%v: the metadata of %s is compacted, and cannot be rewritten",
			l.dir, segmentName(number))
	}
	f, err := l.reader.acquire(number)
	if err != nil {
		return g, err
	}
	defer l.reader.release(f)
	w := l.metadataWindow(f.File, number)
	stop := min(l.size, int64(end-w.start))
	g = Gap{To: w.start + headerSize, After: s.lastVersion, AfterTime: s.lastTimestamp, Last: next.lastVersion}
	var corruption *CorruptionError
	for g.To <= lsn { // skip earlier gaps in the segment
		err := w.scanMetadata(int64(g.To-w.start), stop, func(_ int64, r record.Record, _ int) bool {
			if h := r.Header(); h.Kind == record.Op {
				g.After = h.Version
				g.AfterTime = h.Timestamp
			}
			return true
		})
		if err == nil {
			return g, errs.New(errs.NotFound, "no corrupt metadata at LSN %d", lsn)
		}
		if !errors.As(err, &corruption) {
			return g, err
		}
		g.From = corruption.LSN
		g.To = min(l.nextValid(f.File, g.From, stop), w.start+LSN(stop))
	}
	err = w.scanMetadata(int64(g.To-w.start), stop, func(_ int64, r record.Record, _ int) bool {
		h := r.Header()
		if h.Kind == record.Op {
			g.Last = h.Version - 1
		}
		return h.Kind != record.Op
	})
	return g, err
}

// RepairGap durably rewrites a gap from ops, its operations as fetched from another replica, and
// copies, the Copy records that the caller knows it held, by LSN. If a record that was stored with
// data is passed without it, the data must still be on disk. It fails with errs.Corrupt unless the
// records fill the gap exactly.
func (l *Log) RepairGap(g Gap, ops []record.Record, copies map[LSN]record.Record) error {
	l.compactMu.Lock()
	defer l.compactMu.Unlock()
	l.suspectErased(l.End())
	number := l.number(g.From)
	if _, compacted := l.compactedSize(number); compacted {
		return errs.New(errs.NotSupported, "cannot repair the gap at LSN %d: its segment was compacted", g.From)
	}
	f, err := l.reader.acquire(number)
	if err != nil {
		return err
	}
	old := make([]byte, g.To-g.From)
	_, _ = f.ReadAt(old, l.offset(g.From)) // unreadable bytes are overwritten or fail to verify
	l.reader.release(f)
	b, err := l.layOutGap(g, ops, copies, slices.Clone(old), len(ops)+len(copies) == 1)
	if err != nil {
		b, err = l.layOutGap(g, ops, copies, old, false)
	}
	if err != nil {
		return err
	}
	return l.overwrite(g.From, b)
}

// layOutGap writes the records into b, which holds the gap's current contents. A metadata-only
// record is restored as a full one if b has a valid block of its data, or if single is set and it
// fits.
func (l *Log) layOutGap(
	g Gap, ops []record.Record, copies map[LSN]record.Record, b []byte, single bool,
) ([]byte, error) {
	// Leftover space may be padded in two cases. One is the end of a segment, but there the gap's
	// length cannot confirm which records had data, so any doubt rules it out. The other is a gap
	// that held only dead copies, which the caller no longer knows.
	mayPad := g.To == l.start(l.number(g.From)+1) || len(ops)+len(copies) == 0 && g.Last == g.After
	rest := b
	for {
		at := g.To - LSN(len(rest))
		r := copies[at]
		if r == nil {
			if len(ops) == 0 {
				break
			}
			r = ops[0]
			ops = ops[1:]
		}
		if sure := r.DataLen() == 0 || dataFollows(r, rest); r.MetadataOnly() && (sure || single) {
			r = r.AsFull()
		} else if !sure && len(ops) > 0 {
			mayPad = false
		}
		size, err := record.PeekSize(r)
		if err != nil || size > len(rest) {
			return nil, errs.New(errs.Corrupt, "version %v does not fit the gap of %d bytes at LSN %d",
				r.Header().Version, len(b), g.From)
		}
		copy(rest, r)
		record.Record(rest).Finish(uint64(at), unknownLag)
		rest = rest[size:]
	}
	if len(rest) > 0 && !mayPad {
		return nil, errs.New(errs.Corrupt, "records leave %d bytes unfilled in the gap at LSN %d", len(rest), g.From)
	}
	if len(rest) > 0 {
		copy(rest, record.PadHeader(len(rest), record.Header{
			Position: uint64(g.To) - uint64(len(rest)), Durable: unknownLag,
		}))
	}
	return b, nil
}

// dataFollows reports whether b has at least one valid data block of meta's record, assuming that
// the record starts at b[0].
func dataFollows(meta record.Record, b []byte) bool {
	b = b[min(len(b), meta.DataOffset()):]
	for off := 0; off < min(meta.DataLen(), len(b)); off += record.BlockSize {
		if end := min(off+record.BlockSize, meta.DataLen()); end <= len(b) && meta.VerifyPart(off, b[off:end]) {
			return true
		}
	}
	return false
}
