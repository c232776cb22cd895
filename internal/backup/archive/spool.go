package archive

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"slices"

	"dfs/internal/index/btree"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

const (
	spoolMemory  = 4 << 20  // bytes that a spool buffers
	segmentBytes = 64 << 10 // the size at which a segment ends
	linkBytes    = 20       // of an encoded segment
)

// A spool sorts records into buckets, in a temporary file. It returns the records of a bucket in the order in which
// they were added. Its memory grows with the number of buckets, but not with the number of records.
//
// Consecutive records of one bucket form a segment. Each segment begins with the position of the
// previous segment of its bucket, and with the checksum of that segment. A temporary directory on a
// thin volume may return zeros for pages that it has accepted. Without the checksums, those zeros
// would look like the first segment of a bucket.
type spool struct {
	dir     string               // for the file, as in Archive.TempDir
	buckets btree.Tree[*segment] // the last segment of each bucket
	file    *os.File             // nil until the buffer is first full
	flushed int64                // bytes in the file
	buffer  []byte               // whole segments that follow the segments in the file
	err     error                // of the first write that has failed

	open       *segment // the last segment in the buffer, or nil if that segment is final
	openBucket []byte
}

// A segment is a range of a spool. The zero value stands for none.
type segment struct {
	off, len int64
	crc      uint32 // valid once the segment cannot grow
}

func (g segment) append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(g.off))
	b = binary.BigEndian.AppendUint64(b, uint64(g.len))
	return binary.BigEndian.AppendUint32(b, g.crc)
}

func decodeSegment(link []byte) segment {
	return segment{
		off: int64(binary.BigEndian.Uint64(link)),
		len: int64(binary.BigEndian.Uint64(link[8:])),
		crc: binary.BigEndian.Uint32(link[16:]),
	}
}

var errSpoolDamaged = errors.New("the file has lost data")

// add appends a record to a bucket. It copies both. If add fails, it sets s.err.
func (s *spool) add(bucket, record []byte) {
	if s.open == nil || s.open.len >= segmentBytes || !bytes.Equal(bucket, s.openBucket) {
		s.beginSegment(bucket)
	}
	s.buffer = append(s.buffer, record...)
	s.open.len += int64(len(record))
}

// endSegment makes the open segment final, if there is one.
func (s *spool) endSegment() {
	if s.open != nil {
		s.open.crc = checksum.Of(s.buffer[s.open.off-s.flushed:])
	}
	s.open = nil
}

func (s *spool) beginSegment(bucket []byte) {
	s.endSegment()
	if len(s.buffer) >= spoolMemory {
		s.flush()
	}
	last, ok := s.buckets.Get(bucket)
	if !ok {
		last = new(segment)
		s.buckets.Set(bytes.Clone(bucket), last)
	}
	next := segment{off: s.flushed + int64(len(s.buffer)), len: linkBytes}
	s.buffer = last.append(s.buffer)
	*last = next
	s.open = last
	s.openBucket = append(s.openBucket[:0], bucket...)
}

func (s *spool) flush() {
	if s.err == nil && s.file == nil {
		s.file, s.err = createTemp(s.dir)
	}
	if s.err == nil {
		_, err := s.file.Write(s.buffer)
		s.err = tempError(err)
	}
	s.flushed += int64(len(s.buffer))
	s.buffer = s.buffer[:0]
}

// first returns the first bucket that does not sort before from.
func (s *spool) first(from []byte) (bucket []byte, ok bool) {
	bucket, _, ok = s.buckets.Ceil(from, false)
	return bucket, ok
}

// take removes a bucket, which must exist. It calls use with concatenations of whole records, which use may retain.
func (s *spool) take(bucket []byte, use func(records []byte) error) error {
	last, _ := s.buckets.Get(bucket)
	s.buckets.Delete(bucket)
	s.endSegment()
	var segments []segment
	for next := *last; next.len != 0; {
		segments = append(segments, next)
		link, err := s.read(next.off, linkBytes)
		if err != nil {
			return err
		}
		previous := decodeSegment(link)
		if previous.off < 0 || previous.len < 0 || previous.len > next.off-previous.off {
			return tempError(errSpoolDamaged)
		}
		next = previous
	}
	for _, next := range slices.Backward(segments) {
		whole, err := s.read(next.off, next.len)
		if err != nil {
			return err
		}
		if checksum.Of(whole) != next.crc {
			return tempError(errSpoolDamaged)
		}
		if err := use(whole[linkBytes:]); err != nil {
			return err
		}
	}
	return nil
}

func (s *spool) read(off, length int64) ([]byte, error) {
	if s.err != nil {
		return nil, s.err
	}
	if off >= s.flushed {
		return bytes.Clone(s.buffer[off-s.flushed:][:length]), nil
	}
	p := make([]byte, length)
	_, err := s.file.ReadAt(p, off)
	return p, tempError(err)
}

// clear drops all buckets, and frees the file.
func (s *spool) clear() {
	if s.file != nil {
		_ = s.file.Close() // nothing needs to be saved
	}
	*s = spool{dir: s.dir}
}

// createTemp returns a file without a name, so that even a process that is killed leaves no decrypted data behind.
func createTemp(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "dfs-backup-")
	if err != nil {
		return nil, tempError(err)
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, tempError(errors.Join(err, f.Close()))
	}
	return f, nil
}

// tempError explains the error of a temporary file. err may be nil.
func tempError(err error) error {
	if err == nil {
		return nil
	}
	return hint.Add(errs.Wrap(errs.IO, err, "cannot use a temporary file"), "set TMPDIR to a directory with space")
}
