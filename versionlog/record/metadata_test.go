package record

import (
	"bytes"
	"errors"
	"testing"

	"dfs/internal/leaf/errs"
)

// R1: metadata verifies without the data, and is rejected if truncated or corrupt.
func TestParseMetadata(t *testing.T) {
	data := make([]byte, 100_000)
	r := build("operation", data)
	n, err := MetadataSize(r[:HeaderSize])
	if err != nil || n != HeaderSize+4*25+len("operation") {
		t.Fatalf("MetadataSize = %d, %v", n, err)
	}
	meta, err := ParseMetadata(r[:n])
	if err != nil || string(meta.Op()) != "operation" || meta.DataOffset() != r.DataOffset() ||
		meta.Header() != r.Header() {
		t.Fatalf("%v", err)
	}
	if !meta.VerifyBlock(24, data[24*BlockSize:]) {
		t.Fatal("the last block does not verify")
	}
	for cut := range n {
		if _, err := ParseMetadata(r[:cut]); !errors.Is(err, errs.Corrupt) {
			t.Fatalf("truncated at %d: %v", cut, err)
		}
	}
	for i := range n {
		r[i] ^= 0x10
		if _, err := ParseMetadata(r[:n]); !errors.Is(err, errs.Corrupt) {
			t.Fatalf("bit flip in byte %d was not detected: %v", i, err)
		}
		r[i] ^= 0x10
	}
}

// R1: ParseMetadata accepts every record that Parse accepts.
func FuzzParseMetadata(f *testing.F) {
	f.Add([]byte(build("operation", make([]byte, 5000))))
	f.Add([]byte(build("operation", make([]byte, 5000)).WithoutData()))
	f.Add([]byte(BuildPad(make([]byte, 256), Header{})))
	f.Fuzz(func(t *testing.T, b []byte) {
		meta, err := ParseMetadata(b)
		if err != nil {
			if !errors.Is(err, errs.Corrupt) {
				t.Fatalf("got %v, want errs.Corrupt", err)
			}
			if _, err := Parse(b); err == nil {
				t.Fatal("Parse accepted a record with invalid metadata")
			}
			return
		}
		if len(meta) > len(b) {
			t.Fatal("metadata is longer than its buffer")
		}
		_, _, _ = meta.Header(), meta.Op(), meta.DataOffset()
	})
}

func TestPadHeader(t *testing.T) {
	dst := make([]byte, 1<<12)
	got, want := PadHeader(len(dst), Header{Position: 64}), BuildPad(dst, Header{Position: 64})
	if !bytes.Equal(got, want[:HeaderSize]) {
		t.Fatalf("%x, want %x", got, want[:HeaderSize])
	}
}
