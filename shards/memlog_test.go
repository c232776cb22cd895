package shards

import (
	"bytes"
	"maps"
	"slices"
	"sync"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// memLog is a log in memory for tests of the engine alone.
type memLog struct {
	mu   sync.Mutex
	fail error // of Sync
	recs []record.Record
	lsns []versionlog.LSN
	end  versionlog.LSN
	bad  map[versionlog.LSN]bool // whose data is damaged

	stuck versionlog.LSN // whose data cannot be written again
	torn  versionlog.LSN // whose head is damaged as well
}

func (l *memLog) Append(recs []record.Record) ([]versionlog.LSN, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []versionlog.LSN
	for _, r := range recs {
		c := append(record.Record(nil), r...)
		l.end = max(l.end, record.Align) // 0 is no record
		c.Finish(uint64(l.end), 0)
		l.recs, l.lsns = append(l.recs, c), append(l.lsns, l.end)
		out = append(out, l.end)
		l.end += versionlog.LSN(len(r))
	}
	return out, nil
}

// Settle has nothing to do: a memLog appends everything or nothing.
func (l *memLog) Settle() error { return nil }

// Reserve has nothing to do.
func (l *memLog) Reserve() error { return nil }

func (l *memLog) Hurry(versionlog.LSN) {}

func (l *memLog) Reserved() bool { return true }

func (l *memLog) Sync() (versionlog.LSN, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end, l.fail
}

func (l *memLog) End() versionlog.LSN {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end
}

func (l *memLog) Scan(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error {
	l.mu.Lock()
	recs, lsns, bad, torn := l.recs, l.lsns, maps.Clone(l.bad), l.torn
	l.mu.Unlock()
	for i, r := range recs {
		if lsns[i] >= from {
			if bad[lsns[i]] {
				next := lsns[i] + versionlog.LSN(len(r))
				return &versionlog.Damage{LSN: lsns[i], Err: errs.New(errs.Corrupt, "damaged at %d", lsns[i]), Next: next, Head: lsns[i] == torn}
			}
			if err := fn(lsns[i], r); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *memLog) ReadData(lsn versionlog.LSN, off int, p []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, r := range l.recs {
		if l.bad[lsn] {
			return errs.New(errs.Corrupt, "damaged at %d", lsn)
		}
		if l.lsns[i] == lsn && r.Hollow() {
			return &versionlog.HollowError{LSN: lsn}
		}
		if l.lsns[i] == lsn {
			copy(p, r.Data()[off:])
			return nil
		}
	}
	return errs.New(errs.NotFound, "no record at %d", lsn)
}

func (l *memLog) Record(lsn versionlog.LSN) (record.Record, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bad[lsn] {
		return nil, errs.New(errs.Corrupt, "damaged at %d", lsn)
	}
	return l.recs[slices.Index(l.lsns, lsn)], nil
}

func (l *memLog) Head(lsn versionlog.LSN) (record.Record, error) {
	l.mu.Lock()
	r, torn := l.recs[slices.Index(l.lsns, lsn)], lsn == l.torn
	l.mu.Unlock()
	if torn {
		return nil, errs.New(errs.Corrupt, "damaged at %d", lsn)
	}
	n, err := record.HeadSize(r)
	return slices.Clone(r[:n]), err
}

func (l *memLog) Heads(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error {
	l.mu.Lock()
	recs, lsns := l.recs, l.lsns
	l.mu.Unlock()
	for i, r := range recs {
		if lsns[i] >= from {
			if err := fn(lsns[i], r[:r.DataOffset()]); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *memLog) Find(v ids.Version) (versionlog.LSN, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, r := range l.recs {
		if h := r.Header(); h.Version == v && h.Kind == record.Op {
			return l.lsns[i], nil
		}
	}
	return 0, errs.New(errs.NotFound, "no version %v", v)
}

func (l *memLog) Repair(lsn versionlog.LSN, rec record.Record) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !bytes.Equal(rec.Data(), l.recs[slices.Index(l.lsns, lsn)].Data()) {
		return errs.New(errs.Corrupt, "not a copy")
	}
	if lsn == l.stuck {
		return errs.New(errs.IO, "the disk does not take it")
	}
	delete(l.bad, lsn)
	return nil
}

// Gap fails as where a segment is packed.
func (l *memLog) Gap(versionlog.LSN) (g versionlog.Gap, err error) {
	return g, errs.New(errs.NotSupported, "not here")
}

func (l *memLog) Mend(versionlog.Gap, []record.Record, map[versionlog.LSN]record.Record) error {
	panic("there is no gap")
}

func (l *memLog) Locate(ids.Version) (versionlog.LSN, ids.Version) { return 0, 0 }

func (l *memLog) FindVersion(v ids.Version, _ func(ids.Subgroup) bool) (hlc.Timestamp, bool, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.recs {
		if h := r.Header(); h.Version == v {
			return h.Timestamp, true, nil
		}
	}
	return 0, false, nil
}

func (l *memLog) Positions(uint64) (from, to versionlog.LSN) { return 0, 0 }

func (l *memLog) Packable(ids.Version) []uint64 { return nil }

func (l *memLog) Pack(uint64, versionlog.Packing) (int64, bool, error) { return 0, true, nil }

func (l *memLog) Ended(uint64) hlc.Timestamp { return 0 }

func (l *memLog) Whole() (versionlog.LSN, ids.Version) { return 0, 0 }

func (l *memLog) Export() (*versionlog.Export, error) { panic("a log in memory has no files") }

func (l *memLog) Weigh(uint64, versionlog.Packing) (versionlog.Weight, error) {
	return versionlog.Weight{}, nil
}

func (l *memLog) HeadBytes(uint64) int64 { return 0 }

func (l *memLog) Active() uint64 { return 0 }

func (l *memLog) Seal(uint64) error { return nil }
