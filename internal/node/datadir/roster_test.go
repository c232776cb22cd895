package datadir

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// The certificate of a replaced node stays rejected across restarts.
func TestRoster(t *testing.T) {
	dir := t.TempDir()
	open := func() *Roster {
		t.Helper()
		r, err := LoadRoster(dir, 1, []identity.Peer{{Node: 2, Addr: "b"}, {Node: 1, Addr: "a"}})
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	r := open()
	if want := []identity.Peer{{Node: 1, Addr: "a"}, {Node: 2, Addr: "b"}}; !reflect.DeepEqual(r.All(), want) {
		t.Errorf("nodes %v", r.All())
	}
	if others := r.Others(); !reflect.DeepEqual(others, map[ids.NodeID]string{2: "b"}) {
		t.Errorf("others %v", others)
	}
	if err := r.Accept(identity.Name{Cluster: "c", Node: 2, AdmittedAt: 200}); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		issue int64
		ok    bool
	}{{199, false}, {200, true}, {201, true}, {200, false}} {
		if err := open().Accept(identity.Name{Cluster: "c", Node: 2, AdmittedAt: c.issue}); (err == nil) != c.ok ||
			err != nil && !strings.Contains(err.Error(), "node 2 was replaced at 1970-01-01T00:03:2") {
			t.Errorf("issued at %d: %v", c.issue, err)
		}
	}
	removeBoth(t, r.file.path)
	if err := os.WriteFile(r.file.path, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := LoadRoster(dir, 1, nil); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("damaged: %v", err)
	}
}

// The roster restores the latest configuration without the view state.
func TestRosterPersistsNodes(t *testing.T) {
	dir, first := t.TempDir(), []identity.Peer{{Node: 1, Addr: "a:1"}}
	now := append(slices.Clone(first), identity.Peer{Node: 2, Addr: "b:1"})
	for _, want := range [][]identity.Peer{first, now, now} {
		r, err := LoadRoster(dir, 1, first)
		if err != nil || !slices.Equal(r.All(), want) {
			t.Fatalf("got %v, %v; want %v", r.All(), err, want)
		}
		r.Set(now)
		if err := r.SaveNodes(); err != nil {
			t.Fatal(err)
		}
	}
}
