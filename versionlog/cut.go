package versionlog

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"slices"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// A file of this name says that the log is being cut: magic, position, size of a segment, and their CRC-32C. As long as
// it is there, nothing behind the position counts, whatever a crash has left of it. What is to be appended again has a file of its own:
// the copies behind the position of what lies hollow before it, one behind the other.
const (
	cutName  = "cut"
	cutMagic = "dfsCUT01"
	cutLen   = 32
	keptName = "kept"
	keptPart = 4 << 20 // about so much is appended at once
)

// errFound ends a scan.
var errFound = errors.New("found")

// Cut takes off everything behind a version from the log in cfg.Dir, which nobody has open: a replica whose log goes on
// where no other's does has to forget that. Copies of data that is before it stay. It is done after a crash in the middle too, by the next Open.
// Positions behind the cut will name other records, so an index made of them must go first.
func Cut(cfg Config, after ids.Version) error {
	l, err := Open(cfg)
	if err != nil {
		return err
	}
	at := LSN(0)
	from, _ := l.Locate(after + 1)
	err = l.Heads(from, func(lsn LSN, r record.Record) error { // damaged data on the way is no hindrance
		if h := r.Header(); h.Kind == record.Op && h.Version > after {
			at = lsn
			return errFound
		}
		return nil
	})
	size, inPacked := l.size, false
	for number := range l.packed {
		inPacked = inPacked || number >= l.number(at)
	}
	if errors.Is(err, errFound) && !inPacked {
		if failed := l.keepCopies(at); failed != nil {
			return errors.Join(failed, l.Close())
		}
	}
	if err := l.Close(); err != nil {
		return err
	}
	if !errors.Is(err, errFound) {
		return err
	}
	if inPacked { // L10
		return errs.New(errs.Corrupt, "%v: to be cut at position %d, before what all nodes had persisted", cfg.Dir, at)
	}
	b := make([]byte, cutLen)
	copy(b, cutMagic)
	binary.LittleEndian.PutUint64(b[8:], uint64(at))
	binary.LittleEndian.PutUint64(b[16:], uint64(size))
	binary.LittleEndian.PutUint32(b[24:], crc32.Checksum(b[:24], castagnoli))
	f, err := cfg.Dir.Create(cutName, cutLen)
	if err != nil {
		return err
	}
	if err := errors.Join(f.WriteAt(0, b), f.Close()); err != nil {
		return err
	}
	return finishCut(cfg)
}

// keepCopies writes the copies behind a position that are of something before it to a file, durably.
func (l *Log) keepCopies(at LSN) error {
	var copies []LSN
	size := int64(0)
	err := l.Heads(at, func(lsn LSN, r record.Record) error {
		if of, err := CopiedFrom(r); err != nil || of >= at {
			return nil
		}
		n, err := record.PeekSize(r)
		copies, size = append(copies, lsn), size+int64(n)
		return err
	})
	if errs.KindOf(err) == errs.Corrupt {
		err = nil // nothing behind it can be read
	}
	if err != nil || size == 0 {
		return err
	}
	if err := removeKept(l.dir); err != nil {
		return err
	}
	f, err := l.dir.Create(keptName, size)
	if err != nil {
		return err
	}
	defer f.Close()
	off := int64(0)
	for _, lsn := range copies {
		r, err := l.Record(lsn)
		if errs.KindOf(err) == errs.Corrupt {
			continue // others may have it
		}
		if err == nil {
			err = f.WriteAt(off, r)
		}
		if err != nil {
			return err
		}
		off += int64(len(r))
	}
	return errors.Join(f.Persist(), l.dir.Sync())
}

// appendKept appends the copies that keepCopies has kept.
func appendKept(cfg Config) error {
	f, err := cfg.Dir.Open(keptName)
	if errors.Is(err, errs.NotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	l, err := openLog(cfg)
	if err != nil {
		return err
	}
	w := window{f: f, size: math.MaxInt64, ahead: keptPart}
	for off, more := int64(0), true; more && err == nil; {
		var recs []record.Record
		for size := 0; more && size < keptPart; {
			var r record.Record
			if r, more, err = w.kept(off); err != nil || !more {
				break
			}
			recs, size, off = append(recs, r), size+len(r), off+int64(len(r))
		}
		if err == nil {
			_, err = l.Append(recs)
		}
	}
	if err == nil {
		_, err = l.Sync()
	}
	return errors.Join(err, l.Close())
}

// kept returns the record at an offset of the file of keepCopies, if there is one.
func (w *window) kept(off int64) (r record.Record, more bool, err error) {
	b, err := w.view(off, headerSize)
	if err != nil || isZero(b) {
		return nil, false, err
	}
	size, err := record.PeekSize(b)
	if err != nil {
		return nil, false, w.corrupt(off, err)
	}
	if b, err = w.view(off, size); err != nil {
		return nil, false, err
	}
	if r, err = record.Parse(b); err != nil {
		return nil, false, w.corrupt(off, err)
	}
	return slices.Clone(r), true, nil
}

// finishCut does what the cut file says, if there is one. It may be begun again after a crash or an error at any point.
func finishCut(cfg Config) error {
	dir := cfg.Dir
	f, err := dir.OpenWrite(cutName, cutLen)
	if errors.Is(err, errs.NotFound) {
		return removeKept(dir)
	}
	if err != nil {
		return err
	}
	b := make([]byte, cutLen)
	_, err = f.ReadAt(b, 0)
	if err = ignoreEOF(err); err == nil {
		// Who wrote it may have failed before it was durable, and a page that failed to be written is not tried again.
		err = errors.Join(f.WriteAt(0, b), f.Persist())
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := dir.Sync(); err != nil {
		return err
	}
	at, size := LSN(binary.LittleEndian.Uint64(b[8:])), int64(binary.LittleEndian.Uint64(b[16:]))
	good := string(b[:8]) == cutMagic && binary.LittleEndian.Uint32(b[24:]) == crc32.Checksum(b[:24], castagnoli)
	if good && size >= MinSegmentSize { // else it was torn, and nothing has begun
		if err := errors.Join(cutAt(dir, at, size), appendKept(cfg)); err != nil {
			return err
		}
	}
	// If it comes back, the same is done again; Open makes it durable before it appends.
	if err := errors.Join(dir.Remove(cutName), dir.Sync()); err != nil {
		return err
	}
	return removeKept(dir)
}

// removeKept removes the file of keepCopies, if there is one.
func removeKept(dir nvm.Dir) error {
	f, err := dir.Open(keptName)
	if errors.Is(err, errs.NotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), dir.Remove(keptName))
}

func cutAt(dir nvm.Dir, at LSN, size int64) error {
	last := uint64(at) / uint64(size)
	files, err := dir.List()
	if err != nil {
		return err
	}
	for _, e := range files {
		if n, ok := parseSegmentName(e.Name); ok && n > last {
			if err := dir.Remove(e.Name); err != nil {
				return err
			}
		}
	}
	f, err := dir.OpenWrite(segmentName(last), size)
	if err != nil {
		return err
	}
	if err := errors.Join(wipe(f, size, int64(at)%size, size), f.Close()); err != nil {
		return err
	}
	m, err := openMark(dir, 0)
	if err != nil {
		return err
	}
	return errors.Join(m.write(at), m.write(at), m.f.Persist(), m.f.Close(), dir.Sync())
}
