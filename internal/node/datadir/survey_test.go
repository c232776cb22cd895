package datadir

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/arbiter"
)

// The copies that a reassembly does not use outlast every clean-up, and even the removal of their disk.
func TestUnusedReplicasAreKept(t *testing.T) {
	s := openShelf(t)
	disk := s.List()[1].Path
	must(t, s.Assign(2, 1))
	formGroup(t, s.GroupDir(2))
	must(t, s.Assign(2, 2)) // the survey has chosen another copy of group 2, and has found none of group 1
	formGroup(t, s.GroupDir(2))
	for range 2 { // the node repeats it after a failure
		must(t, s.FinishReassembly([]ids.Group{2}))
	}
	if used := s.GroupDir(2); !slices.Equal(s.Groups(), []ids.Group{2}) || s.Place(2).Leftover ||
		!exists(used.Segments(), "segment") || exists(used.Path, viewName) {
		t.Errorf("the node has the groups %v, and group 2 is at %+v", s.Groups(), s.Place(2))
	}
	must(t, errors.Join(s.Forget(1), s.Replaced(2), s.DropLeftovers(2), s.Remove(1, false)))
	s.FinishRemovals()
	kept, _ := filepath.Glob(filepath.Join(disk, "kept-group-[12]-*", segmentsName, "segment"))
	if len(kept) != 2 || !s.Wiped(1) {
		t.Errorf("kept %v; the disk was wiped: %v", kept, s.Wiped(1))
	}
}

// A disk that is away at the end of a reassembly keeps its copies too, even if it returns after a restart.
func TestReplicasOfLateDiskAreKept(t *testing.T) {
	s := openShelf(t)
	must(t, s.Assign(1, 2)) // the survey has not seen the copy on disk 1
	formGroup(t, s.GroupDir(1))
	must(t, s.Replaced(1))
	mount := unmount(t, s, 1)
	awaitPlace(t, s, arbiter.Place{Disk: 2, Exists: true, Works: true})
	must(t, s.FinishReassembly([]ids.Group{1}))
	s.unwatch(1)
	s.unwatch(2)

	mount()
	s, err := s.dir.OpenDisks(t.Context(), s.log)
	must(t, err)
	for changed := s.Changed(); !s.works(1); changed = s.Changed() {
		<-changed
	}
	must(t, s.DropLeftovers(1))
	disk := s.List()[1]
	kept, _ := filepath.Glob(filepath.Join(disk.Path, "kept-group-1-*", segmentsName, "segment"))
	if len(kept) != 1 || disk.Unsorted {
		t.Errorf("kept %v on %+v", kept, disk)
	}
}

// During a reassembly, no refusal sends the operator to dfs node replace, which can cost the new cluster its quorum.
func TestHintsDuringReassembly(t *testing.T) {
	old, s := openShelf(t), openShelf(t)
	disk := old.List()[1]
	own := Label{Cluster: "test", Authority: "former", Node: 1}
	other := Label{Cluster: "test", Authority: "former", Node: 2}
	must(t, SetReassembly(s.dir.Path, &Manifest{Owner: own}, nil))
	for owner, want := range map[Label]string{own: "stop the node and repeat", other: "needs it on node 2"} {
		text, err := json.Marshal(owner)
		must(t, errors.Join(err, os.WriteFile(filepath.Join(disk.root(), labelName), text, 0o600)))
		_, err = s.Add(t.Context(), NewDiskRequest{Path: disk.Path})
		if !strings.Contains(hint.Of(err), want) {
			t.Errorf("a disk of %v: %v; %s", owner, err, hint.Of(err))
		}
	}
	must(t, s.dir.Close())
	if _, err := LockEmpty(s.dir.Path); !strings.Contains(hint.Of(err), "unfinished recovery") {
		t.Errorf("a second join: %v; %s", err, hint.Of(err))
	}
}

// Nothing takes over a disk on which a replica is running.
func TestRunningDiskIsRefused(t *testing.T) {
	s := openShelf(t)
	disks := []NewDiskRequest{{Path: s.List()[1].Path, Force: true}}
	must(t, errors.Join(s.dir.Close(), os.MkdirAll(s.GroupDir(1).Index(), 0o700)))
	for name, take := range map[string]func() error{
		"FindManifest": func() error { _, err := FindManifest(disks); return err },
		"AddDisks":     func() error { return AddDisks(s.dir.Path, disks, false) },
		"Survey":       func() error { _, err := s.dir.Survey(); return err },
	} {
		store, err := index.OpenPebble(s.GroupDir(1).Index(), index.PebbleConfig{})
		must(t, err)
		if err := take(); !errors.Is(err, errs.Busy) {
			t.Errorf("%s: %v", name, err)
		}
		must(t, store.Close())
		must(t, take())
	}
}
