package versionlog

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"sync"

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
	Kept   bool   // the importer has the whole file already, so this is its only piece, and has no data
}

// A Sum is the SHA-256 of a segment file. A CRC would not do, because users choose the contents of
// records, and could make two different files agree.
type Sum [sha256.Size]byte

// sumOf returns the Sum and the size of a file, of which it reads at most limit bytes.
func sumOf(f nvm.File, limit int64) (sum Sum, size int64, err error) {
	h := sha256.New()
	size, err = io.CopyBuffer(h, io.NewSectionReader(f, 0, limit), make([]byte, 256<<10))
	return Sum(h.Sum(nil)), size, err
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

// Next reads the next piece into buf, or returns io.EOF after the last one.
//
// kept has the sums of the files that the importer has already, by segment number. Next omits the
// data of a segment that has the same sum. It always sends the last segment, which may be growing.
func (e *Export) Next(buf []byte, kept []Sum) (Piece, error) {
	if e.l.start(e.number) >= e.end {
		return Piece{}, io.EOF
	}
	if err := e.open(); err != nil {
		return Piece{}, err
	}
	if e.off == 0 && e.number < min(uint64(len(kept)), e.lastNumber()) {
		sum, _, err := sumOf(e.f, e.size)
		if err != nil {
			return Piece{}, err
		}
		if sum == kept[e.number] {
			p := Piece{Number: e.number, Size: e.size, Kept: true}
			return p, e.endSegment()
		}
	}
	stop := e.size
	if e.number == e.lastNumber() {
		stop = int64(e.end - e.l.start(e.number))
	}
	p := Piece{Number: e.number, Size: e.size, Off: e.off, Data: buf[:min(int64(len(buf)), stop-e.off)]}
	if n, err := e.f.ReadAt(p.Data, e.off); n < len(p.Data) {
		if err == nil || err == io.EOF {
			err = errs.New(errs.Corrupt, "%v is truncated at offset %d", e.f, e.off+int64(n))
		}
		return Piece{}, err
	}
	e.off += int64(len(p.Data))
	if e.off == stop {
		return p, e.endSegment()
	}
	return p, nil
}

func (e *Export) endSegment() error {
	err := e.f.Close()
	e.f = nil
	e.number++
	e.off = 0
	return err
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

// compactedEnd returns the file size of a compacted segment, which ends with its frame table.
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

// maxUnsynced is how many complete segments an Import leaves to a later Sync.
const maxUnsynced = 2

// unsyncedName returns the name under which an Import writes a segment.
//
// The file gets the name of the segment only after a successful Persist. Suppose that Persist fails,
// and the process is killed before it can react. The file then has the right sum in the page cache,
// and a second Persist succeeds, but the data is not on the disk (N5 of package nvm). Under this
// name, no later import takes the file for a segment.
func unsyncedName(number uint64) string { return segmentName(number) + ".unsynced" }

// An unsyncedSegment is a file that waits for Import.Sync.
type unsyncedSegment struct {
	number uint64
	f      nvm.File
}

// Import builds a log from the pieces of an Export. It checks only their order and bounds;
// verifying the contents is left to Open. Only Sync may run concurrently with the other methods.
type Import struct {
	dir  nvm.Dir
	kept map[uint64]int64 // sizes of the files whose sums were taken, until the import reaches them
	next uint64           // number of the next segment
	f    nvm.File         // file of segment next-1; nil once it is complete, or if it was kept
	size int64
	off  int64

	unsynced chan unsyncedSegment // complete segments

	syncMu  sync.Mutex
	syncErr error // the first failure of Sync
}

// NewImport starts an import into dir. The directory may have the files of earlier imports, from any
// log and in any condition. The import replaces or removes all that the export does not confirm.
func NewImport(dir nvm.Dir) *Import {
	return &Import{dir: dir, kept: map[uint64]int64{}, unsynced: make(chan unsyncedSegment, maxUnsynced)}
}

// Sum reads the file that an earlier import has left for a segment, and returns its sum for
// Export.Next. It fails with errs.NotFound if there is no such file. The import must not have reached
// the segment.
func (i *Import) Sum(number uint64) (Sum, error) {
	f, err := i.dir.Open(segmentName(number))
	if err != nil {
		return Sum{}, err
	}
	sum, size, err := sumOf(f, 2*MaxSegmentSize)
	if err := errors.Join(err, f.Close()); err != nil {
		return Sum{}, err
	}
	i.kept[number] = size
	return sum, nil
}

// Put writes the next piece. It fails with errs.Corrupt if p is out of order or out of bounds.
func (i *Import) Put(p Piece) error {
	if p.Off == 0 {
		if err := i.beginSegment(p); err != nil {
			return err
		}
	}
	if p.Kept {
		return nil
	}
	if i.f == nil || p.Number+1 != i.next || p.Off != i.off || int64(len(p.Data)) > i.size-i.off {
		return errs.New(errs.Corrupt, "import: unexpected piece of %d bytes at offset %d of segment %d",
			len(p.Data), p.Off, p.Number)
	}
	i.off += int64(len(p.Data))
	return i.f.WriteAt(p.Off, p.Data)
}

// beginSegment opens the file for the first piece of a segment.
func (i *Import) beginSegment(p Piece) error {
	if err := i.endSegment(); err != nil {
		return err
	}
	keptSize, offered := i.kept[p.Number]
	delete(i.kept, p.Number)
	if p.Number != i.next || p.Size < 0 || p.Size > 2*MaxSegmentSize || p.Kept && (!offered || p.Size != keptSize) {
		return errs.New(errs.Corrupt, "import: unexpected segment %d of %d bytes, want segment %d",
			p.Number, p.Size, i.next)
	}
	if !p.Kept {
		f, err := i.createSegment(p)
		if err != nil {
			return err
		}
		i.f = f
	}
	i.next = p.Number + 1
	i.size = p.Size
	i.off = 0
	return nil
}

// createSegment creates the file for a segment. The file of an earlier import stays until Sync replaces
// it, so a crash leaves no gap among the kept segments.
func (i *Import) createSegment(p Piece) (nvm.File, error) {
	name := unsyncedName(p.Number)
	if err := i.dir.Remove(name); err != nil && errs.KindOf(err) != errs.NotFound {
		return nil, err
	}
	return i.dir.Create(name, p.Size)
}

// endSegment leaves the current segment to Sync. It calls Sync itself if too many are waiting.
func (i *Import) endSegment() (err error) {
	if i.f == nil {
		return nil
	}
	if len(i.unsynced) == maxUnsynced {
		err = i.Sync()
	}
	i.unsynced <- unsyncedSegment{i.next - 1, i.f}
	i.f = nil
	return err
}

// Sync makes the complete segments durable, and closes their files. A caller that runs it beside Put
// keeps Put from waiting for the disk. After a failure, Sync, Finish and Close all fail.
func (i *Import) Sync() error {
	i.syncMu.Lock()
	defer i.syncMu.Unlock()
	for range len(i.unsynced) {
		i.syncErr = cmp.Or(i.syncErr, i.syncSegment(<-i.unsynced))
	}
	return i.syncErr
}

// syncSegment makes a file durable, and then gives it the name of its segment.
func (i *Import) syncSegment(s unsyncedSegment) error {
	if err := errors.Join(s.f.Persist(), s.f.Close()); err != nil {
		return err
	}
	if err := i.dir.Rename(unsyncedName(s.number), segmentName(s.number)); err != nil {
		return err
	}
	return i.dir.Sync()
}

// Finish makes the imported log durable. end is the value of Export.End.
func (i *Import) Finish(end LSN) error {
	if err := i.Close(); err != nil {
		return err
	}
	if err := i.removeOthers(); err != nil {
		return err
	}
	m, err := openWatermark(i.dir, 0)
	if err != nil {
		return err
	}
	return errors.Join(m.write(end), m.f.Persist(), m.f.Close(), i.dir.Sync())
}

// removeOthers removes the files that are not part of this import. An earlier import of a longer log
// would otherwise continue this log, with records of another replica.
func (i *Import) removeOthers() error {
	files, err := i.dir.List()
	if err != nil {
		return err
	}
	for _, f := range files {
		if number, ok := parseSegmentName(f.Name); ok && number < i.next {
			continue
		}
		if err := i.dir.Remove(f.Name); err != nil {
			return err
		}
	}
	return nil
}

// Close syncs and closes the files of an import, so that a later import can keep them.
func (i *Import) Close() error {
	_ = i.endSegment() // Sync reports the failure again
	return i.Sync()
}
