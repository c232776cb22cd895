package datadir

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// FloorFile stores the clock floor: a timestamp that the replica's operations after a restart must
// exceed (shards.Config.SaveFloor). It is overwritten in place, which needs no free space.
//
// It holds two copies of a timestamp and its CRC-32C, so that a flipped bit does not lower the floor.
type FloorFile struct {
	openFile
	saved hlc.Timestamp
}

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
	floor := &FloorFile{openFile: openFile{file: f}}
	for b := range slices.Chunk(both[:n], floorCopySize) {
		if len(b) == floorCopySize && crc32.Checksum(b[:8], castagnoli) == binary.LittleEndian.Uint32(b[8:]) {
			floor.saved = hlc.Timestamp(binary.LittleEndian.Uint64(b))
			return floor, floor.saved, nil
		}
	}
	_ = floor.write(0) // allocates the block; if that fails, Save will say so
	return floor, 0, nil
}

// Save overwrites the timestamp durably. It fails with errs.NoSpace or errs.IO.
func (f *FloorFile) Save(t hlc.Timestamp) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := f.write(t)
	if err == nil {
		err = unix.Fdatasync(int(f.file.Fd()))
	}
	switch {
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return errs.Wrap(errs.NoSpace, err, "write the floor to %s", f.file.Name())
	case err != nil:
		return errs.Wrap(errs.IO, err, "write the floor to %s", f.file.Name())
	}
	return nil
}

func (f *FloorFile) write(t hlc.Timestamp) error {
	f.saved = t
	_, err := f.file.WriteAt(f.image(), 0)
	return err
}

func (f *FloorFile) image() []byte {
	b := binary.LittleEndian.AppendUint64(nil, uint64(f.saved))
	return bytes.Repeat(binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli)), 2)
}

// mend rewrites the file if it is damaged; see openFile.mendLocked.
func (f *FloorFile) mend(verify bool) (path string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mendLocked(verify, func(b []byte) bool { return bytes.Equal(b, f.image()) }, f.image)
}
