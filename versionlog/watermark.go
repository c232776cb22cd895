package versionlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
)

const (
	watermarkName  = "mark"
	watermarkMagic = "dfsMARK1"
	watermarkSize  = 8192
	watermarkSlot  = 4096
	watermarkLen   = 32
)

// durableWatermark is the file that records the durable LSN. It is written after every sync but
// usually not synced itself, so it may lag and is never ahead. Writes alternate between two slots
// with this layout:
//
//	 0  8  magic "dfsMARK1"
//	 8  4  CRC-32C of bytes 12 to 32
//	12  4  zero
//	16  8  durable LSN
//	24  8  zero
type durableWatermark struct {
	f    nvm.File
	slot int64 // next slot to write
}

// readWatermark returns the recorded durable LSN, or 0 if there is none, and the next slot to
// write.
func readWatermark(dir nvm.Dir) (durable LSN, slot int64, err error) {
	f, err := dir.Open(watermarkName)
	if errors.Is(err, errs.NotFound) {
		return 0, 0, nil
	}
	if err != nil {
		return 0, 0, err
	}
	defer f.Close()
	for i := range int64(2) {
		b := make([]byte, watermarkLen)
		if _, err := f.ReadAt(b, i*watermarkSlot); err != nil && err != io.EOF {
			return 0, 0, err
		}
		// Ignore a torn or unwritten slot.
		if at, ok := decodeWatermark(b); ok && at >= durable {
			durable = at
			slot = 1 - i
		}
	}
	return durable, slot, nil
}

// openWatermark opens the watermark file for writing, creating it if necessary.
func openWatermark(dir nvm.Dir, slot int64) (*durableWatermark, error) {
	f, err := dir.OpenWrite(watermarkName, watermarkSize)
	if errors.Is(err, errs.NotFound) {
		f, err = dir.Create(watermarkName, watermarkSize)
	}
	if err != nil {
		return nil, err
	}
	return &durableWatermark{f: f, slot: slot}, nil
}

func decodeWatermark(b []byte) (durable LSN, ok bool) {
	if string(b[:8]) != watermarkMagic ||
		binary.LittleEndian.Uint32(b[8:]) != crc32.Checksum(b[12:watermarkLen], castagnoli) {
		return 0, false
	}
	return LSN(binary.LittleEndian.Uint64(b[16:])), true
}

// write records the durable LSN without syncing the file.
func (m *durableWatermark) write(durable LSN) error {
	b := make([]byte, watermarkLen)
	copy(b, watermarkMagic)
	binary.LittleEndian.PutUint64(b[16:], uint64(durable))
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b[12:], castagnoli))
	slot := m.slot
	m.slot = 1 - slot
	return m.f.WriteAt(slot*watermarkSlot, b)
}

// intact reports whether each slot is valid or unwritten.
func (m *durableWatermark) intact() bool {
	var b, zeros [watermarkSlot]byte
	for slot := range int64(2) {
		n, _ := m.f.ReadAt(b[:], slot*watermarkSlot)
		used := 0
		if _, ok := decodeWatermark(b[:]); ok {
			used = watermarkLen
		}
		if n < len(b) || !bytes.Equal(b[used:], zeros[used:]) {
			return false
		}
	}
	return true
}

// MendWatermark writes a new watermark file if the present one has been removed or replaced or, if
// verify is set, is corrupt. It returns the name of the file if it has tried to.
func (l *Log) MendWatermark(verify bool) (name string, err error) {
	l.syncMu.Lock()
	defer l.syncMu.Unlock()
	old := l.watermark
	if nvm.CheckName(old.f) == nil && (!verify || old.intact()) {
		return "", nil
	}
	name = old.f.String()
	if err := l.removeIfExists(watermarkName); err != nil {
		return name, err
	}
	m, err := openWatermark(l.dir, 0)
	if err != nil {
		return name, err
	}
	l.watermark = m
	return name, errors.Join(m.write(l.Durable()), m.f.Persist(), l.dir.Sync(), old.f.Close())
}
