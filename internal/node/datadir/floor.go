package datadir

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"

	"dfs/internal/errs"
	"dfs/internal/hlc"
)

// FloorFile stores the clock floor: the highest timestamp at which the node has served a read. It
// is written in place and not synced. After a power loss the node relies on its clock instead, which
// has passed the floor unless it was set back; see "Not guaranteed" in docs/consistency.md.
//
// It holds two copies of a timestamp and its CRC-32C, so that a flipped bit does not lower the floor.
type FloorFile struct{ file *os.File }

const floorCopySize = 8 + 4

// OpenFloor opens the floor file and returns its timestamp, or 0 if no copy is intact, as may happen
// after a power loss.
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
	return &FloorFile{f}, 0, nil
}

// Save overwrites the timestamp.
func (f *FloorFile) Save(t hlc.Timestamp) error {
	var b [2 * floorCopySize]byte
	binary.LittleEndian.PutUint64(b[:], uint64(t))
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b[:8], castagnoli))
	copy(b[floorCopySize:], b[:floorCopySize])
	if _, err := f.file.WriteAt(b[:], 0); err != nil {
		return errs.Wrap(errs.IO, err, "write the floor")
	}
	return nil
}

// Close closes the file.
func (f *FloorFile) Close() error { return f.file.Close() }
