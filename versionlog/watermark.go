package versionlog

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"

	"dfs/internal/errs"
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
			durable, slot = at, 1-i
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
