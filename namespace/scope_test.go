package namespace

import (
	"fmt"
	"strings"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/internal/table"
	"dfs/namespace/retain"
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
	h.must(retain.Snapshot{Dir: dir, Name: "s"})
	wantKind(t, h, Rmdir{ids.RootIno, "d"}, errs.NotEmpty)
	wantKind(t, h, Rename{OldParent: ids.RootIno, OldName: "e", NewParent: ids.RootIno, NewName: "d"}, errs.NotEmpty)
	wantKind(t, h, retain.RemoveSnapshot{Name: "s"}, errs.NotFound)
	wantKind(t, h, retain.RemoveSnapshot{Dir: dir}, errs.NotFound)
	h.check()
	h.must(retain.RemoveSnapshot{Dir: dir, Name: "s"})
	h.must(Rmdir{ids.RootIno, "d"})
	wantKind(t, h, retain.Snapshot{Dir: dir, Name: "s"}, errs.NotFound)
	if key, _, ok := h.r().Last(table.Range(table.Snapshot)); ok {
		t.Errorf("record %q is left", key)
	}
	if holds := retain.Holds(h.r()); len(holds) > 0 {
		t.Errorf("holds without a scope are left: %v", holds)
	}
}

func TestSnapshotLimits(t *testing.T) {
	h := newWithRoot(t)
	a, b := h.subdir(ids.RootIno, "a"), h.subdir(ids.RootIno, "b")
	by := func(uid uint32) retain.SnapshotAttr { return retain.SnapshotAttr{Mode: Directory.Mode(), UID: uid} }
	for i := range retain.MaxUserSnapshots {
		h.must(retain.Snapshot{Dir: a, Name: fmt.Sprint("n", i), Attr: by(1)})
	}
	wantKind(t, h, retain.Snapshot{Dir: b, Name: "s", Attr: by(1)}, errs.TooManyLinks)
	wantKind(t, h, retain.Snapshot{Dir: b, Name: "s", Attr: by(2)}, errs.OK)
	deep := ids.RootIno
	for range retain.MaxSnapshotPath / (1 + MaxName) {
		deep = h.subdir(deep, strings.Repeat("n", MaxName))
	}
	wantKind(t, h, retain.Snapshot{Dir: deep, Name: "s", Attr: by(2)}, errs.OK)
	wantKind(t, h, retain.Snapshot{Dir: h.subdir(deep, "n"), Name: "s", Attr: by(2)}, errs.NameTooLong)
	h.must(retain.Refuse{Refused: true})
	wantKind(t, h, retain.Snapshot{Dir: b, Name: "t", Attr: by(2)}, errs.OverQuota)
	wantKind(t, h, retain.Snapshot{Name: "t"}, errs.OK)
}

// A scope takes effect only when it is complete, and lasts until nobody reads at its timestamp.
func TestScopeLifetime(t *testing.T) {
	h := newWithRoot(t)
	dir, other := h.subdir(ids.RootIno, "d"), h.subdir(ids.RootIno, "e")
	h.must(retain.Snapshot{Dir: dir, Name: "s"})
	at := h.now
	h.must(retain.SetPolicy{Policy: retention.Policy{All: 1}})
	h.must(retain.Thin{Now: hlc.Latest})
	const invisible = retain.Path - 1
	want := func(ino ids.Ino, most retain.Need) {
		t.Helper()
		for _, need := range []retain.Need{retain.Path, retain.Metadata} {
			if got := retain.RulesOf(h.r()).WithPinsOf(1).Readable(ino, at, need); got != (need <= most) {
				t.Errorf("inode %d is readable with need %d: %t", ino, need, got)
			}
		}
	}
	ops, err := PlanScope(h.at(at), retain.Hold{At: at, Dir: dir}, t.Context().Err)
	if err != nil {
		t.Fatal(err)
	}
	wantKind(t, h, retain.SetScope{At: at, Blocks: ops[0].Blocks, Total: ops[0].Total}, errs.Stale)
	h.must(retain.SetScope{At: at, Path: ops[0].Path})
	want(other, retain.Metadata)
	h.must(ops[0]) // a new leader starts again
	want(dir, retain.Metadata)
	want(ids.RootIno, retain.Path)
	want(other, invisible)
	wantKind(t, h, retain.DropScope{At: at}, errs.NotFound)

	h.must(retain.SetPins{Node: 1, Pins: retention.Pins{{At: at, All: true}}})
	if pins := retain.ExpiredPins(h.r()); len(pins) > 0 {
		t.Errorf("a reader of the snapshot holds more than its tree: %v", pins)
	}
	h.must(retain.RemoveSnapshot{Dir: dir, Name: "s"})
	wantKind(t, h, retain.DropScope{At: at}, errs.Busy)
	want(dir, retain.Metadata)
	want(ids.RootIno, retain.Path)
	want(other, invisible)
	h.must(retain.SetPins{Node: 1, Only: true})
	h.must(retain.DropScope{At: at})
	wantKind(t, h, ops[0], errs.NotFound)
	if _, _, ok := h.r().Last(table.Range(table.Scope)); ok || len(retain.Holds(h.r())) > 0 {
		t.Error("the scope or its hold is left")
	}
}
