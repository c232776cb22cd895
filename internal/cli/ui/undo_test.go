package ui

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"dfs/internal/api/mountcall"
)

// diffOf takes the steps of a program.
func diffOf(steps string) (diff mountcall.DiffReply) {
	for step := range strings.FieldsSeq(steps) {
		e := eventOf(step, 1, mountcall.Author{})
		diff.Changes = append(diff.Changes, mountcall.Change{Action: e.Action, Old: e.Old, New: e.New})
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
		r := reversal{top: mountcall.Target{Path: "."}, restored: map[string]bool{}}
		for name := range strings.FieldsSeq(c.restored) {
			r.restored[name] = true
		}
		u := r.apply(diffOf(c.sinceBefore), diffOf(c.sinceAfter))
		if got := fmt.Sprint(u.subtrees, slices.Sorted(maps.Keys(u.later))); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestUndoNoticesWriteDuringRestore(t *testing.T) {
	r := reversal{top: mountcall.Target{Path: "."}, after: 30, restored: map[string]bool{"a": true, "b": true}}
	r.options.At = 10
	diff := diffOf("=a =b")
	diff.Changes[0].New.Mtime, diff.Changes[1].New.Mtime = 5, 20
	if later := r.apply(diff, diffOf("")).later; later["a"] || !later["b"] {
		t.Errorf("later work: %v, want only b", later)
	}
}

func TestPageHint(t *testing.T) {
	const command = "undo that: dfs restore --at 5 --touch /mnt/--to"
	if got := pageHint("give --to a new name, or " + command); got != "give “Restore as” a new name, or "+command {
		t.Error(got)
	}
}
