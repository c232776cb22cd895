package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// moments returns a few steps that are spread over the scenario, with the first and the last.
func (s *scenario) moments() []int {
	last := len(s.steps) - 1
	return []int{0, 1 + s.rng.IntN(last/3), last/3 + 1 + s.rng.IntN(last/3), last - 1 - s.rng.IntN(last/4), last}
}

func describeChange(c mountcall.Change) string {
	return fmt.Sprintf("%s %s from %+v to %+v", c.Action, c.Fields, c.Old, c.New)
}

// has reports whether a tree has the file that a command describes.
func (t tree) has(state *mountcall.State) bool {
	f := t[state.Path]
	return f.ino == uint64(state.Ino) && f.mode == state.Mode && f.uid == state.UID &&
		(f.isDir() || f.mtime == state.Mtime && int64(len(f.data)) == state.Size)
}

// differences returns the mountcall.Change.Fields in which two files differ, except for "links".
func differences(a, b file) (fields []string) {
	if a.kind() != b.kind() {
		return []string{"type"}
	}
	differs := []bool{a.data != b.data, a.mode != b.mode, a.uid != b.uid, a.mtime != b.mtime && !a.isDir(), a.xattr != b.xattr}
	for i, field := range []string{"contents", "mode", "owner", "mtime", "xattrs"} {
		if differs[i] {
			fields = append(fields, field)
		}
	}
	return fields
}

// checkDiff checks the diff of a path for each pair of moments, in both directions.
func (s *scenario) checkDiff(name string) {
	moments := s.moments()
	for _, i := range moments {
		for _, j := range moments {
			a, b, mount := s.steps[i], s.steps[j], s.anyMount()
			what := fmt.Sprintf("diff of %s on mount %d, from step %d to %d", name, mount, i, j)
			from, to := a.tree.resolve(s.tree(), name), b.tree.resolve(s.tree(), name)
			diff, err := history.Diff(s.t.Context(), s.target(mount, name), a.at, b.at)
			if from == "" && to == "" && errors.Is(err, errs.NotFound) {
				continue
			}
			if err != nil || diff.FromPath != from || diff.ToPath != to || len(diff.Skipped)+len(diff.Expired) > 0 {
				s.t.Fatalf("%s: %v, %+v; want the paths %q and %q", what, err, diff, from, to)
			}
			s.checkChanges(what, a.tree.below(from), b.tree.below(to), diff)
		}
	}
}

// checkChanges checks that each change of a diff is true, and that together they turn one tree into the other.
func (s *scenario) checkChanges(what string, before, after tree, diff mountcall.DiffReply) {
	got, byOld := tree{}, map[string]mountcall.Change{}
	put := func(name string, f file) {
		if got[name].exists() {
			s.t.Fatalf("%s: two files end up at %s", what, name)
		}
		got[name] = f
	}
	for _, c := range diff.Changes {
		if !isTrue(c, before, after) {
			s.t.Fatalf("%s: the model does not have %s", what, describeChange(c))
		}
		if c.Old != nil {
			byOld[c.Old.Path] = c
		}
		if c.New != nil {
			put(c.New.Path, after[c.New.Path])
		}
	}
	moved := map[string]string{diff.FromPath: diff.ToPath} // what is not listed moves with its directory
	for _, old := range before.paths() {
		name := cmp.Or(moved[old], moved[path.Dir(old)]+"/"+path.Base(old))
		switch c, listed := byOld[old]; {
		case !listed:
			moved[old] = name
			put(name, before[old])
		case c.New == nil:
			delete(moved, old)
		case c.Action != mountcall.Renamed && c.New.Path != name:
			s.t.Fatalf("%s: %s leads away from %s", what, describeChange(c), name)
		default:
			moved[old] = c.New.Path
		}
	}
	s.expect(what+", applied to the first tree", got, after, func(f file) file { return f.significant().anonymous() })
}

// isTrue reports whether a change is a difference between two trees.
func isTrue(c mountcall.Change, before, after tree) bool {
	switch {
	case c.Old != nil && !before.has(c.Old), c.New != nil && !after.has(c.New):
		return false
	case c.Old == nil:
		return c.Action == mountcall.Added
	case c.New == nil:
		return c.Action == mountcall.Removed
	}
	a, b := before[c.Old.Path], after[c.New.Path]
	fields := differences(a, b)
	if slices.Contains(c.Fields, "links") && len(before.names(a.ino)) != len(after.names(b.ino)) {
		fields = append(fields, "links")
	}
	rewritten := a.kind() != b.kind() || a.data != b.data
	return slices.Equal(c.Fields, fields) && map[mountcall.Action]bool{
		mountcall.Renamed: a.ino == b.ino, mountcall.Modified: rewritten, mountcall.Changed: !rewritten && len(fields) > 0,
	}[c.Action]
}

// stepAt returns the step in which a change at some timestamp was made.
func (s *scenario) stepAt(at hlc.Timestamp) int {
	i, _ := slices.BinarySearchFunc(s.steps, at, func(s step, at hlc.Timestamp) int { return cmp.Compare(s.at, at) })
	return min(i, len(s.steps)-1)
}

// trace returns the path that a file had after each step, or "". It follows the file back through a rename, unless
// that replaced another file. It finds nothing for a path that was last a directory.
func (s *scenario) trace(name string) []string {
	paths, later, isFile := make([]string, len(s.steps)), s.tree(), false
	for i, seen := len(s.steps)-1, false; i >= 0; i-- {
		t := s.steps[i].tree
		paths[i] = t.follow(later, name)
		f := t[paths[i]]
		if !seen && f.exists() {
			seen, isFile = true, !f.isDir()
		}
		if !isFile || !f.exists() || f.isDir() {
			paths[i] = ""
			continue
		}
		later, name = t, paths[i]
		before := s.steps[i-1].tree
		if replaced := before[before.follow(t, name)]; replaced.exists() && !replaced.isDir() {
			continue
		}
		for _, old := range before.names(f.ino) {
			if t[t.follow(before, old)].ino != f.ino {
				later, name = before, old
			}
		}
	}
	return paths
}

// checkLog checks the log of a path for each pair of moments: every event happened, and every change has an event.
func (s *scenario) checkLog(name string) {
	moments, traces := s.moments(), [][]string{s.trace(name)}
	for dir := name; dir != "."; dir = path.Dir(dir) { // the rest of the path, from each live directory on it
		if s.tree()[dir].isDir() {
			var paths []string
			for _, step := range s.steps {
				paths = append(paths, step.tree.follow(s.tree(), dir)+name[len(dir):])
			}
			traces = append(traces, paths)
		}
	}
	for n, i := range moments {
		for _, j := range moments[n+1:] {
			mount := s.anyMount()
			what := fmt.Sprintf("log of %s on mount %d, after step %d up to %d", name, mount, i, j)
			interval := history.LogOptions{Since: s.steps[i].at + 1, Until: s.steps[j].at}
			log, err := history.Log(s.t.Context(), s.target(mount, name), interval)
			if err != nil && !errors.Is(err, errs.NotFound) {
				s.t.Fatalf("%s: %v", what, err)
			}
			newer := interval.Until
			for _, e := range log.Events {
				if e.Time < interval.Since || e.Time > newer || !s.happened(e) || !s.concerns(e, traces) {
					s.t.Fatalf("%s: %s is wrong: from %+v to %+v by %+v", what, s.describe(e), e.Old, e.New, e.Author)
				}
				newer = e.Time
			}
			for k := i + 1; k <= j; k++ {
				for _, paths := range traces {
					if missing := s.unreported(k, paths, log.Events); missing != "" {
						s.t.Fatalf("%s: step %d changed %s from %+v to %+v, but the events are %s", what, k, missing,
							s.steps[k-1].tree[missing], s.steps[k].tree[missing], s.describe(log.Events...))
					}
				}
			}
		}
	}
}

func (s *scenario) describe(events ...mountcall.Event) (text string) {
	for _, e := range events {
		text += fmt.Sprintf("[step %d: %s %s %s]", s.stepAt(e.Time), e.Action, cmp.Or(e.Old, e.New).Path, cmp.Or(e.New, e.Old).Path)
	}
	return text
}

// concerns reports whether an event belongs in the log of a path. If that has ever been a file, it may have
// come from anywhere.
func (s *scenario) concerns(e mountcall.Event, traces [][]string) bool {
	k := s.stepAt(e.Time)
	for _, paths := range traces {
		if e.Old != nil && within(e.Old.Path, paths[max(k-1, 0)]) || e.New != nil && within(e.New.Path, paths[k]) {
			return true
		}
		for i := k; i < len(paths) && !(file{mode: cmp.Or(e.New, e.Old).Mode}).isDir(); i++ {
			if f := s.steps[i].tree[paths[i]]; f.exists() && !f.isDir() {
				return true
			}
		}
	}
	return false
}

// happened reports whether the model has an event.
func (s *scenario) happened(e mountcall.Event) bool {
	k := s.stepAt(e.Time)
	step, first := s.steps[k], k
	if e.Old != nil {
		first = s.stepAt(e.Old.At + 1) // a version may take several steps
	}
	if step.compound || s.steps[first].compound {
		return true
	}
	s.authors[step.mount] = cmp.Or(s.authors[step.mount], e.Author.Node)
	if e.Author.Node == 0 ||
		slices.Index(s.authors, e.Author.Node) != step.mount {
		return false
	}
	before := s.steps[first-1].tree
	switch {
	case e.Old != nil && !before.has(e.Old), e.New != nil && !step.tree.has(e.New):
		return false
	case e.Old == nil:
		return e.Action == mountcall.Added
	case e.New == nil:
		return e.Action == mountcall.Removed && step.tree[e.Old.Path].ino != before[e.Old.Path].ino
	}
	a, b := before[e.Old.Path], step.tree[e.New.Path]
	return map[mountcall.Action]bool{
		mountcall.Renamed:  a.ino == b.ino && e.Old.Path != e.New.Path,
		mountcall.Modified: a.ino != b.ino || a.data != b.data || a.mtime != b.mtime,
		mountcall.Changed:  a.ino == b.ino && a.data == b.data && a != b,
	}[e.Action]
}

// unreported returns a path that step k changed at or below the traced one, and that no event accounts for.
func (s *scenario) unreported(k int, paths []string, events []mountcall.Event) string {
	before, after := s.steps[k-1].tree, s.steps[k].tree
	changed := before.below(paths[k-1])
	maps.Copy(changed, after.below(paths[k]))
	maps.DeleteFunc(changed, func(name string, _ file) bool { return before[name].significant() == after[name].significant() })
	for _, e := range events {
		last := s.stepAt(e.Time)
		if last < k || e.Old != nil && s.stepAt(e.Old.At+1) > k {
			continue
		}
		for _, state := range []*mountcall.State{e.Old, e.New} {
			if state == nil {
				continue
			}
			maps.DeleteFunc(changed, func(name string, f file) bool {
				if last > k { // a version that was still being written, or a save in two steps
					return f.ino == uint64(state.Ino) && !f.isDir()
				}
				return name == state.Path || e.Action != mountcall.Changed && within(name, state.Path)
			})
		}
	}
	return cmp.Or(changed.paths()...)
}
