package history

import (
	"cmp"
	"slices"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// historicalDir returns the counterpart, in the historical state r, of the live directory at the
// end of path: the same inode if it existed, otherwise the directory that had its name (HI4).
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

// Lineage returns the directory at the end of a live path, and those that had that path before it was
// created (HI4). The intervals are disjoint, newest first.
func (h *History) Lineage(ctx index.Scope, retained retention.Retained, path []namespace.PathStep) []Binding {
	last := path[len(path)-1]
	all := []Binding{{Ino: last.Ino, Type: namespace.Directory, Since: last.Born, Until: hlc.Latest}}
	if len(path) == 1 {
		return all
	}
	for _, t := range h.BindingsIn(ctx, retained, h.Lineage(ctx, retained, path[:len(path)-1]), last.Name) {
		if t, ok := t.within(retained, 0, last.Born); ok && t.Type == namespace.Directory {
			all = append(all, t)
		}
	}
	return all
}

// Occupants is like Lineage, but returns all that has ever had the path, of any type. The intervals may overlap:
// after "mkdir new; mv d old; mv new d", that of the live directory begins before the other ends.
func (h *History) Occupants(ctx index.Scope, retained retention.Retained, path []namespace.PathStep) (all []Binding) {
	for _, step := range path {
		others := slices.DeleteFunc(h.BindingsIn(ctx, retained, all, step.Name), func(t Binding) bool {
			return t.Ino == step.Ino
		})
		all = append([]Binding{{Ino: step.Ino, Type: namespace.Directory, Since: step.Born, Until: hlc.Latest}}, others...)
	}
	return all
}

// BindingsIn returns the bindings of a name in the directories of a lineage, newest first.
func (h *History) BindingsIn(ctx index.Scope, retained retention.Retained, dirs []Binding, name string) []Binding {
	return during(retained, dirs, func(dir ids.Ino) []Binding { return h.Bindings(ctx, retained, dir, name) })
}

// EntriesIn is like BindingsIn, but includes the time for which a budget or a rule has discarded the inode.
func (h *History) EntriesIn(ctx index.Scope, retained retention.Retained, dirs []Binding, name string) []Binding {
	return during(retained, dirs, func(dir ids.Ino) []Binding { return h.entries(ctx, retained, dir, name) })
}

// during returns what find returns for each directory of a lineage, clipped to that directory's interval.
func during(retained retention.Retained, dirs []Binding, find func(dir ids.Ino) []Binding) (all []Binding) {
	for _, dir := range dirs {
		if dir.Type != namespace.Directory {
			continue
		}
		for _, t := range find(dir.Ino) {
			if t, ok := t.within(retained, dir.Since, dir.Until); ok {
				all = append(all, t)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b Binding) int { return cmp.Compare(b.Until, a.Until) })
	return all
}

// within clips t to [since, until) and reports whether a retained timestamp is left.
func (t Binding) within(retained retention.Retained, since, until hlc.Timestamp) (Binding, bool) {
	last, ok := retained.Resolve(min(t.Until, until) - 1)
	t.Since = max(t.Since, since)
	t.Until = last + 1
	return t, ok && t.Since < t.Until
}

// Binding is an interval [Since, Until) in which a name in Dir referred to one inode.
type Binding struct {
	Dir, Ino     ids.Ino
	Type         namespace.Type
	Since, Until hlc.Timestamp
}

// Bindings returns the bindings of a name at retained timestamps, newest first. Each ends just
// after its last retained timestamp.
func (h *History) Bindings(ctx index.Scope, retained retention.Retained, dir ids.Ino, name string) []Binding {
	var all []Binding
	for _, t := range h.entries(ctx, retained, dir, name) {
		if t, ok := t.within(t.Readable(ctx, h.store, retained), t.Since, t.Until); ok {
			all = append(all, t)
		}
	}
	return all
}

// entries returns the stored versions of a directory entry that a retained timestamp sees, newest first.
func (h *History) entries(ctx index.Scope, retained retention.Retained, dir ids.Ino, name string) (all []Binding) {
	until := hlc.Latest
	key := namespace.DirentKey(dir, name)
	h.store.History(ctx, ids.Namespace, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
		if !deleted && retained.Any(since, until) {
			if ino, typ, err := namespace.DecodeDirent(value); err == nil {
				all = append(all, Binding{Dir: dir, Ino: ino, Type: typ, Since: since, Until: until})
			}
		}
		until = since
		return true
	})
	return all
}

// Readable narrows the retained timestamps to those at which history budgets have left a binding
// readable.
func (t Binding) Readable(ctx index.Scope, store state.Replica, retained retention.Retained) retention.Retained {
	if backup, ok := store.(state.Backup); ok {
		return backup.RetainedForEntry(retained, t.Dir, t.Ino, t.Until)
	}
	return retain.RulesOf(store.Applied(ctx, ids.Namespace)).RetainedForEntry(retained, t.Dir, t.Ino, t.Until)
}
