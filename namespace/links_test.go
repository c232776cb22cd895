package namespace

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

func linksOf(r index.Reader, ino ids.Ino) (all []string) {
	Links(r, ino, func(dir ids.Ino, name string) bool {
		all = append(all, fmt.Sprint(dir, "/", name))
		return true
	})
	return all
}

// T2, T4: links follow every change of a name, and keep their history.
func TestLinks(t *testing.T) {
	h := newWithRoot(t)
	a := h.create(Create{Parent: 1, Name: "a", Mode: 0o40755})
	b := h.create(Create{Parent: 1, Name: "b", Mode: 0o40755})
	file := h.create(Create{Parent: a, Name: "f", Mode: 0o100644})
	steps := []struct {
		op        Op
		file, dir string
		at        hlc.Timestamp
	}{
		{op: Link{Ino: file, Parent: a, Name: "g"}, file: "[2/f 2/g]", dir: "[1/b]"},
		{op: Rename{OldParent: a, OldName: "f", NewParent: 1, NewName: "f"}, file: "[1/f 2/g]", dir: "[1/b]"},
		{op: Rename{OldParent: 1, OldName: "a", NewParent: 1, NewName: "b", Flags: RenameExchange},
			file: "[1/f 2/g]", dir: "[1/a]"},
		{op: Rename{OldParent: 1, OldName: "a", NewParent: a, NewName: "g", Flags: RenameExchange},
			file: "[1/a 1/f]", dir: "[2/g]"},
		{op: Unlink{Parent: 1, Name: "f"}, file: "[1/a]", dir: "[2/g]"},
		{op: Rmdir{Parent: a, Name: "g"}, file: "[1/a]", dir: "[]"},
	}
	for i := range steps {
		h.must(steps[i].op)
		steps[i].at = h.now
		h.check()
	}
	for _, s := range steps {
		r := retain.HistoricalReader(h.x, s.at)
		if got, dir := fmt.Sprint(linksOf(r, file)), fmt.Sprint(linksOf(r, b)); got != s.file || dir != s.dir {
			t.Errorf("after %+v: links %s and %s, want %s and %s", s.op, got, dir, s.file, s.dir)
		}
	}
	r := h.at(steps[3].at)
	path, err := Path(r, 1, b)
	if want := []PathStep{{Ino: 1}, {a, "b", 20}, {b, "g", 30}}; err != nil || !slices.Equal(path, want) {
		t.Errorf("path %v, %v; want %v", path, err, want)
	}
	if _, err := Path(r, b, a); !errors.Is(err, ErrOutsideRoot) {
		t.Errorf("path to a directory above the root: %v", err)
	}
}

// T12: a link that ended before the horizon of its directory is invisible, although it is still stored.
func TestLinksFollowHorizons(t *testing.T) {
	h := newWithRoot(t)
	dir := h.create(Create{Parent: 1, Name: "d", Mode: 0o40755})
	sub := h.create(Create{Parent: dir, Name: "old", Mode: 0o40755})
	file := h.create(Create{Parent: dir, Name: "kept", Mode: 0o100644})
	h.must(Link{Ino: file, Parent: dir, Name: "removed"})
	h.must(Link{Ino: file, Parent: 1, Name: "elsewhere"})
	then := h.now
	h.must(Unlink{Parent: dir, Name: "removed"})
	h.must(Unlink{Parent: 1, Name: "elsewhere"})
	h.must(Rename{OldParent: dir, OldName: "old", NewParent: dir, NewName: "new"})
	h.must(retain.Trim{Cutoff: h.now,
		Inodes: []retain.InodeHorizon{{Ino: dir, Horizon: retain.Horizon{Before: h.now, Stable: h.now}}}})

	r := retain.HistoricalReader(h.x, then)
	if got := fmt.Sprint(linksOf(r, file)); got != "[1/elsewhere 2/kept]" {
		t.Errorf("links of the file: %s", got)
	}
	if name, all := DirName(r, dir, sub), linksOf(r, sub); name != "" || all != nil {
		t.Errorf("the renamed directory has the name %q and the links %q", name, all)
	}
}

// A directory that is renamed again during a sweep keeps its previous name in history.
func TestRenameDuringSweep(t *testing.T) {
	h := newWithRoot(t)
	dir := h.create(Create{Parent: 1, Name: "a", Mode: 0o40755})
	h.must(Rename{OldParent: 1, OldName: "a", NewParent: 1, NewName: "b"})
	retainedFrom := h.now + 1
	sweep := h.x.Sweep(ids.Namespace, func(v index.Version) bool {
		if IsLinkKey(v.Key) && h.now < retainedFrom {
			h.must(Rename{OldParent: 1, OldName: "b", NewParent: 1, NewName: "c"})
		}
		return v.Until > retainedFrom
	})
	garbage, _ := sweep.Next(1000)
	tx := h.x.Begin()
	tx.DeleteRows(garbage)
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	if then, now := DirName(h.at(retainedFrom), 1, dir), DirName(h.r(), 1, dir); then != "b" || now != "c" {
		t.Errorf("the directory was named %q, and is named %q", then, now)
	}
}
