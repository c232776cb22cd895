package index

import (
	"bytes"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/record"
)

// writeManifest returns a file with records of the given sizes, as Pebble writes it, and the offset at which
// the last but one ends.
func writeManifest(t testing.TB, sizes ...int) (manifest []byte, lastStart int) {
	var b bytes.Buffer
	w := record.NewWriter(&b)
	for _, size := range sizes {
		lastStart = b.Len()
		if _, err := w.WriteRecord(bytes.Repeat([]byte{byte(size)}, size)); err != nil {
			t.Fatal(err)
		}
	}
	return b.Bytes(), lastStart
}

// Damage before the last record of a manifest is found. What a crash leaves of the last record is no damage.
func TestFindDamage(t *testing.T) {
	const padding = 3 // at the end of the first block
	manifest, last := writeManifest(t, 100, manifestBlock-100-2*pieceHeader-padding, 1, 50, 2*manifestBlock, 20, 40000)
	if at, damaged := findDamage(manifest); damaged {
		t.Fatalf("an intact manifest is damaged at %d", at)
	}
	for at := 0; at < len(manifest); at++ {
		if at%997 != 0 && at > 120 && (at+70)%manifestBlock > 140 { // all bytes of the headers, and some others
			continue
		}
		if _, damaged := findDamage(manifest[:at]); damaged {
			t.Errorf("a manifest that ends at %d is damaged", at)
		}
		flipped := slices.Clone(manifest)
		flipped[at] ^= 0x10
		want := at < last && (at < manifestBlock-padding || at >= manifestBlock)
		if _, damaged := findDamage(flipped); damaged != want {
			t.Errorf("with a flipped bit at %d of %d: damaged is %t", at, len(manifest), damaged)
		}
	}
}

func FuzzFindDamage(f *testing.F) {
	manifest, _ := writeManifest(f, 10, 20)
	f.Add(manifest)
	f.Fuzz(func(t *testing.T, manifest []byte) {
		if at, damaged := findDamage(manifest); damaged && at >= len(manifest) {
			t.Errorf("damage at %d of %d bytes", at, len(manifest))
		}
	})
}
