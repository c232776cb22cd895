// Package codec implements the binary encoding of operations, index records and messages. Fields
// are concatenated without tags, so the reader must know their order.
//
//	integer      signed or unsigned varint, as in encoding/binary
//	bool         one byte, 0 or 1
//	bytes, list  unsigned varint length, followed by the elements
//
// The encoding is stored on disk and exchanged between versions of dfs, so it must not change.
//
// # Guarantees
//
//   - A Decoder never panics on any input.
//   - After a missing or invalid field, all reads return zero values and Done returns false.
//   - A decoded length exceeds neither its limit nor the remaining input, which bounds allocation.
package codec
