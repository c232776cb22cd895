package versionlog

import (
	"encoding/binary"
	"errors"
	"io"

	"dfs/internal/errs"
	"dfs/nvm"
)

// Piece is a part of the file of a segment. Pieces come in the order of their places.
type Piece struct {
	Number uint64 // of the segment
	Size   int64  // of its file
	Off    int64
	Data   []byte // the last piece of a segment need not reach the end of the file: there are zeros
}

// Export reads the files of a log as they are, up to a position, for another log that is to be the same, position by position. The
// log may grow and be packed meanwhile. One goroutine uses it.
type Export struct {
	l      *Log
	end    LSN
	last   nvm.File // of the segment in which that is: packed it would have what came after it. nil if it is in use, or over
	number uint64
	f      nvm.File // of the segment, nil before it is opened
	size   int64
	off    int64
}

// Export begins to read the files, up to what is durable now.
func (l *Log) Export() (*Export, error) {
	l.mu.Lock() // until the file is open no segment can become the one before the last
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

// End returns the position up to which the log is exported.
func (e *Export) End() LSN { return e.end }

// Next returns the next piece, of at most so many bytes; io.EOF when there is none.
func (e *Export) Next(most int) (Piece, error) {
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
	p := Piece{Number: e.number, Size: e.size, Off: e.off, Data: make([]byte, min(int64(most), stop-e.off))}
	if n, err := e.f.ReadAt(p.Data, e.off); n < len(p.Data) {
		if err == nil || err == io.EOF {
			err = errs.New(errs.Corrupt, "%v ends at offset %d", e.f, e.off+int64(n))
		}
		return Piece{}, err
	}
	if e.off += int64(len(p.Data)); e.off == stop {
		err := e.f.Close()
		e.f, e.number, e.off = nil, e.number+1, 0
		return p, err
	}
	return p, nil
}

// open opens the file of the segment. Once open it stays the same, whatever takes its place.
func (e *Export) open() error {
	if e.f != nil {
		return nil
	}
	e.size = e.l.size
	if e.number == e.lastNumber() {
		e.f, e.last = e.last, nil
		return nil
	}
	f, err := e.l.dir.Open(segmentName(e.number))
	if err != nil {
		return err
	}
	e.f = f
	b := make([]byte, headerSize+packedHeader)
	if _, err := f.ReadAt(b, 0); err != nil {
		return err
	}
	if s, _, err := decodeSegment(b); err != nil {
		return errs.Wrap(errs.Corrupt, err, "%v", f)
	} else if s.packed {
		e.size = packedEnd(b[headerSize:])
	}
	return nil
}

// packedEnd returns where a packed segment ends: with its table.
func packedEnd(b []byte) int64 {
	le := binary.LittleEndian
	return int64(le.Uint64(b[16:])) + (int64(le.Uint32(b[8:]))+int64(le.Uint32(b[12:])))*entrySize
}

// Close ends the use of the log. It may be called at any time, more than once.
func (e *Export) Close() (err error) {
	for _, f := range []*nvm.File{&e.f, &e.last} {
		if *f != nil {
			err = errors.Join(err, (*f).Close())
			*f = nil
		}
	}
	return err
}

// Import makes a log of what an Export has read, in an empty directory. What is wrong with the pieces but their order Open finds.
type Import struct {
	dir  nvm.Dir
	next uint64   // segment
	f    nvm.File // of the one before, nil if that is over
	size int64
	off  int64
}

// NewImport begins a log in an empty directory.
func NewImport(dir nvm.Dir) *Import { return &Import{dir: dir} }

// Put takes the next piece. It fails with errs.Corrupt if that is another one.
func (i *Import) Put(p Piece) error {
	if p.Off == 0 {
		if err := i.endSegment(); err != nil {
			return err
		}
		if p.Number != i.next || p.Size > 2*MaxSegmentSize {
			return errs.New(errs.Corrupt, "segment %d of %d bytes came, not %d", p.Number, p.Size, i.next)
		}
		f, err := i.dir.Create(segmentName(p.Number), p.Size)
		if err != nil {
			return err
		}
		i.f, i.next, i.size, i.off = f, p.Number+1, p.Size, 0
	}
	if i.f == nil || p.Number+1 != i.next || p.Off != i.off || int64(len(p.Data)) > i.size-i.off {
		return errs.New(errs.Corrupt, "%d bytes came for offset %d of segment %d", len(p.Data), p.Off, p.Number)
	}
	i.off += int64(len(p.Data))
	return i.f.WriteAt(p.Off, p.Data)
}

// endSegment makes a segment durable.
func (i *Import) endSegment() error {
	if i.f == nil {
		return nil
	}
	f := i.f
	i.f = nil
	return errors.Join(f.Persist(), f.Close())
}

// Finish makes the log durable, which ends at a position.
func (i *Import) Finish(end LSN) error {
	if err := i.endSegment(); err != nil {
		return err
	}
	m, err := openMark(i.dir, 0)
	if err != nil {
		return err
	}
	return errors.Join(m.write(end), m.f.Persist(), m.f.Close(), i.dir.Sync())
}

// Close gives up what is not finished; the files stay.
func (i *Import) Close() error {
	if i.f == nil {
		return nil
	}
	f := i.f
	i.f = nil
	return f.Close()
}
