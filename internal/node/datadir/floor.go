package datadir

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"path/filepath"

	"dfs/internal/errs"
	"dfs/internal/hlc"
)

// FloorFile stores the clock floor: the highest timestamp at which the node has served a read. It
// is written in place and not synced. It only has to survive the process, since a power loss also
// ends the applications that saw those reads.
type FloorFile struct{ file *os.File }

// OpenFloor opens the floor file and returns its timestamp, or 0 if the checksum fails, as it may
// after a power loss.
func (d *Dir) OpenFloor() (*FloorFile, hlc.Timestamp, error) {
	f, err := os.OpenFile(filepath.Join(d.Path, floorName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, 0, errs.Wrap(errs.IO, err, "open the floor")
	}
	var b [12]byte
	n, _ := f.ReadAt(b[:], 0)
	if n == len(b) && crc32.Checksum(b[:8], castagnoli) == binary.LittleEndian.Uint32(b[8:]) {
		return &FloorFile{f}, hlc.Timestamp(binary.LittleEndian.Uint64(b[:])), nil
	}
	return &FloorFile{f}, 0, nil
}

// Save overwrites the timestamp.
func (f *FloorFile) Save(t hlc.Timestamp) error {
	var b [12]byte
	binary.LittleEndian.PutUint64(b[:], uint64(t))
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b[:8], castagnoli))
	if _, err := f.file.WriteAt(b[:], 0); err != nil {
		return errs.Wrap(errs.IO, err, "write the floor")
	}
	return nil
}

// Close closes the file.
func (f *FloorFile) Close() error { return f.file.Close() }
