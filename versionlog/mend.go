package versionlog

import (
	"errors"
	"slices"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/versionlog/record"
)

// Gap is a stretch of the log that a damaged head hides: nothing here says what is in it. All replicas have the same operations in the same
// order, so another one can tell (see Mend).
type Gap struct {
	From, To LSN
	After    ids.Version   // of the last operation before
	Stamp    hlc.Timestamp // its timestamp
	Last     ids.Version   // no later one lies in it, and all up to there do
}

// Gap returns the stretch around a damaged head. It fails with errs.NotFound if none is damaged there any more.
func (l *Log) Gap(lsn LSN) (g Gap, err error) {
	if start, end := l.Start(), l.End(); lsn < start || lsn >= end {
		return g, errs.New(errs.NotFound, "no record at position %d of the log, which has %d to %d", lsn, start, end)
	}
	number := l.number(lsn)
	l.mu.Lock()
	i := number - l.segs[0].number
	s, behind, end := l.segs[i], l.last, l.end
	if i+1 < uint64(len(l.segs)) {
		behind = l.segs[i+1]
	}
	l.mu.Unlock()
	if s.packed {
		return g, errs.New(errs.NotSupported, "heads of a packed segment are damaged")
	}
	f, err := l.reads.acquire(number)
	if err != nil {
		return g, err
	}
	defer l.reads.release(f)
	w := l.headWindow(f.File, number)
	stop := min(l.size, int64(end-w.start))
	g = Gap{To: w.start + headerSize, After: s.lastVersion, Stamp: s.lastTimestamp, Last: behind.lastVersion}
	var damage *Damage
	for g.To <= lsn { // there may be others before
		err := w.heads(int64(g.To-w.start), stop, func(_ int64, r record.Record, _ int) bool {
			if h := r.Header(); h.Kind == record.Op {
				g.After, g.Stamp = h.Version, h.Timestamp
			}
			return true
		})
		if err == nil {
			return g, errs.New(errs.NotFound, "no head is damaged at position %d", lsn)
		}
		if !errors.As(err, &damage) {
			return g, err
		}
		g.From = damage.LSN
		g.To = min(l.goodBehind(f.File, g.From, stop), w.start+LSN(stop))
	}
	err = w.heads(int64(g.To-w.start), stop, func(_ int64, r record.Record, _ int) bool {
		h := r.Header()
		if h.Kind == record.Op {
			g.Last = h.Version - 1
		}
		return h.Kind != record.Op
	})
	return g, err
}

// Mend closes a gap with the operations that lie in it, as another replica has them, and copies of data at places that the owner knows, and makes that
// durable. The data of what comes without it has to be here still. It is refused as errs.Corrupt unless all that fills the gap just so.
func (l *Log) Mend(g Gap, ops []record.Record, copies map[LSN]record.Record) error {
	l.packing.Lock()
	defer l.packing.Unlock()
	number := l.number(g.From)
	if _, packed := l.packedSize(number); packed {
		return errs.New(errs.NotSupported, "a segment was packed that has a gap at position %d", g.From)
	}
	f, err := l.reads.acquire(number)
	if err != nil {
		return err
	}
	old := make([]byte, g.To-g.From)
	_, _ = f.ReadAt(old, l.offset(g.From)) // what cannot be read is not needed, or does not fit
	l.reads.release(f)
	b, err := l.lay(g, ops, copies, slices.Clone(old), len(ops)+len(copies) == 1)
	if err != nil {
		b, err = l.lay(g, ops, copies, old, false)
	}
	if err != nil {
		return err
	}
	return l.overwrite(g.From, b)
}

// lay puts records into b, which is what a gap has now. One that comes without data has that here if some of it is good; a single one also if there is
// room for it.
func (l *Log) lay(g Gap, ops []record.Record, copies map[LSN]record.Record, b []byte, single bool) ([]byte, error) {
	// Behind the last record may be filler, and then nothing else tells whether the data of one before was here. And in place of copies that the owner
	// does not know, and nobody needs, filler will do.
	filler := g.To == l.start(l.number(g.From)+1) || len(ops)+len(copies) == 0 && g.Last == g.After
	rest := b
	for {
		at := g.To - LSN(len(rest))
		r := copies[at]
		if r == nil {
			if len(ops) == 0 {
				break
			}
			r, ops = ops[0], ops[1:]
		}
		if sure := r.DataLen() == 0 || dataBehind(r, rest); r.Hollow() && (sure || single) {
			r = r.Filled()
		} else if !sure && len(ops) > 0 {
			filler = false
		}
		size, err := record.PeekSize(r)
		if err != nil || size > len(rest) {
			return nil, errs.New(errs.Corrupt, "version %v does not fit a gap of %d bytes at position %d", r.Header().Version, len(b), g.From)
		}
		copy(rest, r)
		record.Record(rest).Finish(uint64(at), maxBehind)
		rest = rest[size:]
	}
	if len(rest) > 0 && !filler {
		return nil, errs.New(errs.Corrupt, "%d bytes are left of a gap at position %d", len(rest), g.From)
	}
	if len(rest) > 0 {
		copy(rest, record.PadHead(len(rest), record.Header{Position: uint64(g.To) - uint64(len(rest)), Durable: maxBehind}))
	}
	return b, nil
}

// dataBehind reports whether the data of a record lies where it would follow the head at the beginning of b. Some of it may be damaged.
func dataBehind(head record.Record, b []byte) bool {
	b = b[min(len(b), head.DataOffset()):]
	for off := 0; off < min(head.DataLen(), len(b)); off += record.BlockSize {
		if end := min(off+record.BlockSize, head.DataLen()); end <= len(b) && head.VerifyPart(off, b[off:end]) {
			return true
		}
	}
	return false
}
