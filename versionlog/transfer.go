package versionlog

import (
	"encoding/binary"
	"errors"
	"io"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
)

// Piece is a byte range of a segment file in a state transfer. Pieces are ordered by segment and
// offset.
type Piece struct {
	Number uint64 // segment number
	Size   int64  // size of the segment file in bytes
	Off    int64
	Data   []byte // contents at Off; the file is zero after its last piece
}

// Export reads the raw segment files of a log for a state transfer, so that the receiver gets the
// same records at the same LSNs (L11). The log may grow and be compacted meanwhile. An Export is
// not safe for concurrent use.
type Export struct {
	l   *Log
	end LSN
	// last is the segment that contains end, or nil once Next has reached it. It is opened up front
	// because its compacted form would include records past end.
	last   nvm.File
	number uint64
	f      nvm.File // file of the current segment; nil until opened
	size   int64
	off    int64
}

// Export starts an export up to the current durable LSN. The caller must close it.
func (l *Log) Export() (*Export, error) {
	l.mu.Lock() // keeps the last segment from becoming compactable before it is open
	defer l.mu.Unlock()
	e := &Export{l: l, end: l.durable}
	if e.end == 0 {
		return e, nil
	}
	var err error
	e.last, err = l.dir.Open(segmentName(e.lastNumber()))
	return e, err
}

func (e *Export) lastNumber() uint64 { return e.l.number(e.end - 1) }

// End returns the LSN at which the exported log ends.
func (e *Export) End() LSN { return e.end }

// Next returns the next piece, of at most maxBytes, or io.EOF after the last one.
func (e *Export) Next(maxBytes int) (Piece, error) {
	if e.l.start(e.number) >= e.end {
		return Piece{}, io.EOF
	}
	if err := e.open(); err != nil {
		return Piece{}, err
	}
	stop := e.size
	if e.number == e.lastNumber() {
		stop = int64(e.end - e.l.start(e.number))
	}
	p := Piece{Number: e.number, Size: e.size, Off: e.off, Data: make([]byte, min(int64(maxBytes), stop-e.off))}
	if n, err := e.f.ReadAt(p.Data, e.off); n < len(p.Data) {
		if err == nil || err == io.EOF {
			err = errs.New(errs.Corrupt, "%v is truncated at offset %d", e.f, e.off+int64(n))
		}
		return Piece{}, err
	}
	e.off += int64(len(p.Data))
	if e.off == stop {
		err := e.f.Close()
		e.f = nil
		e.number++
		e.off = 0
		return p, err
	}
	return p, nil
}

// open opens the current segment. The handle is unaffected if compaction later replaces the file.
func (e *Export) open() error {
	if e.f != nil {
		return nil
	}
	e.size = e.l.size
	if e.number == e.lastNumber() {
		e.f = e.last
		e.last = nil
		return nil
	}
	f, err := e.l.dir.Open(segmentName(e.number))
	if err != nil {
		return err
	}
	e.f = f
	b := make([]byte, headerSize+compactedHeaderSize)
	if _, err := f.ReadAt(b, 0); err != nil {
		return err
	}
	if s, _, err := decodeSegment(b); err != nil {
		return errs.Wrap(errs.Corrupt, err, "%v", f)
	} else if s.compacted {
		e.size = compactedEnd(b[headerSize:])
	}
	return nil
}

// compactedEnd returns the file size of a compacted segment, which ends with its chunk table.
func compactedEnd(b []byte) int64 {
	le := binary.LittleEndian
	return int64(le.Uint64(b[16:])) + (int64(le.Uint32(b[8:]))+int64(le.Uint32(b[12:])))*entrySize
}

// Close releases the export's files. It may be called at any time, and more than once.
func (e *Export) Close() (err error) {
	for _, f := range []*nvm.File{&e.f, &e.last} {
		if *f != nil {
			err = errors.Join(err, (*f).Close())
			*f = nil
		}
	}
	return err
}

// Import builds a log from the pieces of an Export. It checks only their order and bounds;
// verifying the contents is left to Open.
type Import struct {
	dir  nvm.Dir
	next uint64   // number of the next segment
	f    nvm.File // file of segment next-1; nil once it is finished
	size int64
	off  int64
}

// NewImport starts an import into dir, which must be empty.
func NewImport(dir nvm.Dir) *Import { return &Import{dir: dir} }

// Put writes the next piece. It fails with errs.Corrupt if p is out of order or out of bounds.
func (i *Import) Put(p Piece) error {
	if p.Off == 0 {
		if err := i.endSegment(); err != nil {
			return err
		}
		if p.Number != i.next || p.Size > 2*MaxSegmentSize {
			return errs.New(errs.Corrupt, "import: unexpected segment %d of %d bytes, want segment %d",
				p.Number, p.Size, i.next)
		}
		f, err := i.dir.Create(segmentName(p.Number), p.Size)
		if err != nil {
			return err
		}
		i.f = f
		i.next = p.Number + 1
		i.size = p.Size
		i.off = 0
	}
	if i.f == nil || p.Number+1 != i.next || p.Off != i.off || int64(len(p.Data)) > i.size-i.off {
		return errs.New(errs.Corrupt, "import: unexpected piece of %d bytes at offset %d of segment %d",
			len(p.Data), p.Off, p.Number)
	}
	i.off += int64(len(p.Data))
	return i.f.WriteAt(p.Off, p.Data)
}

// endSegment syncs and closes the current segment.
func (i *Import) endSegment() error {
	if i.f == nil {
		return nil
	}
	f := i.f
	i.f = nil
	return errors.Join(f.Persist(), f.Close())
}

// Finish makes the imported log durable. end is the value of Export.End.
func (i *Import) Finish(end LSN) error {
	if err := i.endSegment(); err != nil {
		return err
	}
	m, err := openWatermark(i.dir, 0)
	if err != nil {
		return err
	}
	return errors.Join(m.write(end), m.f.Persist(), m.f.Close(), i.dir.Sync())
}

// Close abandons an unfinished import without removing its files.
func (i *Import) Close() error {
	if i.f == nil {
		return nil
	}
	f := i.f
	i.f = nil
	return f.Close()
}
