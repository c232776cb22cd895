package fusefs

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// dirStream is an open directory. It keeps the listing of its first read or last rewind (U3).
type dirStream struct {
	dots    [dotEntries]uint64      // inode numbers of "." and ".."
	listing atomic.Pointer[listing] // nil until the first read, and after a live upgrade
}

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
	h.dir = &dirStream{dots: dots}
	out.Fh = f.handles.add(h)
	// The kernel drops the listing of a live directory when its mtime changes.
	if n.Kind == history.Historical || n.live() && !isNameSearch(in.Flags) && f.cache.CachesListing(n.Ino) {
		out.OpenFlags = fuse.FOPEN_CACHE_DIR | fuse.FOPEN_KEEP_CACHE
	}
	// A listing from an earlier epoch may show lost changes.
	if (n.Kind == history.Historical || f.nodes.epoch > 0) && n.listedAs.Swap(dots[0]) != dots[0] {
		out.OpenFlags &^= fuse.FOPEN_KEEP_CACHE
	}
	return fuse.OK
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

// readEntries calls add for each entry of an open directory that follows an offset, until add returns false.
func (f *filesystem) readEntries(ctx *state.Caller, h *handle, offset uint64, add func(fuse.DirEntry) bool) error {
	l := h.dir.listing.Load()
	if l == nil || offset == 0 {
		var err error
		if offset == 0 {
			l, err = f.list(ctx, h)
		} else {
			l, err = f.resume(ctx, h)
		}
		if err := index.Outcome(ctx, err); err != nil {
			return err
		}
		h.dir.listing.Store(l)
	}
	for ; offset < dotEntries; offset++ {
		name := [dotEntries]string{".", ".."}[offset]
		if !add(fuse.DirEntry{Name: name, Mode: namespace.Directory.Mode(), Ino: h.dir.dots[offset], Off: offset + 1}) {
			return nil
		}
	}
	for e, sure := range l.rest(offset) {
		if !sure {
			exists, err := f.confirm(ctx, h.n.Ino, &e)
			if err != nil {
				return err
			}
			if !exists {
				continue
			}
		}
		if h.n.Kind == history.Historical {
			e.ino = f.history.InoOf(ctx, h.n.Child(e.name, ids.Ino(e.ino)))
		}
		if !add(fuse.DirEntry{Name: e.name, Mode: e.mode, Ino: e.ino, Off: e.offset}) {
			break
		}
	}
	return nil
}

// ReadDir is readdir(3).
func (f *filesystem) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) (code fuse.Status) {
	h := f.handles.dir(in.Fh)
	if h == nil {
		return f.handles.refuse(in.Fh)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	err := f.readEntries(ctx, h, in.Offset, out.AddDirEntry)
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
	err := f.readEntries(ctx, h, in.Offset, func(e fuse.DirEntry) bool {
		entry := out.AddDirLookupEntry(e)
		if entry == nil {
			return false
		}
		if e.Off > dotEntries && cached && f.liveEntry(ctx, h.n, e.Name, entry) != nil {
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
	space := f.fs.Quotas.Space(ctx, ino)
	*out = fuse.StatfsOut{
		Bsize: block, Frsize: block, NameLen: namespace.MaxName,
		Blocks: space.TotalBytes / block, Bfree: (space.FreeBytes + space.UnavailableBytes) / block,
		Bavail: space.FreeBytes / block, Files: space.Files, Ffree: space.FreeFiles,
	}
	return fuse.OK
}
