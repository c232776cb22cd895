package record

import "testing"

// R6: an erased block keeps its checksum, and counts as erased only in its own record.
func FuzzErase(f *testing.F) {
	f.Add([]byte("contents"))
	f.Fuzz(func(t *testing.T, contents []byte) {
		data := make([]byte, 2*BlockSize)
		copy(data[BlockSize:], contents)
		r := Build(make([]byte, Size(0, len(data))), Header{Kind: Op, Version: 7}, nil, data)
		own := r.Tombstone()
		own.Erase(r.Data()[BlockSize:])
		if err := r.VerifyData(); err != nil {
			t.Fatal(err)
		}
		if own.In(r.Data(), 0, BlockSize) || !own.In(r.Data(), BlockSize+1, BlockSize+2) {
			t.Error("the wrong block counts as erased")
		}
		r.Deliver(8, 1)
		if other := r.Tombstone(); other.In(r.Data(), 0, len(data)) {
			t.Error("a file that contains an erased block cannot be read")
		}
	})
}
