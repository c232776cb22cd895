package datadir

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/errs"
	"dfs/internal/hlc"
)

// FloorFile stores the clock floor: a timestamp that the replica's operations after a restart must
// exceed (shards.Config.SaveFloor). It is overwritten in place, which needs no free space.
//
// It holds two copies of a timestamp and its CRC-32C, so that a flipped bit does not lower the floor.
type FloorFile struct{ file *os.File }

const floorCopySize = 8 + 4

// OpenFloor opens the floor file and returns its timestamp, or 0 if the file is new or no copy is intact.
// The name of a new file becomes durable with the first view, which is saved in the same directory.
func (d *Dir) OpenFloor() (*FloorFile, hlc.Timestamp, error) {
	f, err := os.OpenFile(filepath.Join(d.Path, floorName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, 0, errs.Wrap(errs.IO, err, "open the floor")
	}
	var both [2 * floorCopySize]byte
	n, _ := f.ReadAt(both[:], 0)
	for b := range slices.Chunk(both[:n], floorCopySize) {
		if len(b) == floorCopySize && crc32.Checksum(b[:8], castagnoli) == binary.LittleEndian.Uint32(b[8:]) {
			return &FloorFile{f}, hlc.Timestamp(binary.LittleEndian.Uint64(b)), nil
		}
	}
	floor := &FloorFile{f}
	_ = floor.write(0) // allocates the block; if that fails, Save will say so
	return floor, 0, nil
}

// Save overwrites the timestamp durably. It fails with errs.NoSpace or errs.IO.
func (f *FloorFile) Save(t hlc.Timestamp) error {
	err := f.write(t)
	if err == nil {
		err = unix.Fdatasync(int(f.file.Fd()))
	}
	switch {
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return errs.Wrap(errs.NoSpace, err, "write the floor")
	case err != nil:
		return errs.Wrap(errs.IO, err, "write the floor")
	}
	return nil
}

func (f *FloorFile) write(t hlc.Timestamp) error {
	var b [2 * floorCopySize]byte
	binary.LittleEndian.PutUint64(b[:], uint64(t))
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b[:8], castagnoli))
	copy(b[floorCopySize:], b[:floorCopySize])
	_, err := f.file.WriteAt(b[:], 0)
	return err
}

// Close closes the file.
func (f *FloorFile) Close() error { return f.file.Close() }
