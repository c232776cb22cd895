package fusefs

import (
	"bytes"
	"context"
	"hash/fnv"
	"iter"
	"slices"
	"sort"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/internal/retention"
	"dfs/namespace"
)

// virtualIno returns the st_ino of a virtual node.
func virtualIno(key nodeKey) uint64 {
	h := fnv.New64a()
	h.Write([]byte{byte(key.kind)})
	h.Write([]byte(key.name))
	return mix(mix(uint64(key.ino))^h.Sum64()) | historicalBit
}

// virtualAttr fills the attributes of a virtual node from those of its live directory. Only
// @snapshots keeps the write permissions.
func (f *filesystem) virtualAttr(ctx context.Context, n *node, out *fuse.Attr) error {
	r, err := f.forTraversal(ctx, &node{nodeKey: nodeKey{ino: n.ino}})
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
func (f *filesystem) historyDirs(v *authorizer, retained retention.Kept, dir ids.Ino) ([]nameBinding, error) {
	path, err := v.livePath(dir)
	if err != nil {
		return nil, err
	}
	return f.lineage(retained, path), nil
}

// findVisible fails with errs.NotFound unless o allows one of the bindings at some timestamp.
func findVisible(o *accessFinder, bindings []nameBinding) error {
	for _, t := range bindings {
		if _, err := o.first(t, t.since, t.until); kindOf(err) != errs.AccessDenied {
			return err
		}
	}
	return errs.NotFound
}

// lookupVersionDir looks up @history/NAME.
func (f *filesystem) lookupVersionDir(v *authorizer, dir *node, name string, out *fuse.EntryOut) error {
	retained := f.store.Kept()
	dirs, err := f.historyDirs(v, retained, dir.ino)
	if err != nil {
		return err
	}
	if err := findVisible(v.accessFinder(v.search), f.bindingsIn(retained, dirs, name)); err != nil {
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
	retained := f.store.Kept()
	if _, err := f.namespaceAt(v.ctx, retained.First(requested)); err != nil {
		f.throttled.warn("failed to resolve time travel name", "name", name, "directory", versionDir.ino, "reason", err)
		return err
	}
	dirs, err := f.historyDirs(v, retained, versionDir.ino)
	if err != nil {
		return err
	}
	for _, t := range f.bindingsIn(retained, dirs, versionDir.name) {
		if t.since > requested || requested >= t.until {
			continue
		}
		at, err := v.accessFinder(v.search).first(t, requested, t.until)
		if err == nil {
			err = f.checkUnchanged(v.ctx, t, requested, at)
		}
		if kindOf(err) == errs.AccessDenied {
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
func (f *filesystem) checkUnchanged(ctx context.Context, t nameBinding, from, to hlc.Timestamp) error {
	changed := false
	switch {
	case from == to:
	case t.typ == namespace.Regular:
		r, err := f.asOf(ctx, f.store.DataShard(t.ino), to)
		if err != nil {
			return err
		}
		a, _ := objects.Stat(r, t.ino)
		changed = a.Written > int64(from)
	case t.typ == namespace.Directory:
		t.since, t.until = from, to+1
		changes, err := f.changesBelow(ctx, f.store.Kept(), t)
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
func (f *filesystem) allNames(dirs []nameBinding, after string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for {
			var names []string // a page from each source
			for _, dir := range dirs {
				end := len(names) + batchSize
				namespace.List(f.store.Applied(ids.Namespace), dir.ino, after, func(name string, _ ids.Ino, _ namespace.Type) bool {
					names = append(names, name)
					return len(names) < end
				})
				end = len(names) + batchSize
				from, to := append(namespace.DirentKey(dir.ino, after), 0), namespace.DirentKey(dir.ino+1, "")
				f.store.HistoryKeys(ids.Namespace, from, to, func(key []byte) bool {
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
func (f *filesystem) listHistory(v *authorizer, n *node) (lister, error) {
	retained := f.store.Kept()
	dirs, err := f.historyDirs(v, retained, n.ino)
	if err != nil {
		return nil, err
	}
	o := v.accessFinder(v.list)
	var entries []dirEntry
	for name := range f.allNames(dirs, "") {
		switch err := findVisible(o, f.bindingsIn(retained, dirs, name)); kindOf(err) {
		case errs.OK:
			entries = append(entries, dirEntry{name, nodeKey{kind: kindVersionDir, ino: n.ino, name: name}, namespace.Directory.Mode()})
		case errs.NotFound, errs.Stale:
		default:
			return nil, err
		}
	}
	return listSorted(entries), nil
}

// listVersionDir lists the versions of a name that the caller could reach.
func (f *filesystem) listVersionDir(v *authorizer, n *node) (lister, error) {
	retained := f.store.Kept()
	dirs, err := f.historyDirs(v, retained, n.ino)
	if err != nil {
		return nil, err
	}
	versions, err := f.versions(v.ctx, retained, f.bindingsIn(retained, dirs, n.name))
	if err != nil {
		return nil, err
	}
	o := v.accessFinder(v.search)
	var entries []dirEntry
	until := hlc.Latest
	for _, ver := range slices.Backward(versions) { // newest first, so only one timestamp is waited for
		at, err := o.first(ver.nameBinding, ver.at, min(until, ver.until))
		if err == nil && at != retained.First(ver.at) {
			err = f.checkUnchanged(v.ctx, ver.nameBinding, ver.at, at)
		}
		switch kindOf(err) {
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

// version is a state of a name that @history lists.
type version struct {
	at hlc.Timestamp
	nameBinding
}

// nameBinding is an interval [since, until) in which a name in dir referred to one inode.
type nameBinding struct {
	dir, ino     ids.Ino
	typ          namespace.Type
	since, until hlc.Timestamp
}

// versions returns the versions of a name, oldest first. Only retained timestamps count, so every
// node lists the same versions however far its garbage collection has come.
func (f *filesystem) versions(ctx context.Context, retained retention.Kept, bindings []nameBinding) ([]version, error) {
	var all []version
	for _, t := range bindings {
		var found []hlc.Timestamp // newest first
		switch t.typ {
		case namespace.Regular:
			if _, err := f.latest(ctx, f.store.DataShard(t.ino)); err != nil {
				return nil, err
			}
			found = f.fileVersions(t.readable(f.store, retained), t)
		case namespace.Directory:
			changes, err := f.changesBelow(ctx, retained, t)
			if err != nil {
				return nil, err
			}
			found = changes.versions(t.readable(f.store, retained), t.until)
		}
		if len(found) == 0 {
			found = []hlc.Timestamp{t.since}
		}
		for _, at := range found {
			all = append(all, version{at, t})
		}
	}
	slices.Reverse(all)
	return all, nil
}

// bindings returns the bindings of a name at retained timestamps, newest first. Each ends just
// after its last retained timestamp.
func (f *filesystem) bindings(retained retention.Kept, dir ids.Ino, name string) []nameBinding {
	var all []nameBinding
	until := hlc.Latest
	f.store.History(ids.Namespace, namespace.DirentKey(dir, name), func(since hlc.Timestamp, value []byte, deleted bool) bool {
		if !deleted && retained.Any(since, until) {
			ino, typ, err := namespace.DecodeDirent(value)
			t := nameBinding{dir: dir, ino: ino, typ: typ, since: since, until: until}
			if t, ok := t.within(t.readable(f.store, retained), since, until); ok && err == nil {
				all = append(all, t)
			}
		}
		until = since
		return true
	})
	return all
}

// fileVersions returns the timestamps at which a file's write runs ended, newest first (U8). Its
// attribute history has a record for each write, truncation or change of times, flagged if it
// starts a run. Before the window of full retention, each record visible at a retained timestamp is
// a version.
func (f *filesystem) fileVersions(retained retention.Kept, t nameBinding) []hlc.Timestamp {
	var run runFinder
	until := t.until
	f.store.History(f.store.DataShard(t.ino), objects.AttrKey(t.ino), func(since hlc.Timestamp, value []byte, deleted bool) bool {
		begins, ends := max(since, t.since), until
		until = min(until, since)
		switch {
		case since >= t.until || deleted && since >= t.since:
			return true
		case begins <= retained.From && !deleted:
			if retained.Any(begins, ends) {
				run.addVersion(begins, value)
			}
			return since > t.since
		case since >= t.since:
			run.add(since, value)
			return true
		case !deleted: // the state in which the file got this name is the first version
			run.add(since, value)
			run.newer.value = nil
			run.endRun()
			run.found = append(run.found, t.since)
		}
		return false
	})
	run.consume()
	run.endRun()
	return run.found
}

// runFinder groups a file's attribute records, given newest first, into write runs.
type runFinder struct {
	found   []hlc.Timestamp
	at      hlc.Timestamp // time of the current run's newest record
	written bool          // the current run changed the contents
	last    []byte        // the record last passed to addVersion
	newer   struct {      // the previous record, held back to compare it with the next
		since hlc.Timestamp
		value []byte
	}
}

// add processes the next older record.
func (r *runFinder) add(since hlc.Timestamp, value []byte) {
	switch {
	case r.newer.value != nil && bytes.Equal(r.newer.value, value):
		r.endRun() // older binaries marked the end of a run with a duplicate record
	case !onlyAtimeChanged(value, r.newer.value):
		r.consume()
	}
	r.newer.since, r.newer.value = since, append(r.newer.value[:0], value...)
}

// addVersion processes a record that is a version by itself. It replaces the next newer version if
// that has the same contents.
func (r *runFinder) addVersion(since hlc.Timestamp, value []byte) {
	r.add(since, value)
	r.endRun()
	if n := len(r.found); r.last != nil && sameContents(value, r.last) {
		r.found = r.found[:n-1]
	}
	r.found = append(r.found, since)
	r.last, r.newer.value = bytes.Clone(value), nil
}

// onlyAtimeChanged reports whether two records differ only in the atime, the run flag and the quota
// ID.
func onlyAtimeChanged(before, after []byte) bool {
	b, err := objects.DecodeAttr(before)
	a, err2 := objects.DecodeAttr(after)
	b.Atime, b.First, b.Quota = a.Atime, a.First, a.Quota
	return err == nil && err2 == nil && a == b
}

// sameContents reports whether the file was not written between two records.
func sameContents(before, after []byte) bool {
	b, err := objects.DecodeAttr(before)
	a, err2 := objects.DecodeAttr(after)
	return err == nil && err2 == nil && a.Written == b.Written && a.Size == b.Size && a.Bytes == b.Bytes
}

// consume adds the held-back record to the current run.
func (r *runFinder) consume() {
	if r.newer.value == nil {
		return
	}
	r.at = max(r.at, r.newer.since)
	a, err := objects.DecodeAttr(r.newer.value)
	if err == nil && a.Written == int64(r.newer.since) {
		r.written = true
	}
	if a.First {
		r.endRun()
	}
	r.newer.value = nil
}

// endRun completes the current run. Further records belong to an older one.
func (r *runFinder) endRun() {
	if r.written {
		r.found = append(r.found, r.at)
	}
	r.at, r.written = 0, false
}
