package fusefs

import (
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"strings"
	"time"
	"unique"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// historicalTree records how a historical tree was entered. Each route gets its own nodes: the
// kernel allows one path per directory, and would otherwise move a working directory from route to
// route.
type historicalTree struct {
	liveDir ids.Ino // the live directory in which route starts
	// route is the path from liveDir to top: "@t=T", "NAME@t=T", "@history/NAME/T" or
	// "@snapshots/NAME".
	route    string
	top      ids.Ino
	snapshot string // the snapshot that route names, if any
}

func (t historicalTree) inSnapshots() bool { return strings.HasPrefix(t.route, snapshotsName+"/") }

// key returns the key of the tree's top, which was called name in the directory parent.
func (t historicalTree) key(at hlc.Timestamp, parent ids.Ino, name string) nodeKey {
	return nodeKey{kind: kindHistorical, ino: t.top, at: at, tree: unique.Make(t), parent: parent, name: name}
}

// child returns the key of an entry of a historical directory.
func (k nodeKey) child(name string, ino ids.Ino) nodeKey {
	k.ino, k.parent, k.name = ino, k.ino, name
	return k
}

// historicalInoOf returns the st_ino of a historical node (U23). In a snapshot it derives from the
// name, so that backup tools recognize files in tonight's "backup" from last night's. A tree that
// is still in use when another snapshot takes its name reverts to numbers derived from its
// timestamp.
func (h *history) historicalInoOf(key nodeKey) uint64 {
	if name := key.tree.Value().snapshot; name != "" {
		if at, err := namespace.FindSnapshot(h.store.Applied(ids.Namespace), name); err != nil || at == key.at {
			hash := fnv.New64a()
			hash.Write([]byte(name))
			return historicalIno(key.ino, hash.Sum64())
		}
	}
	return historicalIno(key.ino, uint64(key.at))
}

// lookupTimeTravel looks up a name that leads from a live directory into history. done is false for
// other names. A name that cannot be resolved does not exist, and the reason is logged.
func (f *filesystem) lookupTimeTravel(
	ctx *vfs.Caller, parent *node, name string, out *fuse.EntryOut,
) (done bool, err error) {
	p, timeTravel, err := parseTimeTravelName(name, f.cfg.Zone)
	if f.cfg.History == HistoryOff || !timeTravel && !isReserved(name) {
		return false, nil
	}
	v := f.history.authorizer(ctx)
	switch {
	case !isReserved(name) && v.admit() != nil:
		return true, errs.NotFound // an ordinary name, which the caller may create
	case name == historyName:
		return true, f.historicalEntry(v, nodeKey{kind: kindHistoryDir, ino: parent.ino}, out)
	case name == snapshotsName && parent.id == rootID:
		return true, f.historicalEntry(v, nodeKey{kind: kindSnapshotsDir, ino: parent.ino}, out)
	case name == snapshotsName:
		return true, errs.NotFound
	}
	tree := historicalTree{liveDir: parent.ino, route: name}
	if err != nil || f.history.hasSnapshot(p.text) {
		if at, unknown := f.history.snapshotTime(ctx, p.text); vfs.KindOf(unknown) != errs.NotFound {
			p.spec, p.anchored, tree.snapshot, err = Spec{At: at}, false, p.text, unknown
		}
	}
	if err == nil {
		err = f.enter(v, parent, tree, p, out)
	}
	switch k := vfs.KindOf(err); k {
	case errs.OK, errs.Interrupted, errs.AccessDenied, errs.ReadOnly:
	default:
		f.log.Warn("failed to resolve time travel name", "name", name, "directory", parent.ino, "reason", err)
		if k != errs.IO && k != errs.Corrupt && k != errs.Unavailable {
			err = errs.NotFound
		}
	}
	return true, err
}

// enter looks up a time travel name whose SPEC is valid.
func (f *filesystem) enter(
	v *authorizer, parent *node, tree historicalTree, p timeTravelName, out *fuse.EntryOut,
) error {
	at, err := f.history.resolveTime(v, parent, tree, p)
	if err != nil {
		return err
	}
	key, err := f.history.treeTop(v, tree, p.base, at)
	if err == nil && p.spec.Relative() && proc.SyscallOf(v.ctx.Thread).EntersDirectory() {
		// The name will mean a later timestamp to the next process, and the kernel would then
		// detach this caller's working directory. Redirect the caller to a name that never changes.
		key = nodeKey{kind: kindAnchor, ino: parent.ino, name: anchorName(tree.route, at)}
	}
	if err == nil {
		err = f.historicalEntry(v, key, out)
	}
	out.SetEntryTimeout(0) // the same name means another timestamp later
	return err
}

// treeTop returns the key of tree.liveDir at a timestamp or, if base is not empty, of that entry.
func (h *history) treeTop(v *authorizer, tree historicalTree, base string, at hlc.Timestamp) (nodeKey, error) {
	r, err := h.reads.NamespaceAt(v.ctx, at)
	if err == nil {
		err = h.checkNotMissed(at)
	}
	if err != nil {
		return nodeKey{}, err
	}
	dir, err := v.historicalDir(r, tree.liveDir)
	if err != nil {
		return nodeKey{}, errs.Wrap(vfs.KindOf(err), err, "the directory did not exist at %v", at)
	}
	if base == "" {
		tree.top = dir
		return tree.key(at, h.parentOf(r, dir), ""), nil
	}
	if base == "." || base == ".." { // not entries: ".." would lead out of a bind mount
		return nodeKey{}, errs.NotFound
	}
	if tree.top, _, err = namespace.Lookup(r, dir, base); err != nil {
		if denied := v.search(dir, at); denied != nil {
			return nodeKey{}, denied
		}
		return nodeKey{}, errs.Wrap(vfs.KindOf(err), err, "%q did not exist at %v", base, at)
	}
	return tree.key(at, dir, base), nil
}

// checkNotMissed fails with errs.IO if the namespace may lack changes that applications had seen at a
// timestamp. It must precede the use of any moment that a user has chosen, and follow a read of the
// namespace at that moment or later.
func (h *history) checkNotMissed(at hlc.Timestamp) error {
	gap, missed := namespace.GapAt(h.store.Applied(ids.Namespace), at)
	if !missed {
		return nil
	}
	err := errs.New(errs.IO, "the state at %v is unknown: the filesystem was recovered from a replica "+
		"that may have missed the changes between %v and %v", at, gap.After, gap.Before)
	return hint.Add(err, "choose one of those two moments, or any before or after them")
}

// historicalDir returns the counterpart of a live directory in the historical state r.
func (v *authorizer) historicalDir(r index.Reader, dir ids.Ino) (ids.Ino, error) {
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
func (h *history) resolveTime(
	v *authorizer, parent *node, tree historicalTree, p timeTravelName,
) (at hlc.Timestamp, err error) {
	now, requested := h.store.Physical(), p.spec.At
	switch {
	case p.spec.Version != 0:
		if requested, err = h.store.TimeOf(p.spec.Version); err != nil {
			return 0, err
		}
	case p.anchored && !h.store.Retained().Has(requested):
		return requested, nil // never an earlier timestamp; the lookup fails unless this one is pinned
	case p.spec.Relative():
		if at, ok := h.cwdTimestamp(v, tree, p.base); ok {
			return at, nil
		}
	}
	if p.spec.Version == 0 && !p.anchored && tree.snapshot == "" {
		if requested, err = h.timestampOf(p.spec, p.text); err != nil {
			return 0, err
		}
	}
	key := resolutionKey{process: proc.ProcessOf(v.ctx.Thread), dir: parent.id, name: tree.route}
	at, ok := h.pins.resolve(key, now, requested, p.spec.Relative())
	if !ok {
		return 0, errs.New(errs.BeforeBeginning, "no history that old is retained: see dfs retention")
	}
	return at, nil
}

// cwdTimestamp returns the timestamp of the caller's working directory if that was entered through
// the same relative name. Shells resolve $PWD again for every cd, and it must not change.
func (h *history) cwdTimestamp(v *authorizer, tree historicalTree, base string) (hlc.Timestamp, bool) {
	cwd, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", v.ctx.Thread))
	_, rest, ok := strings.Cut(cwd, "/"+tree.route+anchorMark)
	if !ok {
		return 0, false
	}
	seconds, _, _ := strings.Cut(rest, "/")
	s, err := ParseSpec(seconds, h.zone)
	if err != nil {
		return 0, false
	}
	tree.route = anchorName(tree.route, s.At)
	key, err := h.treeTop(v, tree, base, s.At)
	return s.At, err == nil && h.nodes.has(key) && h.pins.has(key.at, key.ino)
}

// lookupHistorical looks up a name in a historical directory.
func (f *filesystem) lookupHistorical(v *authorizer, parent *node, name string, out *fuse.EntryOut) error {
	r, err := f.reads.namespace(v.ctx, parent)
	if err != nil {
		return err
	}
	ino, _, err := namespace.Lookup(r, parent.ino, name)
	if err == nil {
		return f.historicalEntry(v, parent.child(name, ino), out)
	}
	if denied := v.authorize(parent.child(name, 0), 0); denied != nil {
		err = denied
	}
	return f.history.checkEntriesRetained(v.ctx, parent, err)
}

// historicalEntry authorizes the lookup of a node that is not live, fills the reply, and counts the
// kernel's reference.
func (f *filesystem) historicalEntry(v *authorizer, key nodeKey, out *fuse.EntryOut) error {
	known := f.nodes.has(key)
	n := f.nodes.ref(key)
	v.ctx.Impatient = !f.store.Local() // as in lookedUpEntry
	inode, err := f.attr(v.ctx, n, &out.Attr)
	v.ctx.Impatient = false
	partial := errors.Is(err, vfs.ErrGroupDown)
	if partial {
		f.partialAttr(n, &inode, &out.Attr)
		err = nil
	}
	dir := out.IsDir()
	// Refusing a directory that the kernel has would detach it for every process. The caller is
	// refused by the GETATTR that follows.
	if err == nil && !(known && dir) {
		err = v.authorize(key, 0)
	}
	if err == nil && !dir && !out.IsSymlink() {
		err = v.answerAccess(key, false)
	}
	if err != nil {
		f.nodes.forget(uint64(n.id), 1)
		return err
	}
	out.NodeId, out.Generation = uint64(n.id), f.generation()
	if n.kind != kindHistorical {
		return nil
	}
	if t := key.tree.Value(); !known && t.snapshot != "" && key.ino == t.top {
		f.renumberOpenFiles(t.snapshot, key.at)
	}
	if dir {
		out.SetEntryTimeout(historicalTTL)
	} else if !partial {
		out.SetAttrTimeout(historicalTTL)
	}
	return nil
}

// renumberOpenFiles makes the kernel fetch the st_ino of files that are still open in earlier
// snapshots with this name; see historicalInoOf.
func (f *filesystem) renumberOpenFiles(snapshot string, at hlc.Timestamp) {
	for _, n := range f.handles.nodes() {
		if n.kind == kindHistorical && n.at != at && n.tree.Value().snapshot == snapshot {
			f.attrLeases.invalidate(n.id)
		}
	}
}

// authorizeStat authorizes GETATTR and STATX of a node that is not live, and returns how long the
// kernel may cache the reply. Files were authorized when they were looked up.
func (h *history) authorizeStat(ctx *vfs.Caller, n *node, attr *fuse.Attr) (valid time.Duration, err error) {
	if !attr.IsDir() {
		return historicalTTL, nil
	}
	v := h.authorizer(ctx)
	// An open directory can outlive the history of its ancestors.
	if err := v.authorize(n.nodeKey, 0); err != nil && vfs.KindOf(err) != errs.Stale {
		return 0, err
	}
	return 0, v.answerAccess(n.nodeKey, true)
}
