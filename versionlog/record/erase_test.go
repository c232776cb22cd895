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

// R6: an erased range keeps the checksums, and exactly the reads that overlap it count as erased.
func FuzzEraseRange(f *testing.F) {
	f.Add([]byte("a secret among other contents"), uint16(2), uint16(MinErase), uint16(17), uint16(1))
	f.Add([]byte{0xf7}, uint16(BlockSize-MinErase), uint16(MinErase), uint16(BlockSize), uint16(9))
	f.Fuzz(func(t *testing.T, contents []byte, at, size, readAt, readSize uint16) {
		from := int(at) % (BlockSize - MinErase + 1)
		to := min(from+max(int(size), MinErase), BlockSize)
		data := make([]byte, BlockSize+100)
		copy(data, contents)
		r := Build(make([]byte, Size(0, len(data))), Header{Kind: Op, Version: 7}, nil, data)
		r.Deliver(7, 0x1234_5678_9abc_def0)
		own := r.Tombstone()
		own.EraseRange(r.Data()[from:to])
		if err := r.VerifyData(); err != nil || !own.Covers(r.Data(), from, to) {
			t.Fatalf("the range is not erased: %v", err)
		}
		first := int(readAt) % len(data)
		end := min(first+1+int(readSize), len(data))
		if got, want := own.In(r.Data(), first, end), first < to && end > from; got != want {
			t.Errorf("In(%d, %d) = %t after erasing %d to %d", first, end, got, from, to)
		}
	})
}
