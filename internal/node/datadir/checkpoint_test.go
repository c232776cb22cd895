package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
)

// indexWith creates an index in dir that holds one value.
func indexWith(t *testing.T, dir, value string) {
	t.Helper()
	kv, err := index.OpenPebble(dir, index.PebbleConfig{})
	if err != nil {
		t.Fatal(err)
	}
	x := index.New(kv, index.Config{})
	tx := x.Begin()
	tx.SetMeta("value", []byte(value))
	if err := errors.Join(tx.Commit(), x.Flush(), x.Close()); err != nil {
		t.Fatal(err)
	}
}

// wantIndex checks the value of the index in dir; "" means an empty index.
func wantIndex(t *testing.T, dir, value string) {
	t.Helper()
	kv, err := index.OpenPebble(dir, index.PebbleConfig{})
	if err != nil {
		t.Fatal(err)
	}
	x := index.New(kv, index.Config{})
	defer x.Close()
	if got, _ := x.Meta("value"); string(got) != value {
		t.Errorf("the index has %q, want %q", got, value)
	}
}

// A lost index is restored from the newest checkpoint, unless that is corrupt or contains
// operations that were truncated from the log.
func TestRestoreIndex(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	keep := func(upTo ids.Version, value string) {
		t.Helper()
		indexWith(t, filepath.Join(checkpointDir(d.Path), nextCheckpoint), value)
		if err := commitCheckpoint(d.Path, upTo); err != nil {
			t.Fatal(err)
		}
	}
	lose := func(after ids.Version, want string) {
		t.Helper()
		if err := errors.Join(RemoveIndex(d.Path, after), RestoreIndex(d.Path)); err != nil {
			t.Fatal(err)
		}
		wantIndex(t, d.Index(), want)
	}
	lose(100, "")
	keep(7, "first")
	lose(100, "first")
	keep(9, "second")
	lose(100, "second")
	indexWith(t, d.Index(), "present")
	if err := RestoreIndex(d.Path); err != nil {
		t.Fatal(err)
	}
	wantIndex(t, d.Index(), "present")
	lose(8, "") // the first is superseded, and the second is past the truncation point

	// A checkpoint replaces one of the same version, which may lack the last operations.
	keep(10, "all but the last")
	keep(10, "all")
	if entries, err := os.ReadDir(checkpointDir(d.Path)); err != nil || len(entries) != 1 {
		t.Errorf("checkpoint directory has %v, %v; want one entry", entries, err)
	}
	lose(100, "all")
	if err := commitCheckpoint(d.Path, 10); err == nil { // a failed commit must keep the old checkpoint
		t.Error("committed a checkpoint that was never written")
	}
	lose(100, "all")

	keep(10, "third")
	if err := os.RemoveAll(filepath.Join(checkpointPath(d.Path, 10))); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(checkpointPath(d.Path, 10), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(d.Index()); err != nil {
		t.Fatal(err)
	}
	if err := RestoreIndex(d.Path); err == nil {
		t.Error("restored the index from a regular file")
	}
}
