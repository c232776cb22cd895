package datadir

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"testing"

	"dfs/internal/index"
)

// A checkpoint with a damaged file is dropped, both by a scrub and when the index is restored from it.
func TestDamagedCheckpoint(t *testing.T) {
	for _, pattern := range []string{"*.sst", "MANIFEST-*"} {
		for _, scrub := range []bool{true, false} {
			d := &Dir{Path: t.TempDir()}
			kv, err := index.OpenPebble(d.Index(), index.PebbleConfig{})
			if err != nil {
				t.Fatal(err)
			}
			applyErr := kv.Apply([]index.Change{{Key: []byte("key"), Value: make([]byte, 100)}})
			commit, err := WriteCheckpoint(d.Path, kv)
			if err := errors.Join(applyErr, err, kv.Close(), commit(7), RemoveIndex(d.Path, 7)); err != nil {
				t.Fatal(err)
			}
			if _, done, dropped, err := VerifyCheckpoint(d.Path, 0, math.MaxInt64); !done || dropped || err != nil {
				t.Fatalf("an intact checkpoint: done %v, dropped %v, %v", done, dropped, err)
			}
			files, _ := filepath.Glob(filepath.Join(checkpointPath(d.Path, 7), pattern))
			for _, name := range files {
				b, err := os.ReadFile(name)
				b[20] ^= 1
				if err := errors.Join(err, os.WriteFile(name, b, 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			if scrub {
				_, _, _, err = VerifyCheckpoint(d.Path, 0, math.MaxInt64)
			} else {
				err = RestoreIndex(d.Path)
			}
			if left, _ := checkpoints(d.Path); len(left) > 0 || err != nil {
				t.Errorf("damaged %s, scrub %v: checkpoints %v remain, %v", pattern, scrub, left, err)
			}
		}
	}
}
