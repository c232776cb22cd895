package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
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

// The next start removes an incomplete state transfer, which may have filled the disk.
func TestPartialTransferIsRemoved(t *testing.T) {
	c := testConfig(t)
	d := mustOpen(t, c)
	part, err := d.BeginTransfer()
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(part.Index.Close(), d.Close()); err != nil {
		t.Fatal(err)
	}
	defer mustOpen(t, c).Close()
	if _, err := os.Stat(filepath.Join(d.Path, receivingName)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the staging directory still exists: %v", err)
	}
}
