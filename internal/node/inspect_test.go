package node

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/ids"
	"dfs/views"
)

// Who looks at the data of a node that has lost its log must not make another one: the node would start as if it had
// everything that it ever acknowledged.
func TestLookAtLostLog(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	view, _, err := d.openView()
	if err != nil {
		t.Fatal(err)
	}
	nodes := []views.Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	state := views.PersistentState{View: views.View{ID: 4, Nodes: nodes, Members: []views.Member{{Node: 2, Incarnation: 2}}}}
	if err := errors.Join(view.save(state), view.close(), os.RemoveAll(d.Segments()), d.Close()); err != nil {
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
	_, err = Recover(d.Path, []ids.NodeID{1, 3})
	refused(err)
	if lost, err := d.logLost(); err != nil || !lost {
		t.Errorf("the node takes its new log for the one that it had: %v, %v", lost, err)
	}
	if err := os.MkdirAll(d.Segments(), 0o700); err != nil { // it was started, and was in no view yet
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(d.Segments(), "1"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = Recover(d.Path, []ids.NodeID{1, 3})
	refused(err)
}

// A check of a node whose index is gone makes it as a start would: of the copy, for the log may not have everything any more.
func TestCheckRestoresIndex(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	indexWith(t, filepath.Join(checkpointsOf(d.Path), nextCheckpoint), "kept")
	if err := errors.Join(keepCheckpoint(d.Path, 7), os.RemoveAll(d.Index()), d.Close()); err != nil {
		t.Fatal(err)
	}
	i, err := Inspect(d.Path, true)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(i.State(func(problem string) { t.Error(problem) }), i.Close()); err != nil {
		t.Fatal(err)
	}
	wantIndex(t, d.Index(), "kept")
}
