package versionlog

import (
	"cmp"
	"slices"

	"dfs/versionlog/record"
)

const (
	// smallRecord is the size up to which a record is read whole, along with its neighbours. Copying
	// that much costs about as much as another system call.
	smallRecord = 16 << 10
	// maxGap is the distance between two wanted ranges up to which one read covers both.
	maxGap = 8 << 10
	// maxSpan limits the size of a read that covers several records.
	maxSpan = 256 << 10
	// recordOverhead is the usual size of a small record's metadata, with room to spare.
	recordOverhead = 256
)

// A DataRange asks for len(P) bytes at offset Off in the data of the record at LSN.
type DataRange = struct {
	LSN uint64
	Off int
	P   []byte
}

// ReadMany is like a ReadData for each range, but reads ranges that are close in the log together.
// It reorders ranges, and returns those that it could not fill. The caller must pass them to
// ReadData, which gives the reason or succeeds.
func (l *Log) ReadMany(ranges []DataRange) (rest []DataRange) {
	if len(ranges) == 1 { // ReadData caches the record's metadata
		return ranges
	}
	slices.SortFunc(ranges, func(a, b DataRange) int {
		if a.LSN != b.LSN {
			return cmp.Compare(a.LSN, b.LSN)
		}
		return cmp.Compare(a.Off, b.Off)
	})
	buf := blockBufs.Get().(*[]byte)
	defer blockBufs.Put(buf)
	for len(ranges) > 0 {
		n := withinRecord(ranges)
		done := 0
		if last := ranges[n-1]; last.Off+len(last.P) <= smallRecord {
			n = l.neighbours(ranges)
			done = l.readRecords(ranges[:n], buf)
		}
		for done < n {
			span := ranges[done:][:withinRecord(ranges[done:])]
			done += len(span)
			if len(span) == 1 || !l.readSpan(span, buf) {
				rest = append(rest, span...)
			}
		}
		ranges = ranges[done:]
	}
	return rest
}

// endOf estimates the position in the log at which a range ends.
func endOf(r DataRange) uint64 { return r.LSN + recordOverhead + uint64(r.Off+len(r.P)) }

// neighbours returns how many of the sorted ranges are in small records that one read should cover.
func (l *Log) neighbours(ranges []DataRange) (n int) {
	first := ranges[0].LSN
	limit := min(first+maxSpan, uint64(l.start(l.number(LSN(first))+1)))
	for n = 1; n < len(ranges); n++ {
		if r := ranges[n]; r.LSN >= limit || r.LSN > endOf(ranges[n-1])+maxGap || r.Off+len(r.P) > smallRecord {
			break
		}
	}
	return n
}

// readRecords fills sorted ranges from small records of one segment, which it verifies completely
// (L2). It stops at any other record, and returns the number of ranges filled.
func (l *Log) readRecords(ranges []DataRange, buf *[]byte) (done int) {
	first := LSN(ranges[0].LSN)
	last := ranges[len(ranges)-1]
	if first < l.Start() || LSN(last.LSN) >= l.End() {
		return 0
	}
	f, err := l.reader.acquire(l.number(first))
	if err != nil {
		return 0
	}
	defer l.reader.release(f)
	w := window{f: f.File, start: l.start(l.number(first)), size: l.size, buf: (*buf)[:0]}
	defer func() { *buf = w.buf }()
	var data []byte
	for i, r := range ranges {
		if i == 0 || r.LSN != ranges[i-1].LSN {
			w.ahead = int(endOf(last) - r.LSN)
			data = w.smallData(int64(LSN(r.LSN) - w.start))
		}
		if r.Off < 0 || r.Off+len(r.P) > len(data) {
			return i
		}
		copy(r.P, data[r.Off:])
	}
	return len(ranges)
}

// smallData returns the verified data of the record at off. It returns nil if the record is large
// or corrupt, or lacks any of its data.
func (w *window) smallData(off int64) []byte {
	if off%unit != 0 {
		return nil
	}
	header, err := w.view(off, record.HeaderSize)
	if err != nil {
		return nil
	}
	size, err := record.PeekSize(header)
	if err != nil || size > smallRecord+recordOverhead || off+int64(size) > w.size {
		return nil
	}
	b, err := w.view(off, size)
	if err != nil {
		return nil
	}
	rec, err := record.Parse(b)
	if err != nil || rec.Position() != uint64(w.start)+uint64(off) || rec.VerifyData() != nil {
		return nil
	}
	data := rec.Data()
	erased := rec.Tombstone()
	if erased.In(data, 0, len(data)) {
		return nil
	}
	return data
}

// withinRecord returns how many of the sorted ranges are close together in the first one's record.
func withinRecord(ranges []DataRange) (n int) {
	for n = 1; n < len(ranges); n++ {
		// A gap of a whole block may have been erased.
		if r, prev := ranges[n], ranges[n-1]; r.LSN != prev.LSN || r.Off >= prev.Off+len(prev.P)+record.BlockSize {
			break
		}
	}
	return n
}

// readSpan fills sorted ranges of one record with a single ReadData, and reports whether it could.
func (l *Log) readSpan(ranges []DataRange, buf *[]byte) bool {
	from := ranges[0].Off
	to := 0
	for _, r := range ranges {
		to = max(to, r.Off+len(r.P))
	}
	*buf = slices.Grow((*buf)[:0], to-from)
	span := (*buf)[:to-from]
	if l.ReadData(LSN(ranges[0].LSN), from, span) != nil {
		return false
	}
	for _, r := range ranges {
		copy(r.P, span[r.Off-from:])
	}
	return true
}
