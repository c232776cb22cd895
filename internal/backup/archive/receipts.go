package archive

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A destination may accept a write and lose it later, as a thin volume does when its pool is full.
// The next syncfs(2) then fails, and names no file. NFS fails that call too if it only repeats an
// error of a file that was given up long ago. Neither case must cost all files (BA2).
//
// So after a failed sync, an extraction keeps a file only if the file passes two checks. Neither
// would do alone:
//
//   - Its fsync(2) succeeds. This check misses a loss if Linux has dropped the closed file's inode
//     from the cache, and has thereby forgotten the error.
//   - It reads back with the checksums of its writes. This check misses a loss if a stacked
//     filesystem, such as bindfs, reads from the cache of the lower filesystem. In that case the
//     inode is still cached, so the first check works.

// A receipt describes one write to a file.
type receipt struct {
	off, len int64
	crc      uint32
}

var errLostWrite = errors.New("the destination has lost a part of the data")

func (e *extraction) addReceipt(ino ids.Ino, off int64, data []byte) {
	record := codec.AppendUvarints(nil, uint64(ino), uint64(off), uint64(len(data)), uint64(checksum.Of(data)))
	e.receipts.add(nil, record)
}

// decodeReceipts returns the receipts that addReceipt has encoded, by file.
func decodeReceipts(records []byte) map[ids.Ino][]receipt {
	byFile := map[ids.Ino][]receipt{}
	for d := codec.NewDecoder(records); d.Len() > 0; {
		ino := ids.Ino(d.Uvarint())
		r := receipt{off: int64(d.Uvarint()), len: int64(d.Uvarint()), crc: uint32(d.Uvarint())}
		byFile[ino] = append(byFile[ino], r)
	}
	return byFile
}

// syncData makes the data of all files durable, and gives up the files for which that fails.
func (e *extraction) syncData(ctx context.Context) error {
	var failure error
	// For a single file, stage.sync would fsync that file. Linux reports a lost write only once, so
	// syncEach would then find no error, and keep the file.
	if e.stage.only == nil {
		failure = e.stage.sync()
		if failure == nil && !e.stage.isFUSE {
			return nil
		}
	}
	failedBefore := len(e.failed)
	err := e.stage.syncEach(ctx, func(ino ids.Ino, err error) {
		e.giveUp(ino, err)
		failure = cmp.Or(failure, err)
	})
	if err != nil || failure == nil {
		return err
	}
	cause := withoutPath(failure)
	e.chain.warn(errs.New(errs.IO, "the destination may have lost data (%s); reading each file back", cause))
	if err := e.readAllBack(ctx); err != nil {
		return err
	}
	if len(e.failed) == failedBefore { // no file explains the failure, so something else may be lost
		e.noteSync(failure)
	}
	return nil
}

// readAllBack gives up each file that lacks one of its writes.
func (e *extraction) readAllBack(ctx context.Context) error {
	if e.receipts.buckets.Len() == 0 {
		return nil
	}
	return e.receipts.take(nil, func(records []byte) error {
		byFile := decodeReceipts(records)
		for _, ino := range slices.Sorted(maps.Keys(byFile)) {
			if e.failed[ino] != nil || ctx.Err() != nil {
				continue
			}
			if err := readBack(e.stage.pathOf(ino), byFile[ino]); err != nil {
				e.giveUp(ino, err)
			}
		}
		return ctx.Err()
	})
}

// readBack fails unless a file that has been synced has the data of some writes.
func readBack(name string, receipts []receipt) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	// A page that could not be written stays in the cache with the right data. Drop the pages, so
	// that the reads show what the disk has.
	if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
		return pathError("drop the cached pages of", name, err)
	}
	var data []byte
	for _, r := range receipts {
		data = slices.Grow(data[:0], int(r.len))[:r.len]
		if _, err := f.ReadAt(data, r.off); err != nil {
			return err
		}
		if checksum.Of(data) != r.crc {
			return errLostWrite
		}
	}
	return nil
}
