package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/views"
)

// Inspecting a node that lost its log must not create a new one. The node would then start as if it
// had everything that it acknowledged.
func TestInspectLostLog(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	view, _, err := d.OpenView()
	if err != nil {
		t.Fatal(err)
	}
	nodes := []views.Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	state := views.PersistentState{View: views.View{
		ID: 4, Nodes: nodes, Members: []views.Member{{Node: 2, Incarnation: 2}},
	}}
	if err := errors.Join(view.Save(state), view.Close(), os.RemoveAll(d.Segments()), d.Close()); err != nil {
		t.Fatal(err)
	}
	refused := func(err error) {
		t.Helper()
		if errs.KindOf(err) != errs.Corrupt || hint.Of(err) == "" {
			t.Errorf("got %v, hint %q", err, hint.Of(err))
		}
	}
	i, err := Inspect(d.Path, true)
	if err == nil {
		err = i.Close()
	}
	refused(err)
	_, err = Recover(d.Path, []ids.NodeID{1, 3}, nil)
	refused(err)
	if lost, err := d.DetectLostLog(); err != nil || !lost {
		t.Errorf("the loss of the log was not detected: %v, %v", lost, err)
	}
	if err := os.MkdirAll(d.Segments(), 0o700); err != nil { // restarted, but not in a view yet
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(d.Segments(), "1"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = Recover(d.Path, []ids.NodeID{1, 3}, nil)
	refused(err)
}

// CheckState restores a missing index from its checkpoint, since the log may be compacted.
func TestCheckRestoresIndex(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	indexWith(t, filepath.Join(checkpointDir(d.Path), nextCheckpoint), "kept")
	if err := errors.Join(commitCheckpoint(d.Path, 7), os.RemoveAll(d.Index()), d.Close()); err != nil {
		t.Fatal(err)
	}
	i, err := Inspect(d.Path, true)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(i.CheckState(func(problem string) { t.Error(problem) }), i.Close()); err != nil {
		t.Fatal(err)
	}
	wantIndex(t, d.Index(), "kept")
}

// CheckState describes a damaged file of the index in one line, and says what to do.
func TestCheckDamagedIndex(t *testing.T) {
	for _, pattern := range []string{"*.sst", "OPTIONS-*", "MANIFEST-*"} {
		d := mustOpen(t, testConfig(t))
		indexWith(t, d.Index(), "value")
		files, err := filepath.Glob(filepath.Join(d.Index(), pattern))
		for _, name := range files {
			b, failed := os.ReadFile(name)
			b[0] ^= 2
			err = errors.Join(err, failed, os.WriteFile(name, b, 0o600))
		}
		if err := errors.Join(err, d.Close()); err != nil {
			t.Fatal(err)
		}
		i, err := Inspect(d.Path, true)
		if err != nil {
			t.Fatal(err)
		}
		err = i.CheckState(func(string) {})
		if errs.KindOf(err) != errs.Corrupt || strings.Contains(err.Error(), "\n") || hint.Of(err) == "" {
			t.Errorf("%s: %v, hint %q", pattern, err, hint.Of(err))
		}
		if err := i.Close(); err != nil {
			t.Error(err)
		}
	}
}
