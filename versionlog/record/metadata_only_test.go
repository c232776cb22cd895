package record

import (
	"bytes"
	"errors"
	"testing"

	"dfs/internal/leaf/errs"
)

// R4: a metadata-only record has the full record's metadata and can verify its data.
func TestMetadataOnly(t *testing.T) {
	for _, n := range []int{1, 4096, 4097, 100_000} {
		data := bytes.Repeat([]byte("0123456789abc"), n/13+1)[:n]
		r := build("operation", data)
		h := r.WithoutData()
		if !h.MetadataOnly() || r.MetadataOnly() || len(h) != r.DataOffset() || len(h)%Align != 0 {
			t.Fatalf("%d bytes: MetadataOnly = %v, length %d", n, h.MetadataOnly(), len(h))
		}
		h.Deliver(9, 100)
		h.Finish(640, 3)
		got, err := Parse(append(bytes.Clone(h), 0xff))
		if err != nil || got.VerifyData() != nil || got.Size() != len(h) || got.Data() != nil ||
			string(got.Op()) != "operation" {
			t.Fatalf("%d bytes: %v", n, err)
		}
		r.Deliver(9, 100)
		r.Finish(640, 3)
		if got.Header() != r.Header() || !bytes.Equal(got[4:], r[4:r.DataOffset()]) || !got.SameData(r) ||
			got.DataLen() != n {
			t.Fatalf("%d bytes: metadata differs", n)
		}
		if size, err := PeekSize(h); err != nil || size != len(h) {
			t.Fatalf("%d bytes: size %d, %v", n, size, err)
		}
		if !got.VerifyPart(0, data) || n > BlockSize && !got.VerifyPart(BlockSize, data[BlockSize:]) {
			t.Fatalf("%d bytes: the data does not verify", n)
		}
		data[n-1] ^= 1
		if got.VerifyPart(0, data) || got.VerifyPart(0, nil) || got.VerifyPart(1, data[1:]) {
			t.Fatalf("%d bytes: wrong data passed verification", n)
		}
		if again := h.WithoutData(); &again[0] != &h[0] {
			t.Fatal("WithoutData copied a metadata-only record")
		}
	}
	for _, r := range []Record{build("operation", nil), build("operation", make([]byte, 5000)).WithoutData()} {
		meta, err := ParseMetadata(r)
		if got := meta.WithoutData(); err != nil || !bytes.Equal(got, r) {
			t.Errorf("WithoutData on the metadata of %x = %x, %v", r, got, err)
		}
	}
	if r := build("op", nil); r.WithoutData().MetadataOnly() {
		t.Fatal("record with empty data became metadata-only")
	}
	for _, magic := range []string{"dfsH", "dfsG"} {
		r := build("op", nil)
		copy(r, magic)
		if _, err := Parse(r); !errors.Is(err, errs.Corrupt) {
			t.Fatalf("magic %s with empty data: got %v, want errs.Corrupt", magic, err)
		}
	}
}

// R5: a reclaimed record differs from a metadata-only one only in its magic.
func TestReclaimed(t *testing.T) {
	r := build("operation", make([]byte, 9000))
	h := r.WithoutData()
	meta, err := ParseMetadata(r)
	if err != nil {
		t.Fatal(err)
	}
	for _, from := range []Record{r, h, meta} {
		g := from.AsReclaimed()
		got, err := Parse(g)
		if err != nil || !got.Reclaimed() || !got.MetadataOnly() || h.Reclaimed() || r.Reclaimed() ||
			got.Data() != nil {
			t.Fatalf("Reclaimed = %v, MetadataOnly = %v, %v", got.Reclaimed(), got.MetadataOnly(), err)
		}
		if !bytes.Equal(got[4:], h[4:]) || got.WithoutData().Reclaimed() != true {
			t.Fatal("metadata differs")
		}
	}
}
