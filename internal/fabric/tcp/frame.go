package tcp

import (
	"encoding/binary"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
)

// Frame kinds.
const (
	frameWrite   = 1
	frameWords   = 2
	frameMessage = 3
)

const (
	headerSize = 24
	// maxPayload is the maximum payload of a frame in bytes. Longer writes are split.
	maxPayload = 1 << 30
)

// header is a decoded frame header. The package comment describes the encoding.
type header struct {
	kind   uint8
	size   int
	region fabric.RegionID
	off    uint64
}

// put encodes h into the first headerSize bytes of b.
func (h header) put(b []byte) {
	binary.LittleEndian.PutUint32(b[0:], uint32(h.kind))
	binary.LittleEndian.PutUint32(b[4:], uint32(h.size))
	binary.LittleEndian.PutUint64(b[8:], uint64(h.region))
	binary.LittleEndian.PutUint64(b[16:], h.off)
}

// parseHeader decodes the first headerSize bytes of b. An invalid header yields errs.Corrupt.
func parseHeader(b []byte) (header, error) {
	kind := binary.LittleEndian.Uint32(b[0:])
	size := binary.LittleEndian.Uint32(b[4:])
	h := header{
		kind:   uint8(kind),
		size:   int(size),
		region: fabric.RegionID(binary.LittleEndian.Uint64(b[8:])),
		off:    binary.LittleEndian.Uint64(b[16:]),
	}
	valid := false
	switch kind {
	case frameWrite:
		valid = size <= maxPayload
	case frameWords:
		valid = size <= maxPayload && size%8 == 0 && h.off%8 == 0
	case frameMessage:
		valid = size <= fabric.MaxMessage && h.region == 0 && h.off == 0
	}
	if !valid {
		return header{}, errs.New(errs.Corrupt, "invalid frame: kind %d, size %d, region %#x, offset %d",
			kind, size, h.region, h.off)
	}
	return h, nil
}
