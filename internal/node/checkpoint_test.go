package node

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"dfs/internal/ids"
	"dfs/internal/index"
)

// indexWith puts an index with one value into a directory.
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

// wantIndex checks which index a directory has; "" is one with nothing in it.
func wantIndex(t *testing.T, dir, value string) {
	t.Helper()
	kv, err := index.OpenPebble(dir, index.PebbleConfig{})
	if err != nil {
		t.Fatal(err)
	}
	x := index.New(kv, index.Config{})
	defer x.Close()
	if got, _ := x.Meta("value"); string(got) != value {
		t.Errorf("the index has %q, not %q", got, value)
	}
}

// A lost index is made of its last copy, if that has nothing that was cut off the log and is not damaged itself.
func TestRestoreIndex(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	keep := func(upTo ids.Version, value string) {
		t.Helper()
		indexWith(t, filepath.Join(checkpointsOf(d.Path), nextCheckpoint), value)
		if err := keepCheckpoint(d.Path, upTo); err != nil {
			t.Fatal(err)
		}
	}
	lose := func(after ids.Version, want string) {
		t.Helper()
		if err := errors.Join(removeIndex(d.Path, after), restoreIndex(d.Path)); err != nil {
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
	if err := restoreIndex(d.Path); err != nil {
		t.Fatal(err)
	}
	wantIndex(t, d.Index(), "present")
	lose(8, "") // the first one is gone, the second one has what was cut

	// That nothing happened since the last one does not mean that it has everything: it may have been made while that happened.
	keep(10, "all but the last")
	keep(10, "all")
	if entries, err := os.ReadDir(checkpointsOf(d.Path)); err != nil || len(entries) != 1 {
		t.Errorf("beside the last copy there are others: %v, %v", entries, err)
	}
	lose(100, "all")
	if err := keepCheckpoint(d.Path, 10); err == nil { // as if the power had failed before the next one took the place
		t.Error("a copy was kept that was not made")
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
	if err := restoreIndex(d.Path); err == nil {
		t.Error("what is no index is taken for a copy of it")
	}
}

// The state of another node takes the place of a node's own, whenever that is interrupted; and the node knows that it has not the
// log with which it was in a view.
func TestCopyTakesItsPlace(t *testing.T) {
	for done := range 6 {
		d := mustOpen(t, testConfig(t))
		defer d.Close()
		come := DataDir{Path: filepath.Join(d.Path, comeName)}
		if done == 0 {
			come.Path = filepath.Join(d.Path, comingName)
		}
		for dir, whose := range map[*DataDir]string{d: "own", &come: "other"} {
			if err := os.MkdirAll(dir.Segments(), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(dir.Segments(), whose), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			indexWith(t, dir.Index(), whose)
		}
		indexWith(t, filepath.Join(checkpointsOf(d.Path), nextCheckpoint), "own")
		steps := []func() error{
			func() error { return keepCheckpoint(d.Path, 7) },
			func() error { return os.RemoveAll(d.Segments()) },
			func() error { return os.Rename(come.Segments(), d.Segments()) },
			func() error { return os.RemoveAll(d.Index()) },
			func() error { return os.Rename(come.Index(), d.Index()) },
		}
		for _, step := range steps[:max(1, done)] {
			if err := step(); err != nil {
				t.Fatal(err)
			}
		}
		finish := finishCopy
		if done == 0 {
			finish = adoptCopy
		}
		if err := errors.Join(finish(d.Path), finishCopy(d.Path)); err != nil {
			t.Fatalf("after %d steps: %v", done, err)
		}
		if _, err := os.Stat(filepath.Join(d.Segments(), "other")); err != nil {
			t.Errorf("after %d steps: %v", done, err)
		}
		wantIndex(t, d.Index(), "other")
		lost, err := d.logLost()
		copies, bad := checkpoints(d.Path)
		if !lost || len(copies) > 0 || errors.Join(err, bad) != nil {
			t.Errorf("after %d steps: log lost: %v, %d copies of the index that was, %v, %v", done, lost, len(copies), err, bad)
		}
	}
}

// What came of a copy that did not become whole makes room at the next start, which may have none otherwise.
func TestPartOfCopyIsRemoved(t *testing.T) {
	c := testConfig(t)
	d := mustOpen(t, c)
	part, err := d.newCopy()
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(part.Index.Close(), d.Close()); err != nil {
		t.Fatal(err)
	}
	defer mustOpen(t, c).Close()
	if _, err := os.Stat(filepath.Join(d.Path, comingName)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the part is there still: %v", err)
	}
}
