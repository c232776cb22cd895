package codec

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"testing"
)

// The encoding matches the on-disk format, and every proper prefix fails to decode.
func TestRoundTrip(t *testing.T) {
	b := AppendBool(AppendBool(nil, true), false)
	b = AppendBytes(AppendBytes(b, "né"), []byte{})
	b = AppendUvarints(b, 127, math.MaxUint64)
	b = AppendList(b, []uint32{1, math.MaxUint32})
	b = binary.AppendVarint(b, -1)
	want := "\x01\x00" + "\x03n\xc3\xa9" + "\x00" + "\x7f" + "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01" +
		"\x02\x01\xff\xff\xff\xff\x0f" + "\x01"
	if string(b) != want {
		t.Fatalf("got %q, want %q", b, want)
	}
	for n := range len(b) + 1 {
		d := NewDecoder(b[:n])
		correct := d.Bool() && !d.Bool()
		correct = d.String(3) == "né" && correct
		empty := d.Bytes(0)
		correct = empty != nil && len(empty) == 0 && correct
		correct = d.Uvarint() == 127 && d.Uvarint() == math.MaxUint64 && correct
		correct = slices.Equal(List(d.Count(2), d.Uint32), []uint32{1, math.MaxUint32}) && correct
		correct = d.Varint() == -1 && correct
		if whole := n == len(b); d.Done() != whole || correct != whole {
			t.Errorf("%d of %d bytes: done %v, values correct %v", n, len(b), d.Done(), correct)
		}
	}
}

func TestRejectsInvalidInput(t *testing.T) {
	for name, read := range map[string]func(d *Decoder){
		"bool":    func(d *Decoder) { d.Bool() },                 // 2 is not a bool
		"bytes":   func(d *Decoder) { d.Bytes(1) },               // length 2 exceeds the limit
		"list":    func(d *Decoder) { List(d.Count(1), d.Byte) }, // length 2 exceeds the limit
		"take":    func(d *Decoder) { d.Take(-1) },
		"uint32":  func(d *Decoder) { d.Take(3); d.Uint32() }, // 1<<32 does not fit
		"require": func(d *Decoder) { d.Require(d.Byte() == 1) },
		"count":   func(d *Decoder) { d.Take(3); d.Count(math.MaxInt) }, // exceeds the input
		"uvarint": func(d *Decoder) { d.Take(8); d.Uvarint() },          // overflows 64 bits
		"varint":  func(d *Decoder) { d.Take(8); d.Varint() },           // overflows 64 bits
		"nothing": func(d *Decoder) { *d = NewDecoder(nil) },
		"rest":    func(d *Decoder) { d.Take(d.Len()); d.Byte() },
	} {
		d := NewDecoder([]byte("\x02\x01\x01" + "\x80\x80\x80\x80\x10" +
			"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"))
		read(&d)
		if d.Done() || d.Len() != 0 || d.Byte() != 0 || d.Uvarint() != 0 {
			t.Errorf("%s: decoder did not fail", name)
		}
	}
}

// FuzzDecoder runs arbitrary sequences of reads on arbitrary input.
func FuzzDecoder(f *testing.F) {
	f.Add([]byte{0, 1, 2, 3, 4, 5, 6, 7}, []byte("\x01\x01\x02ab\x05\x01c\x01\x02"))
	f.Fuzz(func(t *testing.T, kinds, b []byte) {
		d := NewDecoder(b)
		for _, kind := range kinds {
			left, zero := d.Len(), false
			switch kind % 8 {
			case 0:
				zero = d.Byte() == 0
			case 1:
				zero = !d.Bool()
			case 2:
				zero = d.Uvarint() == 0
			case 3:
				zero = d.Varint() == 0
			case 4:
				zero = d.Uint32() == 0
			case 5:
				zero = d.Bytes(int(kind)) == nil
			case 6:
				zero = d.String(int(kind)) == ""
			case 7:
				list := List(d.Count(int(kind)), d.Byte)
				zero = list == nil
				if len(list) > min(left, int(kind)) {
					t.Fatalf("%d items in %d bytes", len(list), left)
				}
			}
			if left == 0 && (!zero || d.Done()) || !bytes.HasSuffix(b, d.rest) {
				t.Fatalf("field of kind %d with %d bytes left: zero %v, done %v", kind%8, left, zero, d.Done())
			}
		}
	})
}
