package fusefs

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// dirEntry is one entry of a directory listing.
type dirEntry struct {
	name string
	key  history.Node // the node that the name refers to
	mode uint32       // type bits
}

// lister calls fn for the entries after a name, in order, until fn returns false. It serves many
// requests, and may be shared by several streams.
type lister func(ctx index.Scope, after string, fn func(e dirEntry) bool)

// dirStream is an open directory. It lists a snapshot taken at the first read or rewind (U3), so
// concurrent changes never cause an entry to be skipped or repeated. If that timestamp stops being
// retained, the rest of a live directory comes from the current state. An offset is the number of
// preceding entries; to support seeking, the stream remembers the name at every markEvery-th
// offset.
//
// An NFS server reopens the directory for each client request, and the client may have removed
// earlier entries by then. So a stream whose first read is at a nonzero offset continues the
// directory's most recent stream, at the same timestamp.
type dirStream struct {
	// open returns a lister for the directory at a timestamp (0 for the current state), and the
	// timestamp that it used.
	open   func(ctx *vfs.Caller, at hlc.Timestamp) (lister, hlc.Timestamp, error)
	n      *node
	recent *recentDirs

	mu    sync.Mutex
	list  lister        // nil until the first read
	at    hlc.Timestamp // timestamp of list; set without list after a live upgrade
	dots  [2]uint64     // inode numbers of "." and ".."
	ahead []dirEntry    // entries fetched but not yet returned
	next  uint64        // the offset of ahead[0]
	last  string        // the name before ahead[0]
	marks []string      // marks[i] is the name before entry i*markEvery
}

const (
	dotEntries = 2
	markEvery  = 512
	batchSize  = 512
)

// OpenDir is opendir(3).
func (f *filesystem) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) (code fuse.Status) {
	n, err := f.node(in.NodeId)
	if err != nil {
		return f.toStatus("opendir", err)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	if err := f.history.Viewer(ctx).Authorize(n.Node, namespace.MayRead); err != nil {
		return f.toStatus("opendir", err)
	}
	h := &handle{n: n, file: f.fs.NewHandle(n.file(), in.Flags)}
	dots, err := f.dots(ctx, n)
	if err != nil {
		err = f.history.CheckRetained(ctx, n.Node, n.file().StaleIfMissing(err))
	} else {
		err = f.history.Pins.Opened(ctx, n.Node, &n.visits, true)
	}
	if err != nil {
		f.fs.Release(h.file, func() {})
		return f.toStatus("opendir", err)
	}
	h.dir = f.newStream(n, in.Flags, dots)
	out.Fh = f.handles.add(h)
	// The kernel drops the listing of a live directory when its mtime changes.
	if n.Kind == history.Historical || n.live() && !isNameSearch(in.Flags) && f.cache.CachesListing(n.Ino) {
		out.OpenFlags = fuse.FOPEN_CACHE_DIR | fuse.FOPEN_KEEP_CACHE
	}
	if n.Kind == history.Historical && n.listedAs.Swap(dots[0]) != dots[0] {
		out.OpenFlags &^= fuse.FOPEN_KEEP_CACHE
	}
	return fuse.OK
}

func (f *filesystem) newStream(n *node, flags uint32, dots [2]uint64) *dirStream {
	if n.live() && isNameSearch(flags) {
		if unlisted := f.nodes.unlistedIn(n.Ino); len(unlisted) > 0 {
			open := func(ctx *vfs.Caller, at hlc.Timestamp) (lister, hlc.Timestamp, error) {
				list, at, err := f.lister(ctx, n, flags, at)
				return withUnlisted(unlisted, list), at, err
			}
			return &dirStream{n: n, recent: new(recentDirs), dots: dots, open: open} // no other stream may continue it
		}
	}
	open := func(ctx *vfs.Caller, at hlc.Timestamp) (list lister, _ hlc.Timestamp, err error) {
		if !n.virtual() {
			return f.lister(ctx, n, flags, at)
		}
		list, err = f.listVirtual(ctx, n)
		return list, f.store.Physical(), err
	}
	return &dirStream{n: n, recent: &f.recentDirs, dots: dots, open: open}
}

// lister returns a lister for a live or historical directory, and the timestamp that it reads. A
// live directory is listed as of at, if that is nonzero and still retained.
func (f *filesystem) lister(
	ctx index.Scope, n *node, flags uint32, at hlc.Timestamp,
) (list lister, _ hlc.Timestamp, err error) {
	if n.live() && at == 0 {
		if list := f.leasedLister(ctx, n, flags); list != nil {
			return list, hlc.Latest, nil
		}
	}
	began, r := f.store.Physical(), index.Reader(nil)
	if n.live() && at != 0 && at != hlc.Latest && f.store.Retained(ctx).From <= at && f.reads.Intact(ctx, n.Ino, at) {
		began = at
		r, err = f.reads.AsOf(ctx, ids.Namespace, at)
	} else {
		r, err = f.namespaceOf(ctx, n)
	}
	if err != nil {
		return nil, 0, err
	}
	inode, err := namespace.Stat(r, n.Ino)
	if err != nil {
		return nil, 0, err
	}
	f.fs.RecordRead(n.file(), flags, &inode)
	return func(ctx index.Scope, after string, fn func(e dirEntry) bool) {
		r := index.Bind(ctx, r)
		if n.live() && (f.store.Retained(ctx).From > began || !f.reads.Intact(ctx, n.Ino, index.TimestampOf(r))) {
			// The old row of a name that was rebound may have been garbage-collected, and the name
			// would be skipped.
			r = f.store.Applied(ctx, ids.Namespace)
		}
		namespace.List(r, n.Ino, after, func(name string, ino ids.Ino, t namespace.Type) bool {
			key := history.Node{Ino: ino}
			if n.Kind == history.Historical {
				key = n.Child(name, ino)
			}
			return fn(dirEntry{name: name, key: key, mode: t.Mode()})
		})
	}, index.TimestampOf(r), nil
}

// leasedLister returns a lister for a live directory that needs no round trip, or nil.
func (f *filesystem) leasedLister(ctx index.Scope, n *node, flags uint32) lister {
	var all []dirEntry
	inode, ok := f.reads.LeasedListing(ctx, n.Ino, func(name string, ino ids.Ino, t namespace.Type) bool {
		all = append(all, dirEntry{name: name, key: history.Node{Ino: ino}, mode: t.Mode()})
		return true
	})
	if !ok {
		return nil
	}
	f.fs.RecordRead(n.file(), flags, &inode)
	return func(_ index.Scope, after string, fn func(e dirEntry) bool) {
		for _, e := range all {
			if e.name > after && !fn(e) {
				return
			}
		}
	}
}

// dots returns the inode numbers of "." and "..", which applications only display. It fails if the
// directory no longer exists.
func (f *filesystem) dots(ctx index.Scope, n *node) ([2]uint64, error) {
	self := f.history.InoOf(ctx, n.Node)
	if n.virtual() {
		return [2]uint64{self, uint64(n.Ino)}, nil
	}
	// The root always exists, so opening it need not wait. df opens it before it calls statfs(2),
	// which works without a quorum.
	if n.id == rootID {
		return [2]uint64{self, self}, nil
	}
	r, err := f.reads.InodeState(ctx, n.file())
	if err != nil {
		return [2]uint64{}, err
	}
	parent, err := namespace.Parent(r, n.Ino)
	if err != nil {
		return [2]uint64{}, err
	}
	key := n.Node
	if n.Ino != f.cfg.Root {
		key.Ino = parent
	}
	return [2]uint64{self, f.history.InoOf(ctx, key)}, nil
}

// rewind restarts the stream on the directory's current state.
func (d *dirStream) rewind(ctx *vfs.Caller) error {
	list, at, err := d.open(ctx, 0)
	if err := index.Outcome(ctx, err); err != nil {
		return err
	}
	d.list, d.at, d.ahead, d.next, d.last, d.marks = list, at, nil, 0, "", []string{""}
	return nil
}

// resume continues a stream that was opened before a live upgrade.
func (d *dirStream) resume(ctx *vfs.Caller) error {
	list, at, err := d.open(ctx, d.at)
	if err := index.Outcome(ctx, err); err != nil {
		return err
	}
	d.list, d.at = list, at
	return nil
}

// continueRecent copies the position of the directory's most recent stream, and reports whether
// there is one.
func (d *dirStream) continueRecent() bool {
	before := d.recent.get(d.n)
	if before == nil || d.n.virtual() { // listings of @history depend on the caller
		return false
	}
	before.mu.Lock() // no deadlock: a stream that has been read never locks another
	defer before.mu.Unlock()
	d.list, d.at, d.next, d.last, d.marks = before.list, before.at, before.next, before.last, slices.Clip(before.marks)
	return true
}

// close frees the buffered entries. It keeps the position for continueRecent.
func (d *dirStream) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ahead = nil
}

// recentDirs maps directories to the stream that read them last. The zero value is ready to use.
type recentDirs struct {
	mu  sync.Mutex
	all map[*node]*dirStream
}

const (
	maxRecentDirs = 1024
	fewEntries    = 8 // this many fit in any NFS reply
)

func (r *recentDirs) get(n *node) *dirStream {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.all[n]
}

func (r *recentDirs) add(d *dirStream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.all == nil || len(r.all) >= maxRecentDirs {
		r.all = map[*node]*dirStream{} // best effort: evict everything
	}
	r.all[d.n] = d
}

// seek moves the stream to an offset, which excludes "." and "..".
func (d *dirStream) seek(ctx index.Scope, off uint64) error {
	switch {
	case off == d.next:
		return nil
	case off > d.next && off-d.next < uint64(len(d.ahead)):
		d.skip(int(off - d.next))
		return nil
	}
	m := min(off/markEvery, uint64(len(d.marks)-1))
	if d.next > off || d.next < m*markEvery {
		d.ahead, d.next, d.last = nil, m*markEvery, d.marks[m]
	}
	for d.next < off {
		if more, err := d.fill(ctx); !more {
			return err
		}
		d.skip(min(len(d.ahead), int(min(off-d.next, batchSize))))
	}
	return nil
}

// skip consumes k buffered entries.
func (d *dirStream) skip(k int) {
	for range k {
		d.last = d.ahead[0].name
		d.ahead = d.ahead[1:]
		d.next++
		if d.next%markEvery == 0 && int(d.next/markEvery) == len(d.marks) {
			d.marks = append(d.marks, d.last)
		}
	}
}

// fill fetches more entries if the buffer is empty. It returns false at the end of the directory.
func (d *dirStream) fill(ctx index.Scope) (more bool, err error) {
	if len(d.ahead) > 0 {
		return true, nil
	}
	batch := make([]dirEntry, 0, batchSize)
	d.list(ctx, d.last, func(e dirEntry) bool {
		batch = append(batch, e)
		return len(batch) < batchSize
	})
	if err = ctx.ReadErr(); err == nil {
		d.ahead = batch
	}
	return len(d.ahead) > 0, err
}

// read calls add for each entry from offset off until add returns false. after is the offset of the
// following entry.
func (d *dirStream) read(ctx *vfs.Caller, off uint64, add func(e dirEntry, after uint64) bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if off != 0 && d.list == nil { // this waits for another stream, or asks whether d.at is still retained
		vfs.WillWait(ctx)
	}
	var err error
	switch {
	case off == 0 || d.list == nil && d.at == 0 && !d.continueRecent():
		err = d.rewind(ctx)
	case d.list == nil:
		err = d.resume(ctx)
	}
	if err != nil {
		return err
	}
	for ; off < dotEntries; off++ {
		name := [dotEntries]string{".", ".."}[off]
		if !add(dirEntry{name: name, mode: namespace.Directory.Mode()}, off+1) {
			return nil
		}
	}
	if err := d.seek(ctx, off-dotEntries); err != nil {
		return err
	}
	more, err := d.fill(ctx)
	if more && d.next+uint64(len(d.ahead)) > fewEntries {
		d.recent.add(d)
	}
	if d.next != off-dotEntries {
		return err // beyond the end
	}
	for more && add(d.ahead[0], d.next+dotEntries+1) {
		d.skip(1)
		more, err = d.fill(ctx)
	}
	return err
}

// fuseDirEntry converts an entry to the form of getdents(2).
func (f *filesystem) fuseDirEntry(ctx index.Scope, h *handle, e dirEntry, after uint64) fuse.DirEntry {
	line := fuse.DirEntry{Name: e.name, Mode: e.mode, Off: after}
	switch {
	case after == 1:
		line.Ino = h.dir.dots[0]
	case after == 2:
		line.Ino = h.dir.dots[1]
	default:
		line.Ino = f.history.InoOf(ctx, e.key)
	}
	return line
}

// ReadDir is readdir(3).
func (f *filesystem) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) (code fuse.Status) {
	h := f.handles.dir(in.Fh)
	if h == nil {
		return f.handles.refuse(in.Fh)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	err := h.dir.read(ctx, in.Offset, func(e dirEntry, after uint64) bool {
		return out.AddDirEntry(f.fuseDirEntry(ctx, h, e, after))
	})
	return f.toStatus("readdir", f.history.CheckEntriesRetained(ctx, h.n.Node, err))
}

// ReadDirPlus is readdir(3) combined with a lookup of each entry. It omits the lookups, as the
// protocol allows, unless the kernel would cache the results.
func (f *filesystem) ReadDirPlus(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) (code fuse.Status) {
	h := f.handles.dir(in.Fh)
	if h == nil {
		return f.handles.refuse(in.Fh)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	var found []uint64
	cached := h.n.live() && f.cache.CachesListing(h.n.Ino)
	err := h.dir.read(ctx, in.Offset, func(e dirEntry, after uint64) bool {
		entry := out.AddDirLookupEntry(f.fuseDirEntry(ctx, h, e, after))
		if entry == nil {
			return false
		}
		if after > dotEntries && cached && f.liveEntry(ctx, h.n, e.name, entry) != nil {
			*entry = fuse.EntryOut{} // a later LOOKUP reports the error
		}
		if entry.NodeId != 0 {
			found = append(found, entry.NodeId)
		}
		return true
	})
	if index.Outcome(ctx, err) != nil { // the kernel will not learn of these references
		for _, id := range found {
			f.Forget(id, 1)
		}
	}
	return f.toStatus("readdir", f.history.CheckEntriesRetained(ctx, h.n.Node, err))
}

// ReleaseDir is closedir(3).
func (f *filesystem) ReleaseDir(in *fuse.ReleaseIn) { f.Release(nil, in) }

// statfsTimeout is how long statfs(2) waits for remote quota usage.
const statfsTimeout = 2 * time.Second

// StatFs is statfs(2). It needs no quorum: free space is approximate anyway, and operators need df
// most when the cluster is unhealthy. It ignores a quota that it cannot read in time.
func (f *filesystem) StatFs(cancel <-chan struct{}, h *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	const block = 4096
	ctx, stop := context.WithTimeout(f.ctx, statfsTimeout)
	defer stop()
	f.conn.Detach(h.Unique)
	var ino ids.Ino
	if n := f.nodes.find(h.NodeId); n != nil && n.live() {
		ino = n.Ino
	}
	space := f.fs.Space(ctx, ino)
	*out = fuse.StatfsOut{
		Bsize: block, Frsize: block, NameLen: namespace.MaxName,
		Blocks: space.TotalBytes / block, Bfree: (space.FreeBytes + space.UnavailableBytes) / block,
		Bavail: space.FreeBytes / block, Files: space.Files, Ffree: space.FreeFiles,
	}
	return fuse.OK
}
