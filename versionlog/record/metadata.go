package record

import (
	"encoding/binary"
	"hash/crc32"

	"dfs/internal/leaf/errs"
)

// MetadataSize returns the length in bytes of a record's metadata (header, checksums and
// operation), given its first HeaderSize bytes. It fails as PeekSize does.
func MetadataSize(b []byte) (int, error) {
	if _, err := PeekSize(b); err != nil {
		return 0, err
	}
	return Record(b).metadataEnd(), nil
}

// ParseMetadata verifies and returns the record metadata at the start of b, which need not contain
// the data (R1). The caller must not use Data, VerifyData or Size on the result. It fails with
// errs.Corrupt.
func ParseMetadata(b []byte) (Record, error) {
	n, err := MetadataSize(b)
	if err != nil {
		return nil, err
	}
	if n > len(b) {
		return nil, errs.New(errs.Corrupt, "record metadata of %d bytes is truncated at %d", n, len(b))
	}
	r := Record(b[:n])
	if want, got := binary.LittleEndian.Uint32(r[4:]), crc32.Checksum(r[8:], castagnoli); want != got {
		return nil, errs.New(errs.Corrupt, "record header has checksum %08x, want %08x", got, want)
	}
	return r, nil
}

// PadHeader returns just the header of a Pad of size bytes. size must be a multiple of Align and at
// least HeaderSize.
func PadHeader(size int, h Header) Record {
	h.Kind = Pad
	h.OpLen = 0
	h.DataLen = uint32(size - HeaderSize)
	r := Record(make([]byte, HeaderSize))
	putHeader(r, &h)
	r.setChecksum()
	return r
}
