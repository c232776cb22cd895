package fusefs

import (
	"slices"
	"sync"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// dirNames finds the names of directories. An inode records its parent but not its name, so the
// name takes a scan of the parent, whose results are cached as hints.
type dirNames struct {
	root ids.Ino // Config.Root

	mu    sync.Mutex
	hints map[ids.Ino]string
}

const maxNameHints = 1 << 16

// find returns the name of dir in parent, or "" if it has none there.
func (d *dirNames) find(r index.Reader, parent, dir ids.Ino) string {
	d.mu.Lock()
	hint := d.hints[dir]
	d.mu.Unlock()
	if ino, _, _ := namespace.Lookup(r, parent, hint); ino == dir {
		return hint
	}
	found := map[ids.Ino]string{}
	namespace.List(r, parent, "", func(name string, ino ids.Ino, t namespace.Type) bool {
		if t == namespace.Directory {
			found[ino] = name
		}
		return true
	})
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hints == nil || len(d.hints) > maxNameHints {
		d.hints = map[ids.Ino]string{}
	}
	for ino, name := range found {
		d.hints[ino] = name
	}
	if ino, _, _ := namespace.Lookup(r, parent, found[dir]); ino != dir {
		return "" // the listing of a thinned directory is not reliable
	}
	return found[dir]
}

var errOutsideRoot = errs.New(errs.AccessDenied, "the directory is outside the root of the mount")

// pathStep is one directory of a path.
type pathStep struct {
	ino  ids.Ino
	name string // "" for the root and for a removed directory
	born hlc.Timestamp
}

// path returns the directories from the mount's root to dir. It fails with errs.AccessDenied if
// dir is not below the root (U29).
func (d *dirNames) path(r index.Reader, dir ids.Ino) ([]pathStep, error) {
	var path []pathStep
	for seen := map[ids.Ino]bool{}; dir != d.root; {
		if dir == ids.RootIno {
			return nil, errOutsideRoot
		}
		inode, err := namespace.Stat(r, dir)
		if err != nil {
			return nil, err
		}
		if seen[dir] { // rows of an expired timestamp need not form a tree
			return nil, errs.Stale
		}
		seen[dir] = true
		path = append(path, pathStep{dir, d.find(r, inode.Parent, dir), hlc.Timestamp(inode.Btime)})
		dir = inode.Parent
	}
	path = append(path, pathStep{ino: d.root})
	slices.Reverse(path)
	return path, nil
}

// historicalDir returns the counterpart, in the historical state r, of the live directory at the
// end of path: the same inode if it existed, otherwise the directory that had its name (U22).
func historicalDir(r index.Reader, path []pathStep) (ids.Ino, error) {
	last := path[len(path)-1]
	if _, err := namespace.Stat(r, last.ino); err == nil || len(path) == 1 {
		return last.ino, err
	}
	if last.born <= index.TimestampOf(r) {
		return 0, errs.New(errs.Stale, "its history was thinned: see dfs retention")
	}
	parent, err := historicalDir(r, path[:len(path)-1])
	if err != nil {
		return 0, err
	}
	if ino, t, err := namespace.Lookup(r, parent, last.name); err == nil && t == namespace.Directory {
		return ino, nil
	}
	return 0, errs.NotFound
}

// lineage is historicalDir for all retained timestamps. It returns disjoint intervals, newest
// first.
func (h *history) lineage(retained retention.Retained, path []pathStep) []nameBinding {
	last := path[len(path)-1]
	all := []nameBinding{{ino: last.ino, typ: namespace.Directory, since: last.born, until: hlc.Latest}}
	if len(path) == 1 {
		return all
	}
	for _, t := range h.bindingsIn(retained, h.lineage(retained, path[:len(path)-1]), last.name) {
		if t, ok := t.within(retained, 0, last.born); ok && t.typ == namespace.Directory {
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
