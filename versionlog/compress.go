package versionlog

import (
	"dfs/versionlog/record"
)

// samples is the number of places at which CompressionPays examines a segment.
const samples = 16

// Compacted reports whether a segment is compacted, and so compressed as far as its data allows.
func (l *Log) Compacted(number uint64) bool {
	_, compacted := l.compactedSize(number)
	return compacted
}

// CompressionPays reports whether Compress would save a quarter of what has been written to a
// segment. The segment may be the active one. CompressionPays scans the metadata, and compresses
// the frames at evenly spread places. It fails with errs.Corrupt if it cannot read them.
func (l *Log) CompressionPays(number uint64) (bool, error) {
	f, err := l.reader.acquire(number)
	if err != nil {
		return false, asCorruption(err)
	}
	defer l.reader.release(f)
	encoder, err := newEncoder()
	if err != nil {
		return false, err
	}
	stop := min(l.size, int64(l.End()-l.start(number)))
	// Each place lies a little further into its part of the segment. Otherwise records of a round
	// size would all be sampled at the same offset.
	part := stop / samples
	place := func(i int64) int64 { return i*part + part/4 + i*part/(2*samples) }
	var taken int64
	var kept float64 // sum of the shares that remain at each place
	var readErr error
	buf := make([]byte, dataFrameSize)
	w := l.metadataWindow(f.File, number)
	err = w.scanMetadata(headerSize, stop, func(off int64, r record.Record, size int) bool {
		for ; taken < samples && place(taken) < off+int64(size); taken++ {
			at := int(place(taken)-off) - r.DataOffset()
			if r.Kind() == record.Pad {
				continue
			}
			if at < 0 || at >= r.DataLen() || r.MetadataOnly() {
				kept += 1.0 / metadataRatio
				continue
			}
			at -= at % dataFrameSize
			b := buf[:min(dataFrameSize, r.DataLen()-at)]
			from := off + int64(r.DataOffset()+at)
			if _, err := f.ReadAt(b, from); ignoreEOF(err) != nil {
				lsn := w.start + LSN(off)
				readErr = l.corruption(lsn, lsn+LSN(size), false, err)
				return false
			}
			kept += min(1, float64(len(encoder.EncodeAll(b, nil)))/float64(len(b)))
		}
		return taken < samples
	})
	if err == nil {
		err = readErr
	}
	return err == nil && samples-kept >= samples/minGainOfFile, err
}

// Compress compacts a segment that Compactable has returned, and keeps all of its data. It does
// nothing if the segment is compacted already. throttle and the errors are as for Compact.
//
// Unlike Compact, Compress can wait. So it fails with errs.NoSpace unless the disk has room for a
// copy that does not shrink at all.
func (l *Log) Compress(number uint64, throttle func(bytes int) error) error {
	l.compactMu.Lock()
	defer l.compactMu.Unlock()
	if l.Compacted(number) {
		return nil
	}
	all := CompactOptions{Live: func(LSN) bool { return true }, Throttle: throttle}
	_, err := l.rewriteSegment(number, l.rewriteBytes()+l.cfg.KeepFree, all, nil)
	return err
}

// Saved returns how many more bytes the data in the log would take without compression. It leaves
// out the segments that release 0.1.0 has compacted, because they do not record that.
func (l *Log) Saved() (bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.compacted {
		bytes += max(0, s.data-s.stored)
	}
	return bytes
}

// CompressedLen returns how many bytes the data of the record at lsn takes in a compacted segment.
// ok is false if the record is in another segment, has no data there, or cannot be read.
func (l *Log) CompressedLen(lsn LSN) (bytes int64, ok bool) {
	if !l.Compacted(l.number(lsn)) {
		return 0, false
	}
	f, h, err := l.acquireRecord(lsn)
	if err != nil {
		return 0, false
	}
	defer l.reader.release(f)
	p, compacted := f.File.(*compactedFile)
	if !compacted || h.metadataOnly || h.reclaimed {
		return 0, false
	}
	for _, q := range p.data[p.dataAt(h.dataAt):p.dataAt(h.dataAt+int64(h.data.Len))] {
		bytes += int64(q.storedSize)
	}
	return bytes, true
}

// TakeSmallReads returns the segments that have had a small read since the last call. A read is
// small if compression would make it decompress four times as much as it asks for, as with the
// pages of a database.
func (l *Log) TakeSmallReads() (segments map[uint64]bool) {
	l.reader.mu.Lock()
	defer l.reader.mu.Unlock()
	segments = l.reader.smallReads
	l.reader.smallReads = map[uint64]bool{}
	return segments
}

// noteRead records a read of length bytes from a record for TakeSmallReads.
func (r *reader) noteRead(h *recordInfo, length int) {
	if 4*length > min(h.data.Len, dataFrameSize) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.smallReads[uint64(h.lsn)/uint64(r.size)] = true
}
