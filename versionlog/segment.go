package versionlog

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"strconv"
	"strings"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// LSN is a log sequence number: a byte offset into the concatenation of all segments, as originally
// written. Records start on multiples of 64. No record has LSN 0, because each segment starts with
// a header.
type LSN uint64

const (
	headerSize      = 64 // length of a segment header
	segmentMagic    = "dfsLOGv1"
	formatPlain     = 1
	formatCompacted = 2
	formatSparse    = 3
	segmentPrefix   = "segment-"
	unit            = record.Align
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// segment is the decoded header of a segment file.
type segment struct {
	number uint64
	// The version and timestamp of the last Op record before the segment, and the greatest version
	// before it.
	lastVersion, maxVersion ids.Version
	lastTimestamp           hlc.Timestamp
	compacted               bool // the file has the compacted format
	sparse                  bool // compaction dropped whole records
}

func segmentName(number uint64) string { return fmt.Sprintf("%s%010d", segmentPrefix, number) }

// parseSegmentName returns the number in a segment's file name, or false for any other name.
func parseSegmentName(name string) (uint64, bool) {
	digits, ok := strings.CutPrefix(name, segmentPrefix)
	if !ok || len(digits) < 10 {
		return 0, false
	}
	n, err := strconv.ParseUint(digits, 10, 40)
	return n, err == nil && segmentName(n) == name
}

// encode returns the header of the segment file:
//
//	 0  8  magic "dfsLOGv1"
//	 8  4  CRC-32C of bytes 12 to 64
//	12  4  format: 1 plain, 2 compacted (see compactedFile), 3 compacted and sparse
//	16  8  segment number
//	24  8  segment size of this log
//	32  8  version of the last Op record before the segment
//	40  8  timestamp of that record
//	48  8  greatest version before the segment
//	56  8  zero
func (s segment) encode(size int64) []byte {
	b := make([]byte, headerSize)
	copy(b, segmentMagic)
	le := binary.LittleEndian
	le.PutUint32(b[12:], formatPlain)
	switch {
	case s.sparse:
		le.PutUint32(b[12:], formatSparse)
	case s.compacted:
		le.PutUint32(b[12:], formatCompacted)
	}
	le.PutUint64(b[16:], s.number)
	le.PutUint64(b[24:], uint64(size))
	le.PutUint64(b[32:], uint64(s.lastVersion))
	le.PutUint64(b[40:], uint64(s.lastTimestamp))
	le.PutUint64(b[48:], uint64(s.maxVersion))
	le.PutUint32(b[8:], crc32.Checksum(b[12:], castagnoli))
	return b
}

// decodeSegment reads a segment header. It fails with errs.Corrupt.
func decodeSegment(b []byte) (s segment, size int64, err error) {
	le := binary.LittleEndian
	switch {
	case len(b) < headerSize:
		return s, 0, errs.New(errs.Corrupt, "segment header is truncated at %d bytes", len(b))
	case string(b[:8]) != segmentMagic:
		return s, 0, errs.New(errs.Corrupt, "segment header has invalid magic %x", b[:8])
	case le.Uint32(b[8:]) != crc32.Checksum(b[12:headerSize], castagnoli):
		return s, 0, errs.New(errs.Corrupt, "segment header fails its checksum")
	case le.Uint32(b[12:]) < formatPlain || le.Uint32(b[12:]) > formatSparse:
		return s, 0, errs.New(errs.Corrupt, "unsupported segment format %d, want 1 to 3", le.Uint32(b[12:]))
	}
	s = segment{
		number:        le.Uint64(b[16:]),
		lastVersion:   ids.Version(le.Uint64(b[32:])),
		lastTimestamp: hlc.Timestamp(le.Uint64(b[40:])),
		maxVersion:    ids.Version(le.Uint64(b[48:])),
		compacted:     le.Uint32(b[12:]) >= formatCompacted,
		sparse:        le.Uint32(b[12:]) == formatSparse,
	}
	size = int64(le.Uint64(b[24:]))
	if size < MinSegmentSize || size > MaxSegmentSize || size%4096 != 0 {
		return s, 0, errs.New(errs.Corrupt, "segment header has invalid size %d", size)
	}
	return s, size, nil
}

func isZero(b []byte) bool { return bytes.Count(b, []byte{0}) == len(b) }

// window reads a segment file through a read-ahead buffer. If a crash left the file short, the
// missing bytes read as zeros.
type window struct {
	f     nvm.File
	start LSN   // LSN of offset 0
	size  int64 // segment size in bytes
	ahead int   // read-ahead in bytes
	buf   []byte
	off   int64 // file offset of buf
}

// view returns the n bytes at off, which must be inside the segment. They are valid until the next
// call.
func (w *window) view(off int64, n int) ([]byte, error) {
	if off >= w.off && off+int64(n) <= w.off+int64(len(w.buf)) {
		return w.buf[off-w.off:][:n], nil
	}
	want := int(min(int64(max(n, w.ahead)), w.size-off))
	if cap(w.buf) < want {
		w.buf = make([]byte, want)
	}
	w.buf = w.buf[:want]
	w.off = off
	got, err := w.f.ReadAt(w.buf, off)
	if got < n && want > n && ignoreEOF(err) != nil { // the error may be in the read-ahead
		w.buf = w.buf[:n]
		got, err = w.f.ReadAt(w.buf, off)
	}
	switch {
	case err == nil || err == io.EOF:
	case got >= n:
		w.buf = w.buf[:got]
	default:
		w.buf = w.buf[:0]
		return nil, err
	}
	clear(w.buf[got:])
	return w.buf[:n], nil
}

// skipZeroSectors returns the end of the whole sectors of zeros that begin at off and have been
// read ahead, or off if there are none. off must not precede the latest view.
func (w *window) skipZeroSectors(off int64) int64 {
	end := w.off + int64(len(w.buf))
	for off%sector == 0 && off+sector <= end && isZero(w.buf[off-w.off:][:sector]) {
		off += sector
	}
	return off
}

// corrupt wraps cause as errs.Corrupt with the file name and offset.
func (w *window) corrupt(off int64, cause error) error {
	return errs.Wrap(errs.Corrupt, cause, "%v at offset %d", w.f, off)
}

// metadata returns the verified metadata and the size of the record at off. It fails with
// errs.Corrupt or with an error from storage.
func (w *window) metadata(off int64) (meta record.Record, size int, err error) {
	b, err := w.view(off, headerSize)
	if err != nil {
		return nil, 0, err
	}
	size, err = record.PeekSize(b)
	if err != nil {
		return nil, 0, w.corrupt(off, err)
	}
	if off+int64(size) > w.size {
		return nil, 0, w.corrupt(off, errs.New(errs.Corrupt, "record of %d bytes does not fit the segment", size))
	}
	n, err := record.MetadataSize(b)
	if err != nil {
		return nil, 0, w.corrupt(off, err)
	}
	if b, err = w.view(off, n); err != nil {
		return nil, 0, err
	}
	if meta, err = record.ParseMetadata(b); err != nil {
		return nil, 0, w.corrupt(off, err)
	}
	if at := w.start + LSN(off); meta.Position() != uint64(at) {
		return nil, 0, w.corrupt(off, errs.New(errs.Corrupt, "record has LSN %d, want %d", meta.Position(), at))
	}
	return meta, size, nil
}

// record returns the fully verified record at off, valid until the next call. For a Pad it returns
// only the header. If only the data is corrupt, size is valid despite the error.
func (w *window) record(off int64) (r record.Record, size int, err error) {
	meta, size, err := w.metadata(off)
	if err != nil || meta.Kind() == record.Pad {
		return meta, size, err
	}
	b, err := w.view(off, size)
	if err != nil {
		return nil, size, err
	}
	if r, err = record.Parse(b); err == nil {
		err = r.VerifyData()
	}
	if err != nil {
		return nil, size, w.corrupt(off, err)
	}
	return r, size, nil
}
