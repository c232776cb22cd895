package codec

import (
	"encoding/binary"
	"math"
)

// Decoder reads consecutive fields from a byte slice. Failure is sticky: after one read fails, all
// reads return zero values, so the caller checks Done only once, at the end.
type Decoder struct {
	rest []byte // unread input; nil after a failure
}

// NewDecoder returns a Decoder that reads b. The results of Take and Bytes alias b. If b is nil,
// the Decoder starts in the failed state.
func NewDecoder(b []byte) Decoder { return Decoder{rest: b} }

// Done reports whether all reads succeeded and consumed the entire input.
func (d *Decoder) Done() bool { return d.rest != nil && len(d.rest) == 0 }

// Len returns the number of unread bytes, or 0 after a failure.
func (d *Decoder) Len() int { return len(d.rest) }

// Require fails the decoder unless ok is true. Callers use it to validate decoded values.
func (d *Decoder) Require(ok bool) {
	if !ok {
		d.rest = nil
	}
}

// Take reads n bytes without copying them.
func (d *Decoder) Take(n int) []byte {
	if uint(n) > uint(len(d.rest)) {
		d.Require(false)
		return nil
	}
	b := d.rest[:n:n]
	d.rest = d.rest[n:]
	return b
}

// Byte reads one byte.
func (d *Decoder) Byte() byte {
	if len(d.rest) == 0 {
		d.Require(false)
		return 0
	}
	b := d.rest[0]
	d.rest = d.rest[1:]
	return b
}

// Bool reads one byte, which must be 0 or 1.
func (d *Decoder) Bool() bool {
	b := d.Byte()
	d.Require(b <= 1)
	return b == 1
}

// Uvarint reads an unsigned varint.
func (d *Decoder) Uvarint() uint64 {
	v, n := binary.Uvarint(d.rest)
	if n <= 0 {
		d.Require(false)
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

// Varint reads a signed varint.
func (d *Decoder) Varint() int64 {
	v, n := binary.Varint(d.rest)
	if n <= 0 {
		d.Require(false)
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

// Uint32 reads an unsigned varint, which must fit in 32 bits.
func (d *Decoder) Uint32() uint32 {
	v := d.Uvarint()
	if v > math.MaxUint32 {
		d.Require(false)
		return 0
	}
	return uint32(v)
}

// Count reads the length of a list whose items take at least one byte each. It fails if the length
// exceeds limit or the remaining input.
func (d *Decoder) Count(limit int) int {
	n := d.Uvarint()
	if n > uint64(limit) || n > uint64(len(d.rest)) {
		d.Require(false)
		return 0
	}
	return int(n)
}

// Bytes reads a length-prefixed byte string of at most limit bytes without copying it.
func (d *Decoder) Bytes(limit int) []byte { return d.Take(d.Count(limit)) }

// String is like Bytes but returns a string.
func (d *Decoder) String(limit int) string { return string(d.Bytes(limit)) }

// List calls item n times and returns the results, or nil if n is 0. n should come from
// Decoder.Count, which bounds the allocation.
func List[T any](n int, item func() T) []T {
	if n == 0 {
		return nil
	}
	list := make([]T, n)
	for i := range list {
		list[i] = item()
	}
	return list
}
