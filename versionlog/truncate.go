package versionlog

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/versionlog/record"
)

// Truncation uses two temporary files. The intent file holds a magic, the LSN to truncate at, the
// segment size, and their CRC-32C. While it exists, everything from that LSN on is invalid,
// whatever a crash left of it. The saved-copies file is the concatenation of the Copy records past
// that LSN that hold data of records before it. They are appended again after the truncation.
const (
	intentName        = "cut"
	intentMagic       = "dfsCUT01"
	intentLen         = 32
	savedCopiesName   = "kept"
	restoreBatchBytes = 4 << 20 // approximate bytes per Append of saved copies
)

// errFound stops a scan early.
var errFound = errors.New("found")

// TruncateAfter removes all records after the given version from the log in cfg.Dir, which must not
// be open. A replica uses it to drop a suffix that no other log has. Copy records with data of the
// remaining records are preserved. If a crash interrupts the truncation, the next Open completes it
// (L8). It fails with errs.Corrupt if the suffix reaches into a compacted segment.
//
// The removed LSNs will be reused, so the caller must first delete any index that refers to them.
func TruncateAfter(cfg Config, after ids.Version) error {
	l, err := Open(cfg)
	if err != nil {
		return err
	}
	at := LSN(0)
	from, _ := l.Locate(after + 1)
	err = l.ScanMetadata(from, func(lsn LSN, r record.Record) error { // tolerates corrupt data
		if h := r.Header(); h.Kind == record.Op && h.Version > after {
			at = lsn
			return errFound
		}
		return nil
	})
	size := l.size
	inCompacted := false
	for number := range l.compacted {
		inCompacted = inCompacted || number >= l.number(at)
	}
	if errors.Is(err, errFound) && !inCompacted {
		if failed := l.saveCopies(at); failed != nil {
			return errors.Join(failed, l.Close())
		}
	}
	if err := l.Close(); err != nil {
		return err
	}
	if !errors.Is(err, errFound) {
		return err
	}
	if inCompacted { // L10
		return errs.New(errs.Corrupt, "%v: cannot truncate at LSN %d: all nodes have persisted later records",
			cfg.Dir, at)
	}
	b := make([]byte, intentLen)
	copy(b, intentMagic)
	binary.LittleEndian.PutUint64(b[8:], uint64(at))
	binary.LittleEndian.PutUint64(b[16:], uint64(size))
	binary.LittleEndian.PutUint32(b[24:], crc32.Checksum(b[:24], castagnoli))
	f, err := cfg.Dir.Create(intentName, intentLen)
	if err != nil {
		return err
	}
	if err := errors.Join(f.WriteAt(0, b), f.Close()); err != nil {
		return err
	}
	return finishTruncation(cfg)
}

// saveCopies durably saves the Copy records from LSN at on whose original precedes at.
func (l *Log) saveCopies(at LSN) error {
	var copies []LSN
	size := int64(0)
	err := l.ScanMetadata(at, func(lsn LSN, r record.Record) error {
		if original, err := CopiedFrom(r); err != nil || original >= at {
			return nil
		}
		n, err := record.PeekSize(r)
		copies = append(copies, lsn)
		size += int64(n)
		return err
	})
	if errs.KindOf(err) == errs.Corrupt {
		err = nil // the rest of the log is unreadable
	}
	if err != nil || size == 0 {
		return err
	}
	if err := removeSavedCopies(l.dir); err != nil {
		return err
	}
	f, err := l.dir.Create(savedCopiesName, size)
	if err != nil {
		return err
	}
	defer f.Close()
	off := int64(0)
	for _, lsn := range copies {
		r, err := l.Record(lsn)
		if errs.KindOf(err) == errs.Corrupt {
			continue // another replica may have the data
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

// restoreCopies appends the records that saveCopies saved.
func restoreCopies(cfg Config) error {
	f, err := cfg.Dir.Open(savedCopiesName)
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
	w := window{f: f, size: math.MaxInt64, ahead: restoreBatchBytes}
	for off, more := int64(0), true; more && err == nil; {
		var recs []record.Record
		for size := 0; more && size < restoreBatchBytes; {
			var r record.Record
			if r, more, err = w.savedCopy(off); err != nil || !more {
				break
			}
			recs = append(recs, r)
			size += len(r)
			off += int64(len(r))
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

// savedCopy returns the record at off in the saved-copies file. more is false at the end of the
// file.
func (w *window) savedCopy(off int64) (r record.Record, more bool, err error) {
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

// finishTruncation carries out the intent file, if there is one. It is idempotent, so it can be
// retried after a crash or an error at any point.
func finishTruncation(cfg Config) error {
	dir := cfg.Dir
	f, err := dir.OpenWrite(intentName, intentLen)
	if errors.Is(err, errs.NotFound) {
		return removeSavedCopies(dir)
	}
	if err != nil {
		return err
	}
	b := make([]byte, intentLen)
	_, err = f.ReadAt(b, 0)
	if err = ignoreEOF(err); err == nil {
		// An earlier attempt may have failed to sync the file, and the kernel does not retry a page
		// whose writeback failed. Write it again.
		err = errors.Join(f.WriteAt(0, b), f.Persist())
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := dir.Sync(); err != nil {
		return err
	}
	at := LSN(binary.LittleEndian.Uint64(b[8:]))
	size := int64(binary.LittleEndian.Uint64(b[16:]))
	good := string(b[:8]) == intentMagic && binary.LittleEndian.Uint32(b[24:]) == crc32.Checksum(b[:24], castagnoli)
	if good && size >= MinSegmentSize { // otherwise the file is torn and truncation never began
		if err := errors.Join(truncateAt(dir, at, size), restoreCopies(cfg)); err != nil {
			return err
		}
	}
	// If a crash undoes the removal, the truncation is repeated. The removal is durable before Open
	// allows appends.
	if err := errors.Join(dir.Remove(intentName), dir.Sync()); err != nil {
		return err
	}
	return removeSavedCopies(dir)
}

// removeSavedCopies removes the saved-copies file, if it exists.
func removeSavedCopies(dir nvm.Dir) error {
	f, err := dir.Open(savedCopiesName)
	if errors.Is(err, errs.NotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), dir.Remove(savedCopiesName))
}

func truncateAt(dir nvm.Dir, at LSN, size int64) error {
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
	m, err := openWatermark(dir, 0)
	if err != nil {
		return err
	}
	return errors.Join(m.write(at), m.write(at), m.f.Persist(), m.f.Close(), dir.Sync())
}
