package datadir

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"testing"

	"dfs/internal/index"
)

// Installing a state transfer resumes after a crash at any step, and marks the node's own log as
// lost.
func TestInstallTransfer(t *testing.T) {
	for done := range 6 {
		d := mustOpen(t, testConfig(t))
		defer d.Close()
		received := Dir{Path: filepath.Join(d.Path, receivedName)}
		if done == 0 {
			received.Path = filepath.Join(d.Path, receivingName)
		}
		for dir, owner := range map[*Dir]string{d: "own", &received: "other"} {
			if err := os.MkdirAll(dir.Segments(), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(dir.Segments(), owner), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			indexWith(t, dir.Index(), owner)
		}
		indexWith(t, filepath.Join(checkpointDir(d.Path), nextCheckpoint), "own")
		steps := []func() error{
			func() error { return commitCheckpoint(d.Path, 7) },
			func() error { return os.RemoveAll(d.Segments()) },
			func() error { return os.Rename(received.Segments(), d.Segments()) },
			func() error { return os.RemoveAll(d.Index()) },
			func() error { return os.Rename(received.Index(), d.Index()) },
		}
		for _, step := range steps[:max(1, done)] {
			if err := step(); err != nil {
				t.Fatal(err)
			}
		}
		finish := resumeInstall
		if done == 0 {
			finish = InstallTransfer
		}
		if err := errors.Join(finish(d.Path), resumeInstall(d.Path)); err != nil {
			t.Fatalf("after %d steps: %v", done, err)
		}
		if _, err := os.Stat(filepath.Join(d.Segments(), "other")); err != nil {
			t.Errorf("after %d steps: %v", done, err)
		}
		wantIndex(t, d.Index(), "other")
		lost, err := d.DetectLostLog()
		copies, bad := checkpoints(d.Path)
		if !lost || len(copies) > 0 || errors.Join(err, bad) != nil {
			t.Errorf("after %d steps: log lost: %v, %d stale checkpoints, %v, %v", done, lost, len(copies), err, bad)
		}
	}
}

// The segments of an incomplete state transfer outlast a restart, unless the disk is nearly full. Its
// index does not.
func TestPartialTransfer(t *testing.T) {
	c := testConfig(t)
	d := mustOpen(t, c)
	log, kv, err := d.Staging().Open(7)
	must(t, err)
	f, err := log.Create("segment-0000000000", 4096)
	must(t, err)
	must(t, kv.Apply([]index.Change{{Key: []byte("k"), Value: []byte("v")}}))
	must(t, errors.Join(f.Close(), kv.Flush(), kv.Close(), d.Close()))

	d = mustOpen(t, c)
	defer d.Close()
	_, kv, err = d.Staging().Open(7)
	must(t, err)
	rows, err := kv.Iter([]byte{0}, []byte{0xff})
	must(t, err)
	if rows.SeekGE(nil) {
		t.Error("the index has a row of the first attempt")
	}
	must(t, errors.Join(rows.Close(), kv.Close()))
	if source, bytes := d.Staging().Suspend(); source != 7 || bytes != 4096 {
		t.Errorf("kept %d bytes from node %d, want 4096 from node 7", bytes, source)
	}
	must(t, d.makeRoomForStart(math.MaxInt64))
	if _, err := os.Stat(filepath.Join(d.Path, receivingName)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the staging directory still exists: %v", err)
	}
}
