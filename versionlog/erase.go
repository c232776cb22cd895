package versionlog

import "dfs/versionlog/record"

// A Range is a part of a record's data, in bytes.
type Range = record.Range

// deadRanges returns the parts of a live record's data that are not needed, in ascending order. Each
// is within one block. Those that are too short to be erased are left out.
func (opts CompactOptions) deadRanges(r record.Record) (dead []Range) {
	live := []Range(nil)
	exact := false
	if opts.LiveRanges != nil {
		isLive(r, func(lsn LSN) bool {
			live, exact = opts.LiveRanges(lsn)
			return true
		})
	}
	if !exact {
		for _, at := range opts.deadBlocks(r, 0, r.DataLen()) {
			dead = append(dead, Range{From: at, To: at + record.BlockSize})
		}
		return dead
	}
	at := 0
	for _, next := range append(live, Range{From: r.DataLen(), To: r.DataLen()}) {
		for at < next.From {
			end := min(next.From, at-at%record.BlockSize+record.BlockSize)
			if end-at >= record.MinErase {
				dead = append(dead, Range{From: at, To: end})
			}
			at = end
		}
		at = next.To
	}
	return dead
}

// HasDeadData reports whether a segment, which may be the active one, still has data that a forced
// Compact would remove. Unlike EstimateCompaction it is exact, and so has to read the dead parts of
// live records. If it cannot, it returns true.
func (l *Log) HasDeadData(number uint64, opts CompactOptions) (found bool, err error) {
	f, err := l.reader.acquire(number)
	if err != nil {
		return true, err
	}
	defer l.reader.release(f)
	stop := min(l.size, int64(l.End()-l.start(number)))
	buf := make([]byte, record.BlockSize)
	var throttleErr error
	err = l.metadataWindow(f.File, number).scanMetadata(headerSize, stop, func(off int64, r record.Record, _ int) bool {
		if r.Kind() == record.Pad || r.MetadataOnly() || r.DataLen() == 0 {
			return true
		}
		found = !isLive(r, opts.Live)
		if found {
			return false
		}
		tombstone := r.Tombstone()
		for _, dead := range opts.deadRanges(r) {
			at := dead.From - dead.From%record.BlockSize
			block := buf[:min(record.BlockSize, r.DataLen()-at)]
			n, _ := f.ReadAt(block, off+int64(r.DataOffset()+at))
			throttleErr = opts.Throttle(len(block))
			found = throttleErr != nil || n < len(block) || !tombstone.Covers(block, dead.From-at, dead.To-at)
			if found {
				return false
			}
		}
		return true
	})
	if err == nil {
		err = throttleErr
	}
	return found || err != nil, err
}

// ExpectErased announces that the records of the next successful Append come from another log, which
// may have erased parts of them. It must not run concurrently with Append.
func (l *Log) ExpectErased() { l.expectErased = true }

// suspectErased raises intactFrom to end.
func (l *Log) suspectErased(end LSN) {
	for old := l.intactFrom.Load(); old < uint64(end) && !l.intactFrom.CompareAndSwap(old, uint64(end)); {
		old = l.intactFrom.Load()
	}
}
