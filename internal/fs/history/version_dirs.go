package history

import (
	"iter"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// Lineage returns the directories whose entries DIR/@history shows; see History.Lineage.
func (v *Viewer) Lineage(retained retention.Retained, dir ids.Ino) ([]Binding, error) {
	path, err := v.livePath(dir)
	if err != nil {
		return nil, err
	}
	return v.history.Lineage(v.ctx, retained, path), nil
}

// Occupants returns a live directory and all else that has had its path; see History.Occupants.
func (v *Viewer) Occupants(retained retention.Retained, dir ids.Ino) ([]Binding, error) {
	path, err := v.livePath(dir)
	return v.history.Occupants(v.ctx, retained, path), err
}

// findVisible fails with errs.NotFound unless o allows one of the bindings at some timestamp.
func findVisible(o *accessFinder, bindings []Binding) error {
	for _, t := range bindings {
		if _, err := o.first(t, t.Since, t.Until); state.KindOf(err) != errs.AccessDenied {
			return err
		}
	}
	return errs.NotFound
}

// lookupVersionDir looks up @history/NAME.
func (v *Viewer) lookupVersionDir(dir Node, name string) (Node, error) {
	h := v.history
	retained := v.Focus(dir.Ino)
	dirs, err := v.Lineage(retained, dir.Ino)
	if err != nil {
		return Node{}, err
	}
	if err := findVisible(v.accessFinder(v.CheckSearch), h.BindingsIn(v.ctx, retained, dirs, name)); err != nil {
		return Node{}, err
	}
	return Node{Kind: VersionDir, Ino: dir.Ino, Name: name}, nil
}

// lookupVersion looks up @history/NAME/TIME: NAME as it was at that time, whether or not that is a
// listed version.
func (v *Viewer) lookupVersion(versionDir Node, name string) (Node, error) {
	h := v.history
	requested, err := parseVersionName(name)
	if err != nil {
		return Node{}, err
	}
	retained := v.Focus(versionDir.Ino)
	if _, err = h.reads.NamespaceAt(v.ctx, retained.First(requested)); err == nil {
		err = h.CheckNotMissed(v.ctx, requested)
	}
	if err != nil {
		h.log.Warn("failed to resolve time travel name", "name", name, "directory", versionDir.Ino, "reason", err)
		return Node{}, err
	}
	dirs, err := v.Lineage(retained, versionDir.Ino)
	if err != nil {
		return Node{}, err
	}
	for _, t := range h.BindingsIn(v.ctx, retained, dirs, versionDir.Name) {
		if t.Since > requested || requested >= t.Until {
			continue
		}
		at, err := v.accessFinder(v.CheckSearch).first(t, requested, t.Until)
		if err == nil {
			err = h.checkUnchanged(v.ctx, t, requested, at)
		}
		if state.KindOf(err) == errs.AccessDenied {
			break
		}
		if err != nil {
			return Node{}, err
		}
		return versionNode(versionDir, version{requested, t}, at), nil
	}
	return Node{}, errs.NotFound
}

// checkUnchanged fails with errs.NotFound unless t has the same contents at two timestamps. A
// version whose own timestamp has expired, or is closed to the caller, is read at a later one.
func (h *History) checkUnchanged(ctx index.Scope, t Binding, from, to hlc.Timestamp) error {
	changed := false
	switch {
	case from == to:
	case t.Type == namespace.Regular:
		r, err := h.reads.AsOf(ctx, h.store.DataShard(t.Ino), to)
		if err != nil {
			return err
		}
		a, _ := contents.Stat(r, t.Ino)
		changed = a.Written > int64(from)
	case t.Type == namespace.Directory:
		t.Since = from
		t.Until = to + 1
		changes, err := h.changesBelow(ctx, h.store.Retained(ctx).With(to), t)
		if err != nil {
			return err
		}
		changed = len(changes) > 1
	}
	if changed {
		return errs.NotFound
	}
	return nil
}

// versionNode returns a version that is read at a timestamp.
func versionNode(versionDir Node, ver version, at hlc.Timestamp) Node {
	route := historyName + "/" + versionDir.Name + "/" + VersionName(ver.at)
	return Tree{LiveDir: versionDir.Ino, Route: route, Top: ver.Ino}.node(at, ver.Dir, versionDir.Name)
}

// namePage is the number of names that AllNames reads at a time.
const namePage = 512

// AllNames yields, in order, the names greater than after that the directories have or had.
func (h *History) AllNames(ctx index.Scope, dirs []Binding, after string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for {
			var names []string // a page from each source
			for _, dir := range dirs {
				end := len(names) + namePage
				r := h.store.Applied(ctx, ids.Namespace)
				namespace.List(r, dir.Ino, after, func(name string, _ ids.Ino, _ namespace.Type) bool {
					names = append(names, name)
					return len(names) < end
				})
				end = len(names) + namePage
				from := append(namespace.DirentKey(dir.Ino, after), 0)
				to := namespace.DirentKey(dir.Ino+1, "")
				h.store.HistoryKeys(ctx, ids.Namespace, from, to, func(key []byte) bool {
					names = append(names, string(key[len(to):]))
					return len(names) < end
				})
			}
			slices.Sort(names)
			names = slices.Compact(names)
			for _, after = range names[:min(namePage, len(names))] {
				if !yield(after) {
					return
				}
			}
			if len(names) < namePage {
				return
			}
		}
	}
}

// listHistory lists @history: the names that the caller could list at some retained timestamp.
func (h *History) listHistory(v *Viewer, n Node) ([]Entry, error) {
	retained := v.Focus(n.Ino)
	dirs, err := v.Lineage(retained, n.Ino)
	if err != nil {
		return nil, err
	}
	o := v.accessFinder(v.CheckList)
	var entries []Entry
	for name := range h.AllNames(v.ctx, dirs, "") {
		switch err := findVisible(o, h.BindingsIn(v.ctx, retained, dirs, name)); state.KindOf(err) {
		case errs.OK:
			key := Node{Kind: VersionDir, Ino: n.Ino, Name: name}
			entries = append(entries, Entry{name, key, namespace.Directory})
		case errs.NotFound, errs.Stale:
		default:
			return nil, err
		}
	}
	return entries, nil
}

// listVersionDir lists the versions of a name that the caller could reach.
func (h *History) listVersionDir(v *Viewer, n Node) ([]Entry, error) {
	retained := v.Focus(n.Ino)
	dirs, err := v.Lineage(retained, n.Ino)
	if err != nil {
		return nil, err
	}
	versions, err := h.versions(v.ctx, retained, h.BindingsIn(v.ctx, retained, dirs, n.Name))
	if err != nil {
		return nil, err
	}
	o := v.accessFinder(v.CheckSearch)
	var entries []Entry
	until := hlc.Latest
	for _, ver := range slices.Backward(versions) { // newest first, so only one timestamp is waited for
		at, err := o.first(ver.Binding, ver.at, min(until, ver.Until))
		if err == nil && at != retained.First(ver.at) {
			err = h.checkUnchanged(v.ctx, ver.Binding, ver.at, at)
		}
		switch state.KindOf(err) {
		case errs.OK:
			entries = append(entries, Entry{VersionName(ver.at), versionNode(n, ver, at), ver.Type})
		case errs.AccessDenied, errs.NotFound, errs.Stale:
		default:
			return nil, err
		}
		until = ver.at
	}
	slices.Reverse(entries)
	return entries, nil
}
