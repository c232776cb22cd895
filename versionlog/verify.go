package versionlog

import (
	"io"

	"dfs/internal/errs"
	"dfs/nvm"
)

// VerifyFiles checks what Scan takes for granted: that every segment has a file of the right length,
// with a valid header and, if it is compacted, a valid chunk table. It opens the files anew, because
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
