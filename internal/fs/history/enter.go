package history

import (
	"strings"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Recognizes reports whether a name may lead from a live directory into history.
func (h *History) Recognizes(name string) bool {
	return h.access != Off && (IsVirtual(name) || HasTime(name))
}

// ErrOrdinaryName reports that a name does not lead into history for this caller.
var ErrOrdinaryName = errs.New(errs.NotFound, "no such file or directory")

// Enter resolves a name in a live directory, if Recognizes accepts it. The caller must Authorize the
// result, and must not cache it: the same name may mean another timestamp later.
func (v *Viewer) Enter(dir ids.Ino, name string) (Node, error) {
	h := v.history
	switch {
	case !IsReserved(name) && v.Admit() != nil: // the caller may create a file with this name
		return Node{}, ErrOrdinaryName
	case name == historyName:
		return Node{Kind: HistoryDir, Ino: dir}, nil
	case name == snapshotsName:
		return Node{Kind: SnapshotsDir, Ino: dir}, nil
	}
	h.reads.Refresh(v.ctx)
	tree := Tree{LiveDir: dir, Route: name}
	p, _, err := parseTimeTravelName(name, h.zone)
	if err != nil || h.hasSnapshot(v.ctx, p.text) {
		if s, unknown := h.findSnapshot(v.ctx, dir, p.base, p.text); state.KindOf(unknown) != errs.NotFound {
			p.spec = Spec{At: s.At}
			p.anchored = false
			err = unknown
			tree.Route = p.base + timePrefix
			tree.SnapshotOf = s.Dir
		}
	}
	if err != nil {
		return Node{}, err
	}
	at, err := h.resolveTime(v, tree, p)
	if err != nil {
		return Node{}, err
	}
	n, err := h.treeTop(v, tree, p.base, at)
	if err == nil && p.spec.Relative() && h.kernel.EntersDirectory(v.ctx.Thread) {
		// The name will mean a later timestamp to the next process, and the kernel would then
		// detach this caller's working directory. Redirect the caller to a name that never changes.
		n = Node{Kind: Anchor, Ino: dir, Name: anchorName(tree.Route, at)}
	}
	return n, err
}

// treeTop returns tree.LiveDir at a timestamp or, if base is not empty, that entry.
func (h *History) treeTop(v *Viewer, tree Tree, base string, at hlc.Timestamp) (Node, error) {
	r, err := h.reads.NamespaceAt(v.ctx, at)
	if err == nil {
		err = h.CheckNotMissed(v.ctx, at)
	}
	if err != nil {
		return Node{}, err
	}
	dir, err := v.HistoricalDir(r, tree.LiveDir)
	if err != nil {
		return Node{}, errs.Wrap(state.KindOf(err), err, "the directory did not exist at %v", at)
	}
	if base == "" {
		tree.Top = dir
		return tree.node(at, h.ParentOf(r, dir), ""), nil
	}
	if base == "." || base == ".." { // not entries: ".." would lead out of a bind mount
		return Node{}, errs.NotFound
	}
	if tree.Top, _, err = namespace.Lookup(r, dir, base); err != nil {
		if denied := v.CheckSearch(dir, at); denied != nil {
			return Node{}, denied
		}
		return Node{}, errs.Wrap(state.KindOf(err), err, "%q did not exist at %v", base, at)
	}
	return tree.node(at, dir, base), nil
}

// HistoricalDir returns the counterpart of a live directory in the historical state r.
func (v *Viewer) HistoricalDir(r index.Reader, dir ids.Ino) (ids.Ino, error) {
	if _, err := namespace.Stat(r, dir); err == nil {
		return dir, nil
	}
	path, err := v.livePath(dir)
	if err != nil {
		return 0, err
	}
	return historicalDir(r, path)
}

// resolveTime returns the retained timestamp that a name denotes for the caller.
func (h *History) resolveTime(v *Viewer, tree Tree, p timeTravelName) (at hlc.Timestamp, err error) {
	now := h.store.Physical()
	requested := p.spec.At
	switch {
	case p.spec.Version != 0:
		if requested, err = h.store.TimeOf(v.ctx, p.spec.Version); err != nil {
			return 0, err
		}
	case p.anchored && !h.store.Retained(v.ctx).Has(requested):
		return requested, nil // never an earlier timestamp; the lookup fails unless this one is pinned
	case p.spec.Relative():
		if at, ok := h.cwdTimestamp(v, tree, p.base); ok {
			return at, nil
		}
	}
	if p.spec.Version == 0 && !p.anchored && tree.SnapshotOf == 0 {
		if requested, err = h.timestampOf(p.spec, p.text, h.zone); err != nil {
			return 0, err
		}
	}
	key := resolutionKey{process: h.kernel.Process(v.ctx.Thread), dir: tree.LiveDir, name: tree.Route}
	retained := h.store.Retained(v.ctx)
	if tree.SnapshotOf != 0 || state.RulesAt(v.ctx, h.store, requested).Preserves(requested) {
		retained = retained.With(requested) // outside of a snapshot's tree, reads fail rather than show another moment
	} else {
		retained = retained.With(h.snapshotsOver(v.ctx, tree.LiveDir, p.base)...)
	}
	at, ok := h.Pins.resolve(v.ctx, retained, key, now, requested, p.spec.Relative())
	if !ok {
		return 0, errs.New(errs.BeforeBeginning, "no history that old is retained: see dfs retention")
	}
	return at, nil
}

// cwdTimestamp returns the timestamp of the caller's working directory if that was entered through
// the same relative name. Shells resolve $PWD again for every cd, and it must not change.
func (h *History) cwdTimestamp(v *Viewer, tree Tree, base string) (hlc.Timestamp, bool) {
	_, rest, ok := strings.Cut(h.kernel.WorkingDir(v.ctx.Thread), "/"+tree.Route+anchorMark)
	if !ok {
		return 0, false
	}
	seconds, _, _ := strings.Cut(rest, "/")
	s, err := ParseSpec(seconds, h.zone)
	if err != nil {
		return 0, false
	}
	tree.Route = anchorName(tree.Route, s.At)
	key, err := h.treeTop(v, tree, base, s.At)
	return s.At, err == nil && h.kernel.Knows(key) && h.Pins.has(v.ctx, key.At, key.Ino)
}
