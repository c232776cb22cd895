package record

import "dfs/internal/leaf/checksum"

// Nowhere is the position of data that was erased before its row came to this log. No record has that position, and
// a read there fails like any other read of erased data.
const Nowhere = 1 << 61

// DataCRC returns the CRC-32C of all of the record's data. It reads only r's metadata.
func (r Record) DataCRC() (crc uint32) {
	length := r.DataLen()
	for i := range blocks(length) {
		crc = checksum.Join(crc, r.Checksum(i), min(BlockSize, length-i*BlockSize))
	}
	return crc
}

// DataInfo is what the metadata of a record says about its data.
type DataInfo struct {
	Len       int      // in bytes
	Sums      []uint32 // of each block
	Tombstone Tombstone
}

// DataInfo describes the data of a delivered record. It reads only r's metadata.
func (r Record) DataInfo() DataInfo {
	d := DataInfo{Len: r.DataLen(), Sums: make([]uint32, blocks(r.DataLen())), Tombstone: r.Tombstone()}
	for i := range d.Sums {
		d.Sums[i] = r.Checksum(i)
	}
	return d
}

// CRC returns the CRC-32C of the bytes [from, to) of the data. It calls read only for the parts of blocks at the two
// ends, and returns the error of read.
func (d *DataInfo) CRC(from, to int, read func(off int, p []byte) error) (crc uint32, _ error) {
	for from < to {
		block := from / BlockSize
		length := min(to, (block+1)*BlockSize) - from
		if from%BlockSize == 0 && length == min(BlockSize, d.Len-from) {
			crc = checksum.Join(crc, d.Sums[block], length)
		} else {
			part := make([]byte, length)
			if err := read(from, part); err != nil {
				return 0, err
			}
			crc = checksum.Join(crc, checksum.Of(part), length)
		}
		from += length
	}
	return crc, nil
}
