package node

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"path/filepath"

	"dfs/internal/errs"
	"dfs/internal/hlc"
)

// floorFile stores the clock floor: the highest timestamp at which the node has served a read. It
// is written in place and not synced. It only has to survive the process, since a power loss also
// ends the applications that saw those reads.
type floorFile struct{ file *os.File }

// openFloor opens the floor file and returns its timestamp, or 0 if the checksum fails, as it may
// after a power loss.
func (d *DataDir) openFloor() (*floorFile, hlc.Timestamp, error) {
	f, err := os.OpenFile(filepath.Join(d.Path, floorName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, 0, errs.Wrap(errs.IO, err, "open the floor")
	}
	var b [12]byte
	if n, _ := f.ReadAt(b[:], 0); n == len(b) && crc32.Checksum(b[:8], castagnoli) == binary.LittleEndian.Uint32(b[8:]) {
		return &floorFile{f}, hlc.Timestamp(binary.LittleEndian.Uint64(b[:])), nil
	}
	return &floorFile{f}, 0, nil
}

// save overwrites the timestamp.
func (f *floorFile) save(t hlc.Timestamp) error {
	var b [12]byte
	binary.LittleEndian.PutUint64(b[:], uint64(t))
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b[:8], castagnoli))
	if _, err := f.file.WriteAt(b[:], 0); err != nil {
		return errs.Wrap(errs.IO, err, "write the floor")
	}
	return nil
}

// close closes the file.
func (f *floorFile) close() error { return f.file.Close() }
