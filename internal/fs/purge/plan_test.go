package purge

import (
	"fmt"
	"strings"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A tree is a namespace whose operations have the timestamps 1, 2, and so on.
type tree struct {
	*testing.T
	x      *index.Index
	whole  *index.Index // like x, without garbage collection
	now    hlc.Timestamp
	format dataformat.Format
}

const root = ids.RootIno

func newTree(t *testing.T) *tree {
	tr := &tree{T: t, format: dataformat.Current}
	tr.x = index.New(index.NewMem(), index.Config{})
	tr.whole = index.New(index.NewMem(), index.Config{})
	tr.do(namespace.Init{})
	return tr
}

func (t *tree) do(op namespace.Op) hlc.Timestamp {
	t.Helper()
	if kind := t.try(op); kind != errs.OK {
		t.Fatalf("%+v: %v", op, kind)
	}
	return t.now
}

func (t *tree) try(op namespace.Op) (kind errs.Kind) {
	t.now++
	for _, x := range []*index.Index{t.x, t.whole} {
		tx := x.Begin()
		kind, _ = namespace.Apply(t.format, tx.Writer(ids.Namespace, t.now), t.now, op.Encode())
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	return kind
}

func (t *tree) create(dir ids.Ino, name string, typ namespace.Type) ids.Ino {
	t.do(namespace.Create{Parent: dir, Name: name, Mode: typ.Mode()})
	ino, _, _ := namespace.Lookup(t.x.At(ids.Namespace, t.now), dir, name)
	return ino
}

func (t *tree) move(from ids.Ino, old string, to ids.Ino, name string) hlc.Timestamp {
	return t.do(namespace.Rename{OldParent: from, OldName: old, NewParent: to, NewName: name})
}

// PG1, PG2: a plan follows directories into their past, and stops where they left the path.
func TestPlan(t *testing.T) {
	tr := newTree(t)
	x, do, create, move := tr.x, tr.do, tr.create, tr.move
	first := create(root, "draft", namespace.Directory)
	deleted := create(first, "key", namespace.Regular)
	deletedAt := do(namespace.Unlink{Parent: first, Name: "key"})
	move(root, "draft", root, "dir")
	carried := create(first, "key", namespace.Regular)
	carriedAt := move(root, "dir", root, "backup")
	create(first, "later", namespace.Regular)
	second := create(root, "dir", namespace.Directory)
	current := create(second, "tmp", namespace.Regular)
	move(second, "tmp", second, "key")
	do(namespace.Link{Ino: current, Parent: root, Name: "link"})
	copied := create(second, "keys", namespace.Regular)

	want := []retain.PurgedFile{
		{Ino: deleted, Before: deletedAt}, {Ino: carried, Before: carriedAt}, {Ino: current, Before: hlc.Latest},
	}
	p := planOf(x, "dir/key")
	if fmt.Sprint(p.purged()) != fmt.Sprint(want) || p.current() != 1 {
		t.Errorf("the plan has %v and %d names, want %v", p.purged(), p.current(), want)
	}
	const shared = "[{backup/key rename true true} {dir/keys copy true true} {link hard link true true} " +
		"{dir/tmp rename false false}]"
	var paths []any
	for _, s := range p.shared(map[ids.Ino]bool{copied: true}, nil) {
		paths = append(paths, fmt.Sprintf("{%s %s %v %v}", s.Path, s.Relation, s.Exists, s.Keeps))
	}
	if got := fmt.Sprint(paths); got != shared {
		t.Errorf("shared paths: %s", got)
	}
	if tree, all := planOf(x, "dir"), planOf(x, "."); len(tree.files) != 4 || len(all.files) != 5 {
		t.Errorf("the tree has %d files, and the root %d", len(tree.files), len(all.files))
	}

	create(first, "key.orig", namespace.Regular)
	create(second, ".key.swp", namespace.Regular)
	do(namespace.Unlink{Parent: second, Name: ".key.swp"})
	move(second, "key", second, "key~")
	create(second, "key.tmp", namespace.Regular) // becomes the file itself
	move(second, "key.tmp", second, "key")
	create(second, "key.old", namespace.Directory)
	for _, name := range []string{"%mnt%dir%key.swp", "#!mnt!dir!key#", "%mnt%dir%keys.swp", "key.bak"} {
		create(root, name, namespace.Regular)
	}
	const siblings = "[{#!mnt!dir!key# editor's copy true false 0} {%mnt%dir%key.swp editor's copy true false 0} " +
		"{backup/key.orig backup true false 0} {dir/.key.swp vim swap file false false 0} {dir/key~ backup true false 0}]"
	if got := fmt.Sprint(planOf(x, "dir/key").siblings("dir/key")); got != siblings {
		t.Errorf("siblings: %s", got)
	}
	create(root, "key", namespace.Regular)
	if got := fmt.Sprint(planOf(x, "key").siblings("key")); got != "[{key.bak backup true false 0}]" {
		t.Errorf("siblings of another file of that name: %s", got)
	}

	// The plan names the snapshots that another path of the file loses, and no others.
	inside := create(root, "in", namespace.Directory)
	outside := create(root, "out", namespace.Directory)
	linked := create(inside, "f", namespace.Regular)
	snapshot := func(dir ids.Ino, name string) { do(retain.Snapshot{Dir: dir, Name: name}) }
	snapshot(outside, "before")
	do(namespace.Link{Ino: linked, Parent: outside, Name: "f"})
	snapshot(root, "older")
	snapshot(outside, "newer")
	snapshot(inside, "own")
	do(namespace.Unlink{Parent: inside, Name: "f"})
	snapshot(outside, "after")
	if got := planOf(x, "in").shared(nil, nil); len(got) != 1 || got[0].Snapshots != 2 || got[0].Snapshot != "newer" {
		t.Errorf("the other paths are %+v", got)
	}

	// A snapshot shows the directories that were below it, wherever those are now.
	carrier := create(outside, "carrier", namespace.Directory)
	do(namespace.Link{Ino: create(inside, "g", namespace.Regular), Parent: carrier, Name: "g"})
	snapshot(outside, "with")
	elsewhere := create(root, "elsewhere", namespace.Directory)
	snapshot(elsewhere, "too early")
	move(outside, "carrier", elsewhere, "carrier")
	snapshot(outside, "too late")
	move(root, "out", carrier, "out") // the parents of carrier now form a cycle over time
	const inSnapshot = "[{elsewhere/carrier/g 0 } {elsewhere/carrier/out/carrier/g 1 with}]"
	if got := describeLosses(planOf(x, "in/g")); got != inSnapshot {
		t.Errorf("after a move of the directory, the other paths are %s", got)
	}

	// A directory takes its files into the path, although none of them gets another entry.
	releases := create(root, "releases", namespace.Directory)
	create(create(releases, "v1", namespace.Directory), "f", namespace.Regular)
	snapshot(releases, "nightly")
	move(releases, "v1", create(root, "trash", namespace.Directory), "v1")
	snapshot(root, "shows the path itself")
	for _, path := range []string{"trash", "trash/v1/f"} {
		if got := describeLosses(planOf(x, path)); got != "[{releases/v1/f 1 nightly}]" {
			t.Errorf("after a move into %s, the other paths are %s", path, got)
		}
	}

	// A file that has left the path and come back was never a hard link.
	create(inside, "h", namespace.Regular)
	move(inside, "h", root, "h")
	move(root, "h", inside, "h")
	if got := planOf(x, "in/h").shared(nil, nil); len(got) != 1 || got[0].Relation != mountcall.OtherName {
		t.Errorf("after a move there and back, the other paths are %+v", got)
	}

	// The plan must say that the purge of a deleted sibling would delete the file that has its path now.
	gone := create(root, "inbox", namespace.Directory)
	for _, name := range []string{"pin.bak", ".pin.bak.swp"} {
		create(gone, name, namespace.Regular)
		do(namespace.Unlink{Parent: gone, Name: name})
	}
	create(gone, "pin", namespace.Regular)
	move(gone, "pin", root, "pin")
	do(namespace.Rmdir{Parent: root, Name: "inbox"})
	create(create(root, "inbox", namespace.Directory), "pin.bak", namespace.Regular)
	const reused = "[{inbox/.pin.bak.swp vim swap file false false 0} {inbox/pin.bak backup true false 0}]"
	if got := fmt.Sprint(planOf(x, "pin").siblings("pin")); got != reused {
		t.Errorf("siblings in a directory that was replaced: %s", got)
	}
}

func TestSiblingNames(t *testing.T) {
	for _, c := range []struct {
		original, names string
		deleted, want   bool
	}{
		{"a.txt", ".a.txt.swp .a.txt.swo .a.txt.un~ a.txt~ #a.txt# a.txt.~2~ a.txt.bak a.txt.orig a.txt.save.1 " +
			"a.txt.tmp a.txt.tmp.4711 a.txt.9f3c.tmp .a.txt.Xk2a9B a.txt___jb_old___ a.txt.bak-2026-11-22", false, true},
		{".env", ".env.swp ..env.un~ .env~ .enz~", false, true},
		{"key", "key.Xk2a9B key.2837465 key.new", true, true},
		{"key", "key.Xk2a9B key.sha256 key.new", false, false},
		{"key", "key keys key.pub key.svg key.config key.template key.tmpl monkey~ .keys.swp", true, false},
	} {
		for name := range strings.FieldsSeq(c.names) {
			if kind := (originals{c.original: true}).kindOf(name, c.deleted); (kind != "") != c.want {
				t.Errorf("%s beside %s (deleted: %v) has the kind %q", name, c.original, c.deleted, kind)
			}
		}
	}
}

func planOf(x *index.Index, path string) *plan {
	p := newPlan(x, path)
	p.addTrees(p.followPath())
	p.addLost()
	return p
}

func describeLosses(p *plan) string {
	var paths []string
	for _, s := range p.shared(nil, nil) {
		paths = append(paths, fmt.Sprintf("{%s %d %s}", s.Path, s.Snapshots, s.Snapshot))
	}
	return fmt.Sprint(paths)
}

// PG2: a file has left a path when it did, although thinning has dropped the later versions of that name.
func TestDepartureAfterThinning(t *testing.T) {
	tr := newTree(t)
	a := tr.create(root, "a", namespace.Directory)
	file := tr.create(a, "f", namespace.Regular)
	tr.do(retain.Snapshot{Dir: root, Name: "before"})
	left := tr.move(a, "f", root, "f")
	tr.create(a, "f", namespace.Regular)
	tr.discard(a)
	if got := planOf(tr.x, "a/f").files[file]; got != left {
		t.Errorf("the file has left at %d, want %d", got, left)
	}
}
