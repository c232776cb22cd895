package object

import (
	"bytes"
	"crypto/sha256"
	"slices"
	"testing"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tagged"
)

func sealed(body []byte) []byte {
	sum := sha256.Sum256(body)
	return slices.Concat(body, sum[:])
}

func TestLaterExportFormatIsRefused(t *testing.T) {
	later := sealed(append([]byte(exportMagic), exportFormat+1))
	if _, err := decodeExport(later); errs.KindOf(err) != errs.NotSupported {
		t.Errorf("got %v", err)
	}
	later = sealed(codec.AppendBytes(append([]byte(exportMagic), exportFormat), tagged.Marshal(map[int]int{20: 1})))
	if _, err := decodeExport(later); errs.KindOf(err) != errs.NotSupported {
		t.Errorf("with an unknown field: got %v", err)
	}
}

func FuzzExport(f *testing.F) {
	var seed bytes.Buffer
	if err := (&export{"t", 7, [][]byte{{1}, nil}}).write(&seed); err != nil {
		f.Fatal(err)
	}
	f.Add(seed.Bytes()[:seed.Len()-sha256.Size])
	f.Fuzz(func(t *testing.T, body []byte) {
		if x, err := decodeExport(sealed(body)); err == nil && (len(x.shards) == 0 || len(x.shards) > MaxShards) {
			t.Fatalf("an export has %d shards", len(x.shards))
		}
	})
}
