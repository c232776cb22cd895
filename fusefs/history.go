package fusefs

import (
	"context"
	"hash/fnv"
	"iter"
	"slices"
	"sort"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// history answers queries about earlier states: which timestamp a name denotes, which versions a
// file has, and whether a caller may see them. It owns the pins and the caches that these need.
type history struct {
	device string // of the mount; see mountpoint.Mount

	store  vfs.Store
	reads  *stateReader
	nodes  *nodeTable
	access HistoryAccess  // Config.History
	zone   *time.Location // Config.Zone

	pins  *pinTable
	rules *ruleTable
}

func newHistory(
	store vfs.Store, reads *stateReader, nodes *nodeTable, access HistoryAccess, zone *time.Location,
) *history {
	h := &history{store: store, reads: reads, nodes: nodes, access: access, zone: zone}
	h.pins = newPinTable(store.Retained, store.Physical, store.Before, store.Local)
	h.rules = &ruleTable{store: store, root: nodes.root}
	return h
}

// inoOf returns the st_ino of a node.
func (h *history) inoOf(key nodeKey) uint64 {
	switch key.kind {
	case kindLive:
		return uint64(key.ino)
	case kindHistorical:
		return h.historicalInoOf(key)
	}
	return virtualIno(key)
}

// lockNumber returns the number under which a node is locked. A gateway cannot tell to which file a
// hash belongs, so mounts of a subdirectory keep to their own range.
func (h *history) lockNumber(key nodeKey) uint64 {
	if key.kind == kindLive || h.nodes.root == ids.RootIno {
		return h.inoOf(key)
	}
	return uint64(namespace.ConfinedLock(h.nodes.root, ids.Ino(h.inoOf(key))))
}

// virtualIno returns the st_ino of a virtual node.
func virtualIno(key nodeKey) uint64 {
	h := fnv.New64a()
	h.Write([]byte{byte(key.kind)})
	h.Write([]byte(key.name))
	return mix(mix(uint64(key.ino))^h.Sum64()) | historicalBit
}

// virtualAttr fills the attributes of a virtual node from those of its live directory. Only
// @snapshots keeps the write permissions.
func (h *history) virtualAttr(ctx context.Context, n *node, out *fuse.Attr) error {
	live := &node{nodeKey: nodeKey{ino: n.ino}}
	if n.ino == h.nodes.root {
		live.id = rootID
	}
	r, err := h.reads.forTraversal(ctx, live)
	if err != nil {
		return err
	}
	dir, err := namespace.Stat(r, n.ino)
	if err != nil {
		return staleIfMissing(n, err)
	}
	if n.kind != kindSnapshotsDir {
		dir.Mode &^= 0o222
	}
	*out = fuse.Attr{
		Ino: virtualIno(n.nodeKey), Mode: dir.Mode, Nlink: 2, Owner: fuse.Owner{Uid: dir.UID, Gid: dir.GID},
		Size: directorySize, Blocks: directorySize / 512, Blksize: blockSize,
	}
	if n.kind == kindAnchor {
		out.Mode, out.Nlink, out.Size = namespace.Symlink.Mode()|0o777, 1, uint64(len(n.name))
	}
	out.Atime, out.Atimensec = splitTime(dir.Atime)
	out.Mtime, out.Mtimensec = splitTime(dir.Mtime)
	out.Ctime, out.Ctimensec = splitTime(dir.Ctime)
	return nil
}

// historyDirs returns the directories whose entries DIR/@history shows; see lineage.
func (h *history) historyDirs(v *authorizer, retained retention.Retained, dir ids.Ino) ([]nameBinding, error) {
	path, err := v.livePath(dir)
	if err != nil {
		return nil, err
	}
	return h.lineage(retained, path), nil
}

// findVisible fails with errs.NotFound unless o allows one of the bindings at some timestamp.
func findVisible(o *accessFinder, bindings []nameBinding) error {
	for _, t := range bindings {
		if _, err := o.first(t, t.since, t.until); vfs.KindOf(err) != errs.AccessDenied {
			return err
		}
	}
	return errs.NotFound
}

// lookupVersionDir looks up @history/NAME.
func (f *filesystem) lookupVersionDir(v *authorizer, dir *node, name string, out *fuse.EntryOut) error {
	retained := f.store.Retained()
	dirs, err := f.history.historyDirs(v, retained, dir.ino)
	if err != nil {
		return err
	}
	if err := findVisible(v.accessFinder(v.search), f.history.bindingsIn(retained, dirs, name)); err != nil {
		return err
	}
	return f.historicalEntry(v, nodeKey{kind: kindVersionDir, ino: dir.ino, name: name}, out)
}

// lookupVersion looks up @history/NAME/TIME: NAME as it was at that time, whether or not that is a
// listed version.
func (f *filesystem) lookupVersion(v *authorizer, versionDir *node, name string, out *fuse.EntryOut) error {
	requested, err := parseVersionName(name)
	if err != nil {
		return err
	}
	retained := f.store.Retained()
	if _, err = f.reads.NamespaceAt(v.ctx, retained.First(requested)); err == nil {
		err = f.history.checkNotMissed(requested)
	}
	if err != nil {
		f.log.Warn("failed to resolve time travel name", "name", name, "directory", versionDir.ino, "reason", err)
		return err
	}
	dirs, err := f.history.historyDirs(v, retained, versionDir.ino)
	if err != nil {
		return err
	}
	for _, t := range f.history.bindingsIn(retained, dirs, versionDir.name) {
		if t.since > requested || requested >= t.until {
			continue
		}
		at, err := v.accessFinder(v.search).first(t, requested, t.until)
		if err == nil {
			err = f.history.checkUnchanged(v.ctx, t, requested, at)
		}
		if vfs.KindOf(err) == errs.AccessDenied {
			break
		}
		if err != nil {
			return err
		}
		return f.historicalEntry(v, versionKey(versionDir, version{requested, t}, at), out)
	}
	return errs.NotFound
}

// checkUnchanged fails with errs.NotFound unless t has the same contents at two timestamps. A
// version whose own timestamp has expired, or is closed to the caller, is read at a later one.
func (h *history) checkUnchanged(ctx context.Context, t nameBinding, from, to hlc.Timestamp) error {
	changed := false
	switch {
	case from == to:
	case t.typ == namespace.Regular:
		r, err := h.reads.AsOf(ctx, h.store.DataShard(t.ino), to)
		if err != nil {
			return err
		}
		a, _ := contents.Stat(r, t.ino)
		changed = a.Written > int64(from)
	case t.typ == namespace.Directory:
		t.since, t.until = from, to+1
		changes, err := h.changesBelow(ctx, h.store.Retained(), t)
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

// versionKey returns the key of a version that is read at a timestamp.
func versionKey(versionDir *node, ver version, at hlc.Timestamp) nodeKey {
	route := historyName + "/" + versionDir.name + "/" + formatVersion(ver.at)
	return historicalTree{liveDir: versionDir.ino, route: route, top: ver.ino}.key(at, ver.dir, versionDir.name)
}

// allNames yields, in order, the names greater than after that the directories have or had.
func (h *history) allNames(dirs []nameBinding, after string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for {
			var names []string // a page from each source
			for _, dir := range dirs {
				end := len(names) + batchSize
				r := h.store.Applied(ids.Namespace)
				namespace.List(r, dir.ino, after, func(name string, _ ids.Ino, _ namespace.Type) bool {
					names = append(names, name)
					return len(names) < end
				})
				end = len(names) + batchSize
				from, to := append(namespace.DirentKey(dir.ino, after), 0), namespace.DirentKey(dir.ino+1, "")
				h.store.HistoryKeys(ids.Namespace, from, to, func(key []byte) bool {
					names = append(names, string(key[len(to):]))
					return len(names) < end
				})
			}
			slices.Sort(names)
			names = slices.Compact(names)
			for _, after = range names[:min(batchSize, len(names))] {
				if !yield(after) {
					return
				}
			}
			if len(names) < batchSize {
				return
			}
		}
	}
}

// listHistory lists @history: the names that the caller could list at some retained timestamp.
func (h *history) listHistory(v *authorizer, n *node) (lister, error) {
	retained := h.store.Retained()
	dirs, err := h.historyDirs(v, retained, n.ino)
	if err != nil {
		return nil, err
	}
	o := v.accessFinder(v.list)
	var entries []dirEntry
	for name := range h.allNames(dirs, "") {
		switch err := findVisible(o, h.bindingsIn(retained, dirs, name)); vfs.KindOf(err) {
		case errs.OK:
			key := nodeKey{kind: kindVersionDir, ino: n.ino, name: name}
			entries = append(entries, dirEntry{name, key, namespace.Directory.Mode()})
		case errs.NotFound, errs.Stale:
		default:
			return nil, err
		}
	}
	return listSorted(entries), nil
}

// listVersionDir lists the versions of a name that the caller could reach.
func (h *history) listVersionDir(v *authorizer, n *node) (lister, error) {
	retained := h.store.Retained()
	dirs, err := h.historyDirs(v, retained, n.ino)
	if err != nil {
		return nil, err
	}
	versions, err := h.versions(v.ctx, retained, h.bindingsIn(retained, dirs, n.name))
	if err != nil {
		return nil, err
	}
	o := v.accessFinder(v.search)
	var entries []dirEntry
	until := hlc.Latest
	for _, ver := range slices.Backward(versions) { // newest first, so only one timestamp is waited for
		at, err := o.first(ver.nameBinding, ver.at, min(until, ver.until))
		if err == nil && at != retained.First(ver.at) {
			err = h.checkUnchanged(v.ctx, ver.nameBinding, ver.at, at)
		}
		switch vfs.KindOf(err) {
		case errs.OK:
			entries = append(entries, dirEntry{formatVersion(ver.at), versionKey(n, ver, at), ver.typ.Mode()})
		case errs.AccessDenied, errs.NotFound, errs.Stale:
		default:
			return nil, err
		}
		until = ver.at
	}
	slices.Reverse(entries)
	return listSorted(entries), nil
}

// listSorted returns a lister for entries that are sorted by name.
func listSorted(entries []dirEntry) lister {
	return func(after string, fn func(e dirEntry) bool) {
		i := sort.Search(len(entries), func(i int) bool { return entries[i].name > after })
		for i < len(entries) && fn(entries[i]) {
			i++
		}
	}
}

// historicalIno derives a historical st_ino. It is the same on every node and across restarts, and
// never that of a live inode. The mixing function is that of splitmix64.
func historicalIno(ino ids.Ino, salt uint64) uint64 {
	return mix(mix(uint64(ino))^salt) | historicalBit
}

func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
