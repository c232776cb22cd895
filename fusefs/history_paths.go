package fusefs

import (
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// historicalDir returns the counterpart, in the historical state r, of the live directory at the
// end of path: the same inode if it existed, otherwise the directory that had its name (U22).
func historicalDir(r index.Reader, path []namespace.PathStep) (ids.Ino, error) {
	last := path[len(path)-1]
	if _, err := namespace.Stat(r, last.Ino); err == nil || len(path) == 1 {
		return last.Ino, err
	}
	if last.Born <= index.TimestampOf(r) {
		return 0, errs.New(errs.Stale, "its history was thinned: see dfs retention")
	}
	parent, err := historicalDir(r, path[:len(path)-1])
	if err != nil {
		return 0, err
	}
	if ino, t, err := namespace.Lookup(r, parent, last.Name); err == nil && t == namespace.Directory {
		return ino, nil
	}
	return 0, errs.NotFound
}

// lineage is historicalDir for all retained timestamps. It returns disjoint intervals, newest
// first.
func (h *history) lineage(retained retention.Retained, path []namespace.PathStep) []nameBinding {
	last := path[len(path)-1]
	all := []nameBinding{{ino: last.Ino, typ: namespace.Directory, since: last.Born, until: hlc.Latest}}
	if len(path) == 1 {
		return all
	}
	for _, t := range h.bindingsIn(retained, h.lineage(retained, path[:len(path)-1]), last.Name) {
		if t, ok := t.within(retained, 0, last.Born); ok && t.typ == namespace.Directory {
			all = append(all, t)
		}
	}
	return all
}

// bindingsIn returns the bindings of a name in the directories of a lineage, newest first.
func (h *history) bindingsIn(retained retention.Retained, dirs []nameBinding, name string) []nameBinding {
	var all []nameBinding
	for _, dir := range dirs {
		for _, t := range h.bindings(retained, dir.ino, name) {
			if t, ok := t.within(retained, dir.since, dir.until); ok {
				all = append(all, t)
			}
		}
	}
	return all
}

// within clips t to [since, until) and reports whether a retained timestamp is left.
func (t nameBinding) within(retained retention.Retained, since, until hlc.Timestamp) (nameBinding, bool) {
	last, ok := retained.Resolve(min(t.until, until) - 1)
	t.since, t.until = max(t.since, since), last+1
	return t, ok && t.since < t.until
}
