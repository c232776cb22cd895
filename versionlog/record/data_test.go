package record

import (
	"bytes"
	"slices"
	"testing"

	"dfs/internal/leaf/checksum"
)

func recordOfBlocks() Record {
	data := bytes.Repeat([]byte("0123456789abc"), 1000)
	return Build(make([]byte, Size(0, len(data))), Header{Kind: Op, Version: 7, Timestamp: 9}, nil, data)
}

func TestCRCOfRanges(t *testing.T) {
	r := recordOfBlocks()
	if r.WithoutData().DataCRC() != checksum.Of(r.Data()) {
		t.Error("DataCRC is not the CRC of the data")
	}
	info := r.DataInfo()
	for _, c := range []struct{ from, to, reads int }{
		{0, info.Len, 0}, {BlockSize, 2 * BlockSize, 0}, {5, 9, 1}, {1, info.Len, 1}, {1, info.Len - 1, 2},
	} {
		reads := 0
		got, err := info.CRC(c.from, c.to, func(off int, p []byte) error {
			reads++
			copy(p, r.Data()[off:])
			return nil
		})
		if err != nil || got != checksum.Of(r.Data()[c.from:c.to]) || reads != c.reads {
			t.Errorf("%+v: got %08x with %d reads, %v", c, got, reads, err)
		}
	}
}

func TestErasedRanges(t *testing.T) {
	r := recordOfBlocks()
	tombstone := r.Tombstone()
	for _, e := range []Range{{0, 16}, {17, 50}, {50, 70}, {4000, 4096}, {4096, 8192}, {12984, 13000}} {
		tombstone.EraseRange(r.Data()[e.From:e.To])
	}
	want := []Range{{0, 16}, {17, 70}, {4000, 8192}, {12984, 13000}}
	if got := tombstone.Ranges(r.Data()); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
