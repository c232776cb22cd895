package namespace

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
)

func (h *harness) subdir(parent ids.Ino, name string) ids.Ino {
	return h.create(Create{Parent: parent, Name: name, Mode: Directory.Mode()})
}

func wantKind(t *testing.T, h *harness, op Op, want errs.Kind) {
	t.Helper()
	if kind, _ := h.do(op); kind != want {
		t.Errorf("%T%+v: %v, want %v", op, op, kind, want)
	}
}

// T9: a snapshot cannot lose its directory, and leaves no record behind.
func TestSnapshotKeepsItsDirectory(t *testing.T) {
	h := newWithRoot(t)
	dir := h.subdir(ids.RootIno, "d")
	h.subdir(ids.RootIno, "e")
	h.must(Snapshot{Dir: dir, Name: "s"})
	wantKind(t, h, Rmdir{ids.RootIno, "d"}, errs.NotEmpty)
	wantKind(t, h, Rename{OldParent: ids.RootIno, OldName: "e", NewParent: ids.RootIno, NewName: "d"}, errs.NotEmpty)
	wantKind(t, h, RemoveSnapshot{Name: "s"}, errs.NotFound)
	wantKind(t, h, RemoveSnapshot{Dir: dir}, errs.NotFound)
	h.check()
	h.must(RemoveSnapshot{Dir: dir, Name: "s"})
	h.must(Rmdir{ids.RootIno, "d"})
	wantKind(t, h, Snapshot{Dir: dir, Name: "s"}, errs.NotFound)
	if key, _, ok := h.r().Last(tableRange(tableSnapshot)); ok {
		t.Errorf("record %q is left", key)
	}
	if holds := Holds(h.r()); len(holds) > 0 {
		t.Errorf("holds without a scope are left: %v", holds)
	}
}

func TestSnapshotLimits(t *testing.T) {
	h := newWithRoot(t)
	a, b := h.subdir(ids.RootIno, "a"), h.subdir(ids.RootIno, "b")
	by := func(uid uint32) SnapshotAttr { return SnapshotAttr{Mode: Directory.Mode(), UID: uid} }
	for i := range MaxUserSnapshots {
		h.must(Snapshot{a, fmt.Sprint("n", i), by(1)})
	}
	wantKind(t, h, Snapshot{b, "s", by(1)}, errs.TooManyLinks)
	wantKind(t, h, Snapshot{b, "s", by(2)}, errs.OK)
	deep := ids.RootIno
	for range MaxSnapshotPath / (1 + MaxName) {
		deep = h.subdir(deep, strings.Repeat("n", MaxName))
	}
	wantKind(t, h, Snapshot{deep, "s", by(2)}, errs.OK)
	wantKind(t, h, Snapshot{h.subdir(deep, "n"), "s", by(2)}, errs.NameTooLong)
	h.must(Refuse{Refused: true})
	wantKind(t, h, Snapshot{b, "t", by(2)}, errs.OverQuota)
	wantKind(t, h, Snapshot{Name: "t"}, errs.OK)
}

// A scope takes effect only when it is complete, and lasts until nobody reads at its timestamp.
func TestScopeLifetime(t *testing.T) {
	h := newWithRoot(t)
	dir, other := h.subdir(ids.RootIno, "d"), h.subdir(ids.RootIno, "e")
	h.must(Snapshot{Dir: dir, Name: "s"})
	at := h.now
	h.must(SetPolicy{retention.Policy{All: 1}})
	h.must(Thin{hlc.Latest})
	want := func(ino ids.Ino, want Visibility) {
		t.Helper()
		if got := VisibilityAt(h.r(), ino, at); got != want {
			t.Errorf("inode %d has visibility %d, want %d", ino, got, want)
		}
	}
	ops, err := PlanScope(h.at(at), Hold{At: at, Dir: dir}, t.Context().Err)
	if err != nil {
		t.Fatal(err)
	}
	wantKind(t, h, SetScope{At: at, Blocks: ops[0].Blocks, Total: ops[0].Total}, errs.Stale)
	h.must(SetScope{At: at, Path: ops[0].Path})
	want(other, Intact)
	h.must(ops[0]) // a new leader starts again
	want(dir, Intact)
	want(ids.RootIno, Traversable)
	want(other, Invisible)
	wantKind(t, h, DropScope{at}, errs.NotFound)

	h.must(SetPins{Node: 1, Pins: retention.Pins{{At: at, All: true}}})
	if pins := ExpiredPins(h.r()); len(pins) > 0 {
		t.Errorf("a reader of the snapshot holds more than its tree: %v", pins)
	}
	h.must(RemoveSnapshot{Dir: dir, Name: "s"})
	wantKind(t, h, DropScope{at}, errs.Busy)
	want(dir, Intact)
	want(ids.RootIno, Traversable)
	want(other, Invisible)
	h.must(SetPins{Node: 1, Only: true})
	h.must(DropScope{at})
	wantKind(t, h, ops[0], errs.NotFound)
	if _, _, ok := h.r().Last(tableRange(tableScope)); ok || len(Holds(h.r())) > 0 {
		t.Error("the scope or its hold is left")
	}
}

// Both encodings of a block have exactly the inodes that were added.
func TestScopeBlocks(t *testing.T) {
	for _, count := range []int{1, bitmapBytes/2 - 1, bitmapBytes / 2, blockInodes} {
		const first = 7 * blockInodes
		set, order := inodeSet{}, rand.New(rand.NewPCG(1, 1)).Perm(blockInodes)
		for _, n := range order[:count] {
			set.add(ids.Ino(first + n))
		}
		block := set.blocks()[0]
		for i, n := range order {
			if isMember(block.Members, ids.Ino(first+n)) != (i < count) || block.Number != 7 {
				t.Fatalf("block %d of %d inodes is wrong about %d", block.Number, count, n)
			}
		}
	}
}
