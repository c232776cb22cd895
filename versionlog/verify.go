package versionlog

import (
	"cmp"
	"errors"
	"io"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
)

// CheckOpenFiles fails with errs.Corrupt if a segment that is being written has been removed or
// replaced. Sync finds that too, but only when there are new records.
func (l *Log) CheckOpenFiles() error {
	l.syncMu.Lock()
	defer l.syncMu.Unlock()
	l.mu.Lock()
	full := l.full
	active := l.active
	l.mu.Unlock()
	return cmp.Or(l.Detached(), checkOpen(full, active))
}

func checkOpen(full []nvm.File, active nvm.File) error {
	for _, f := range full {
		if err := nvm.CheckName(f); err != nil {
			return err
		}
	}
	return nvm.CheckName(active)
}

// CheckNames fails with errs.Corrupt if a segment has no file. It only lists the directory.
func (l *Log) CheckNames() error {
	end := l.End()
	files, err := l.dir.List()
	if err != nil {
		return errs.Wrap(nvm.KindOfRead(err), err, "check the log")
	}
	listed := make(map[string]bool, len(files))
	for _, f := range files {
		listed[f.Name] = true
	}
	for number := uint64(0); l.start(number) < end; number++ {
		if name := segmentName(number); !listed[name] { // a listing may miss a file while Compact replaces it
			if err := l.verifyFile(number); errors.Is(err, errs.NotFound) {
				return errs.New(errs.Corrupt, "%v: %s is missing", l.dir, name)
			}
		}
	}
	return nil
}

// VerifyFiles checks what Scan takes for granted: that every segment has a file of the right length,
// with a valid header and, if it is compacted, a valid frame table. It opens the files anew, because
// an open file outlives its removal and keeps its table in memory. Damage is errs.Corrupt.
func (l *Log) VerifyFiles() error {
	for number, end := uint64(0), l.End(); l.start(number) < end; number++ {
		if err := l.verifyFile(number); err != nil {
			return errs.Wrap(nvm.KindOfRead(err), err, "%v: verify %s", l.dir, segmentName(number))
		}
	}
	return nil
}

func (l *Log) verifyFile(number uint64) error {
	f, err := openSegment(l.dir, number, l.size, l.reader.zstd)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, compacted := f.(*compactedFile); compacted {
		return nil // openSegment has verified the header and the table, which ends the file
	}
	b := make([]byte, headerSize)
	n, err := f.ReadAt(b, 0)
	if ignoreEOF(err) != nil {
		return err
	}
	if _, _, err := decodeSegment(b[:n]); err != nil {
		return err
	}
	if n, err = f.ReadAt(b[:1], l.size-1); n == 0 && err == io.EOF {
		return errs.New(errs.Corrupt, "the file is truncated")
	}
	return ignoreEOF(err)
}
