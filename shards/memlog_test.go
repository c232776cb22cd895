package shards

import (
	"bytes"
	"maps"
	"slices"
	"sync"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// memLog is an in-memory Log with fault injection. It has no segments.
type memLog struct {
	mu      sync.Mutex
	syncErr error // returned by Sync
	recs    []record.Record
	lsns    []versionlog.LSN
	end     versionlog.LSN
	corrupt map[versionlog.LSN]bool // records with corrupt data

	unwritable versionlog.LSN // a record that Repair cannot rewrite
	torn       versionlog.LSN // a record whose metadata is corrupt too
	dropped    versionlog.LSN // a record that compaction has dropped

	disk  Disk // what Config.Disk returns
	full  bool // writes fail with errs.NoSpace
	dirty bool // the remains of a failed append have not been discarded
}

// setDisk changes the space that n sees.
func setDisk(n *Node, d Disk) { n.cfg.Log.(*memLog).disk = d }

// fillLog makes the log of n run out of space, and returns it.
func fillLog(n *Node) *memLog {
	log := n.cfg.Log.(*memLog)
	log.full = true
	return log
}

func (l *memLog) Append(recs []record.Record) ([]versionlog.LSN, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dirty = l.full
	if l.full {
		return nil, errs.New(errs.NoSpace, "disk full")
	}
	var out []versionlog.LSN
	for _, r := range recs {
		c := append(record.Record(nil), r...)
		l.end = max(l.end, record.Align) // LSN 0 is not a valid position
		c.Finish(uint64(l.end), 0)
		l.recs, l.lsns = append(l.recs, c), append(l.lsns, l.end)
		out = append(out, l.end)
		l.end += versionlog.LSN(len(r))
	}
	return out, nil
}

func (l *memLog) DiscardFailedAppend() error {
	if l.dirty && l.full {
		return errs.New(errs.NoSpace, "disk full")
	}
	l.dirty = false
	return nil
}

func (l *memLog) Reserve() error { return nil }

func (l *memLog) Reserved() bool { return true }

func (l *memLog) ExpectErased() {}

func (l *memLog) Sync() (versionlog.LSN, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end, l.syncErr
}

func (l *memLog) End() versionlog.LSN {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end
}

func (l *memLog) Scan(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error {
	l.mu.Lock()
	recs, lsns, corrupt, torn := l.recs, l.lsns, maps.Clone(l.corrupt), l.torn
	l.mu.Unlock()
	for i, r := range recs {
		if lsns[i] >= from {
			if corrupt[lsns[i]] {
				next := lsns[i] + versionlog.LSN(len(r))
				err := errs.New(errs.Corrupt, "damaged at %d", lsns[i])
				return &versionlog.CorruptionError{LSN: lsns[i], Err: err, Next: next, InMetadata: lsns[i] == torn}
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
		if l.corrupt[lsn] {
			return errs.New(errs.Corrupt, "damaged at %d", lsn)
		}
		if l.lsns[i] == lsn && r.MetadataOnly() {
			return &versionlog.MetadataOnlyError{LSN: lsn}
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
	if l.corrupt[lsn] {
		return nil, errs.New(errs.Corrupt, "damaged at %d", lsn)
	}
	if lsn == l.dropped {
		return nil, errs.New(errs.Stale, "record at %d was dropped", lsn)
	}
	return l.recs[slices.Index(l.lsns, lsn)], nil
}

func (l *memLog) Metadata(lsn versionlog.LSN) (record.Record, error) {
	l.mu.Lock()
	r, torn := l.recs[slices.Index(l.lsns, lsn)], lsn == l.torn
	l.mu.Unlock()
	if torn {
		return nil, errs.New(errs.Corrupt, "damaged at %d", lsn)
	}
	n, err := record.MetadataSize(r)
	return slices.Clone(r[:n]), err
}

func (l *memLog) ScanMetadata(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error {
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
		return versionlog.ErrMismatch
	}
	if lsn == l.unwritable {
		return errs.New(errs.IO, "write error")
	}
	delete(l.corrupt, lsn)
	return nil
}

// Gap fails, as it does in a compacted segment.
func (l *memLog) Gap(versionlog.LSN) (g versionlog.Gap, err error) {
	return g, errs.New(errs.NotSupported, "memLog cannot repair gaps")
}

func (l *memLog) RepairGap(versionlog.Gap, []record.Record, map[versionlog.LSN]record.Record) error {
	panic("there is no gap")
}

func (l *memLog) Locate(ids.Version) (versionlog.LSN, ids.Version) { return 0, 0 }

func (l *memLog) FindVersion(v ids.Version) (hlc.Timestamp, bool, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.recs {
		if h := r.Header(); h.Version == v {
			return h.Timestamp, true, nil
		}
	}
	return 0, false, nil
}

func (l *memLog) SegmentBounds(uint64) (from, to versionlog.LSN) { return 0, 0 }

func (l *memLog) Compactable(ids.Version) []uint64 { return nil }

func (l *memLog) Compact(uint64, versionlog.CompactOptions) (int64, bool, error) { return 0, true, nil }

func (l *memLog) SegmentEndTime(uint64) hlc.Timestamp { return 0 }

func (l *memLog) CompactionHorizon() (versionlog.LSN, ids.Version) { return 0, 0 }

func (l *memLog) Export() (*versionlog.Export, error) { panic("a log in memory has no files") }

func (l *memLog) EstimateCompaction(uint64, versionlog.CompactOptions) (versionlog.CompactionEstimate, error) {
	return versionlog.CompactionEstimate{}, nil
}

func (l *memLog) MetadataBytes(uint64) int64 { return 0 }

func (l *memLog) HasDeadData(uint64, versionlog.CompactOptions) (bool, error) { return false, nil }

func (l *memLog) Compacted(uint64) bool { return false }

func (l *memLog) CompressionPays(uint64) (bool, error) { return false, nil }

func (l *memLog) Compress(uint64, func(int) error) error { return nil }

func (l *memLog) CompressedLen(versionlog.LSN) (int64, bool) { return 0, false }

func (l *memLog) TakeSmallReads() map[uint64]bool { return nil }

func (l *memLog) Active() uint64 { return 0 }

func (l *memLog) Seal(uint64) error { return nil }

func (l *memLog) DataInfo(lsn versionlog.LSN) (record.DataInfo, error) {
	meta, err := l.Metadata(lsn)
	if err != nil {
		return record.DataInfo{}, err
	}
	return meta.DataInfo(), nil
}

// ReadMany leaves all ranges to ReadData.
func (l *memLog) ReadMany(ranges []versionlog.DataRange) []versionlog.DataRange { return ranges }

func (l *memLog) VerifyFiles() error { return nil }

func (l *memLog) Size() (bytes int64, segments int) { return 0, 0 }
