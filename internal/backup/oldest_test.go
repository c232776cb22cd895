package backup

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
)

// testdata/oldest is a backup in the format dataformat.OldestRows, of a cluster in which somebody has run:
//
//	mkdir dir; dfs quota set dir --size 1GiB; yes abcdefg | head -c 100000 > dir/file; cp dir/file clone
//	echo first > note; ln note link; ln -s dir/file symlink; setfattr -n user.colour -v red note
//	echo gone > gone; mkdir @snapshots/early
//	dfs backup init ...; dfs backup sync
//	echo second >> note; rm gone; truncate -s 6 clone; dfs backup sync
func TestOldestFormatIsReadable(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	target, err1 := filepath.Abs("testdata/oldest")
	s, err2 := store.Open(store.Location{Target: target})
	keyFile, err3 := os.ReadFile("testdata/oldest.key")
	keys, err4 := format.ParseIdentities(strings.NewReader(string(keyFile)))
	must(cmp.Or(err1, err2, err3, err4))
	a := &archive.Archive{Store: s, Keys: keys, InMemory: true}
	if v, err := a.Verify(t.Context(), 0, 0); err != nil || len(v.Problems) > 0 {
		t.Fatalf("Verify: %+v, %v; has a change of the rows ended format %d?", v, err, dataformat.OldestRows)
	}
	file := strings.Repeat("abcdefg\n", 12500)
	for snapshot, want := range map[string]map[string]string{
		"early": {"symlink": file, "clone": file, "link": "first\n", "gone": "gone\n"},
		"":      {"symlink": file, "clone": "abcdef", "link": "first\nsecond\n", "gone": ""},
	} {
		var at hlc.Timestamp
		if snapshot != "" {
			var err error
			at, err = a.FindSnapshot(t.Context(), snapshot)
			must(err)
		}
		im, err := a.Load(t.Context(), at)
		must(err)
		to := t.TempDir()
		_, err = im.Extract(t.Context(), "/", to)
		must(cmp.Or(err, im.Close()))
		for name, contents := range want {
			if got, err := os.ReadFile(filepath.Join(to, name)); string(got) != contents {
				t.Errorf("%s at %q has %.20q, %v", name, snapshot, got, err)
			}
		}
	}
}
