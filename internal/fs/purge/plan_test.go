package purge

import (
	"fmt"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// PG1, PG2: a plan follows directories into their past, and stops where they left the path.
func TestPlan(t *testing.T) {
	x, now := index.New(index.NewMem(), index.Config{}), hlc.Timestamp(0)
	do := func(op namespace.Op) {
		now++
		tx := x.Begin()
		kind, _ := namespace.Apply(tx.Writer(ids.Namespace, now), now, op.Encode())
		if kind != errs.OK || tx.Commit() != nil {
			t.Fatalf("%+v: %v", op, kind)
		}
	}
	create := func(dir ids.Ino, name string, typ namespace.Type) ids.Ino {
		do(namespace.Create{Parent: dir, Name: name, Mode: typ.Mode()})
		ino, _, _ := namespace.Lookup(x.At(ids.Namespace, now), dir, name)
		return ino
	}
	move := func(from ids.Ino, old string, to ids.Ino, name string) hlc.Timestamp {
		do(namespace.Rename{OldParent: from, OldName: old, NewParent: to, NewName: name})
		return now
	}
	const root = ids.RootIno
	do(namespace.Init{})
	first := create(root, "draft", namespace.Directory)
	deleted := create(first, "key", namespace.Regular)
	do(namespace.Unlink{Parent: first, Name: "key"})
	deletedAt := now
	move(root, "draft", root, "dir")
	carried := create(first, "key", namespace.Regular)
	carriedAt := move(root, "dir", root, "backup")
	create(first, "later", namespace.Regular)
	second := create(root, "dir", namespace.Directory)
	current := create(second, "tmp", namespace.Regular)
	move(second, "tmp", second, "key")
	do(namespace.Link{Ino: current, Parent: root, Name: "link"})
	copied := create(second, "keys", namespace.Regular)

	want := []namespace.PurgedFile{
		{Ino: deleted, Before: deletedAt}, {Ino: carried, Before: carriedAt}, {Ino: current, Before: hlc.Latest},
	}
	p := newPlan(x, "dir/key")
	if fmt.Sprint(p.purged()) != fmt.Sprint(want) || p.current() != 1 {
		t.Errorf("the plan has %v and %d names, want %v", p.purged(), p.current(), want)
	}
	const shared = "[{backup/key rename true true} {dir/keys copy true true} {link hard link true true} " +
		"{dir/tmp rename false false}]"
	if got := fmt.Sprint(p.shared(map[ids.Ino]bool{copied: true})); got != shared {
		t.Errorf("shared paths: %s", got)
	}
	if tree, all := newPlan(x, "dir"), newPlan(x, "."); len(tree.files) != 4 || len(all.files) != 5 {
		t.Errorf("the tree has %d files, and the root %d", len(tree.files), len(all.files))
	}
}
