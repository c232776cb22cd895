package archive

import (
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
// An fsync(2) of each file does not settle the question. Linux forgets the error of a closed file
// together with its cached inode, and some filesystems fail the call for a loss elsewhere. So an
// extraction keeps a checksum of each write, and after a failed sync reads all files back.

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
	err := e.stage.sync()
	if err == nil && e.stage.isFUSE {
		err = e.stage.syncEach(ctx)
	}
	if err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	if e.receipts.buckets.Len() == 0 {
		return nil // no file has data
	}
	e.chain.warn(errs.Wrap(errs.IO, err, "the destination may have lost data; reading each file back"))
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

// readBack fails unless the storage below a file has the data of some writes.
func readBack(name string, receipts []receipt) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	_ = f.Sync() // it may report an earlier error, and the comparison below decides about that
	if err := f.Sync(); err != nil && !errors.Is(err, unix.EINVAL) {
		return err // the cache may still have data that the storage refuses
	}
	// A page that could not be written stays in the cache, and looks as if it had been.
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
