package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
)

// diffOf takes steps such as +added, -removed, =modified and >old>new. The name of a directory ends in a slash.
func diffOf(steps string) (diff mountcall.DiffReply) {
	state := func(name string) *mountcall.State {
		if dir, ok := strings.CutSuffix(name, "/"); ok {
			return &mountcall.State{Path: dir, Mode: unix.S_IFDIR}
		}
		return &mountcall.State{Path: name, Mode: unix.S_IFREG}
	}
	for step := range strings.FieldsSeq(steps) {
		from, to, _ := strings.Cut(step[1:], ">")
		var c mountcall.Change
		if step[0] != '+' {
			c.Old = state(from)
		}
		if step[0] != '-' {
			c.New = state(cmp.Or(to, from))
		}
		diff.Changes = append(diff.Changes, c)
	}
	return diff
}

func TestUndoSparesLaterWork(t *testing.T) {
	for _, c := range []struct {
		restored, sinceBefore, sinceAfter string
		want                              string // the subtrees, and the later work
	}{
		{"a d/b", "+a +d/b", "", "[.] []"},
		{"a d/b d/c", "+a +d/b +d/c =log", "=log", "[a d] [log]"},
		{"a", "+a +during", "", "[a] [during]"},
		{"a b", "+b", "-a", "[.] [a]"},
		{"a", "", "-a", "[] [a]"},
		{"d d/a d.x", "+d/ +d/a +d/new +d.x", "+d/new", "[d d.x] [d/new]"},
		{"d/a d/b", ">d/a>d/b +new", "+new", "[d] [new]"},
		{"a b #", ">a>b +# +new", "+new", "[.] [new]"},
		{"a b", ">a/>b/ =a/f>b/f", "=b/f", "[.] [a/f b/f]"},
	} {
		r := Undo{Top: mountcall.Target{Path: "."}, changed: map[string]bool{}}
		for name := range strings.FieldsSeq(c.restored) {
			r.changed[name] = true
		}
		u := r.scopeOf(diffOf(c.sinceBefore), diffOf(c.sinceAfter))
		if got := fmt.Sprint(u.subtrees, slices.Sorted(maps.Keys(u.later))); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

// After other work in a restored path, the undo must ask about every change.
func TestUndoOfOverlappedRestore(t *testing.T) {
	done := Restored{RestoreReply: mountcall.RestoreReply{Top: "d", Before: 10, After: 30, Overlap: "d/a"}}
	if u := newUndo(t.Context(), mountcall.Mount{Dir: t.TempDir()}, done, false); u.After != 0 {
		t.Errorf("the undo takes all changes up to %d for those of the restore", u.After)
	}
}

// The span has an end only if a diff has ruled out other work, even for a new tree. Here the diff fails.
func TestUndoOfNewTreeIsChecked(t *testing.T) {
	done := Restored{RestoreReply: mountcall.RestoreReply{Top: "d", New: true, Before: 10, After: 30}}
	command := newUndo(t.Context(), mountcall.Mount{Dir: t.TempDir()}, done, false).Command()
	if !strings.Contains(command, ".. ") {
		t.Errorf("the command is %s", command)
	}
}

func TestSeparableWork(t *testing.T) {
	u := Undo{Top: mountcall.Target{Path: "."}, changed: map[string]bool{".": false, "d/a": true, "d/b": true}}
	for sinceBefore, want := range map[string]string{
		">d/a/>d/b/ =d/ =d/edited >d/x>d/y =outside":     "[d/edited d/x d/y]",
		">d/a/>d/b/ +d/b/below >d/moved>d/b/moved":       "[]",
		">d/a/>d/b/ +d/x >d/x>d/b/x +d/y":                "[d/y]",
		"+d/new/g +d/new/ >d/a>d/new/b +d/dir/ +d/dir/f": "[d/dir d/dir/f]",
	} {
		s := u.scopeOf(diffOf(sinceBefore), diffOf(""))
		if got := fmt.Sprint(s.spareIn("d")); got != want || !slices.Equal(s.subtrees, []string{"d"}) {
			t.Errorf("%s: the subtrees are %v, and the spared paths %s", sinceBefore, s.subtrees, got)
		}
	}
}
