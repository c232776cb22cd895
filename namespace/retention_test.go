package namespace

import (
	"fmt"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
)

func snapshots(h *harness) map[string]hlc.Timestamp {
	all := map[string]hlc.Timestamp{}
	for _, s := range retain.Snapshots(h.r(), ids.RootIno) {
		all[s.Name] = s.At
	}
	return all
}

// T9: a snapshot is retained regardless of the policy, and expires once it is removed.
func TestSnapshotOutlivesPolicy(t *testing.T) {
	h := newWithRoot(t)
	h.must(retain.SetPolicy{Policy: retention.Policy{All: 50}})
	h.must(retain.Snapshot{Name: "before"})
	at := h.now
	for range 10 {
		h.must(retain.Thin{Now: hlc.Latest})
		h.check()
	}
	if _, retained := retain.Retained(h.r()); !retained.Has(at) || retained.Has(at+10) || retained.From != h.now-50 {
		t.Fatalf("T9: want snapshot %d and the last 50 ns retained, got %+v", at, retained)
	}
	if found, err := retain.FindSnapshot(h.r(), ids.RootIno, "before"); found.At != at || err != nil {
		t.Errorf("FindSnapshot = %+v, %v", found, err)
	}
	h.must(retain.RemoveSnapshot{Name: "before"})
	h.must(retain.Thin{Now: hlc.Latest})
	if _, retained := retain.Retained(h.r()); retained.Has(at) || len(retained.Points) > 0 {
		t.Errorf("removed snapshot is still retained: %+v", retained)
	}
	if _, err := retain.FindSnapshot(h.r(), ids.RootIno, "before"); errs.KindOf(err) != errs.NotFound {
		t.Errorf("FindSnapshot after removal: got %v, want NotFound", err)
	}
}

// No retention point precedes the creation of the root.
func TestRetentionStartsAtRootCreation(t *testing.T) {
	h := newHarness(t)
	h.now = 990
	h.must(Init{})
	h.must(retain.SetPolicy{Policy: retention.Policy{All: 5, Thin: []retention.Tier{{Every: 10, For: 5000}}}})
	h.must(retain.Thin{Now: hlc.Latest})
	if _, retained := retain.Retained(h.r()); len(retained.Points) != 2 || retained.Points[0] != 1000 {
		t.Errorf("retained %+v, want two points starting at 1000", retained)
	}
}

func TestSnapshotNames(t *testing.T) {
	h := newWithRoot(t)
	h.must(retain.Snapshot{Name: "a"})
	for name, want := range map[string]errs.Kind{
		"a": errs.Exists, "": errs.Invalid, "..": errs.Invalid, "a/b": errs.Invalid, "a@t=b": errs.Invalid,
		string(make([]byte, 300)): errs.Invalid, fmt.Sprintf("%300d", 1): errs.NameTooLong,
	} {
		if kind, _ := h.do(retain.Snapshot{Name: name}); kind != want {
			t.Errorf("%.20q: %v, want %v", name, kind, want)
		}
	}
	if kind, _ := h.do(retain.RemoveSnapshot{Name: "b"}); kind != errs.NotFound {
		t.Errorf("removing a missing snapshot: got %v, want NotFound", kind)
	}
	for i := 1; i < retain.MaxSnapshots; i++ {
		h.must(retain.Snapshot{Name: fmt.Sprint("n", i)})
	}
	if kind, _ := h.do(retain.Snapshot{Name: "one too many"}); kind != errs.TooManyLinks {
		t.Errorf("exceeding MaxSnapshots: got %v, want TooManyLinks", kind)
	}
	if n := len(snapshots(h)); n != retain.MaxSnapshots {
		t.Errorf("%d snapshots", n)
	}
}

func TestRecoverySkipsInodesOnce(t *testing.T) {
	h := newWithRoot(t)
	report, last := retain.Missed{Since: h.now, Until: hlc.Latest}, LastInode(h.r())
	for range 2 {
		h.now += 100
		if h.must(report); LastInode(h.r()) != last+minForgottenInodes {
			t.Errorf("the last inode is %d, and was %d", LastInode(h.r()), last)
		}
	}
}

// A gap excludes its bounds, and swallows the earlier ones that it overlaps.
func TestGaps(t *testing.T) {
	h := newWithRoot(t)
	miss := func(since hlc.Timestamp) hlc.Gap {
		h.now += 100
		h.must(retain.Missed{Since: since})
		return hlc.Gap{After: since, Before: h.now}
	}
	first := miss(h.now)
	second := miss(first.Before)
	third := miss(second.Before + 5)
	merged := hlc.Gap{After: second.After, Before: miss(second.Before - 5).Before}
	h.now += 100
	h.must(retain.Missed{Since: first.After, Until: first.Before}) // a survivor that reports late hides nothing more
	h.must(retain.Missed{Since: h.now - 10, Until: h.now - 20})
	early := hlc.Gap{After: first.After - 9, Before: first.After - 5}
	h.must(retain.Missed{Since: early.After, Until: early.Before})
	for at, want := range map[hlc.Timestamp]hlc.Gap{
		early.After + 1: early, h.now - 15: {},
		first.After: {}, first.After + 1: first, first.Before - 1: first, first.Before: {},
		second.After + 1: merged, third.After: merged, merged.Before - 1: merged, merged.Before: {},
	} {
		if got, ok := retain.RulesOf(h.r()).GapAt(at); got != want || ok != (want != hlc.Gap{}) {
			t.Errorf("at %d: %v, want %v", at, got, want)
		}
	}
}
