package record

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
)

// Chain returns the running hash of a log that ends with the delivered operation r. prev is the hash
// of the operations before it; that of an empty log is 0.
//
// Chain reads only r's metadata, and leaves out the fields in which the logs of a group differ: the
// magic, the position and the durable field. It covers the data through the block checksums, which
// remain when a replica erases or drops that data.
func (r Record) Chain(prev uint64) uint64 {
	var b [8 + 16 + 28 + 8]byte
	binary.LittleEndian.PutUint64(b[:], prev)
	copy(b[8:], r[8:24])   // version and timestamp
	copy(b[24:], r[32:60]) // from the origin to the format
	binary.LittleEndian.PutUint64(b[52:], xxhash.Sum64(r[HeaderSize:r.metadataEnd()]))
	return xxhash.Sum64(b[:])
}
