package fusefs

import (
	"bytes"
	"cmp"
	"maps"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// fileAt is a file of any type at one timestamp, as dfs log and dfs diff compare it.
type fileAt struct {
	ino    ids.Ino
	at     hlc.Timestamp
	inode  namespace.Inode
	attr   contents.Attr
	xattrs map[string]string
	purged bool
}

// readFileAt reads an inode's metadata from then, the namespace at a timestamp. It fails with
// errs.Stale if that state is not retained.
func (f *filesystem) readFileAt(c *call, then index.Reader, ino ids.Ino, at hlc.Timestamp) (*fileAt, error) {
	inode, err := namespace.Stat(then, ino)
	if err != nil {
		return nil, errNotRetained(at)
	}
	file := &fileAt{ino: ino, at: at, inode: inode}
	if inode.XattrBytes > 0 {
		file.xattrs = map[string]string{}
		names, _ := namespace.ListXattr(then, ino)
		for _, name := range names {
			value, _ := namespace.GetXattr(then, ino, name)
			file.xattrs[name] = string(value)
		}
	}
	if inode.Type() == namespace.Regular {
		r, err := f.reads.AsOf(c.ctx, f.store.DataShard(ino), at)
		if err != nil {
			return nil, err
		}
		file.attr, _ = contents.Stat(r, ino)
		file.purged = f.reads.IsPurged(ino, at)
	}
	return file, f.reads.CheckThinned(ino, at, namespace.Traversable)
}

func (s *fileAt) mtime() int64 {
	_, mtime, _ := s.attr.Times(s.inode.Atime, s.inode.Mtime, s.inode.Ctime)
	return mtime
}

// public returns the state as a reply shows it.
func (s *fileAt) public(path string) *mountcall.State {
	return &mountcall.State{
		Path: path, At: s.at, Ino: s.ino, Mode: s.inode.Mode, UID: s.inode.UID, GID: s.inode.GID,
		Size: s.attr.Size + int64(len(s.inode.Target)), Mtime: s.mtime(), Target: s.inode.Target,
		Purged: s.purged, Lost: s.attr.Lost,
	}
}

// sameData reports whether two files of one type are known, from their metadata, to have the same
// contents.
func (s *fileAt) sameData(t *fileAt) bool {
	unwritten := s.ino == t.ino && s.attr.Written == t.attr.Written
	return s.inode.Target == t.inode.Target && s.inode.Rdev == t.inode.Rdev && s.attr.Size == t.attr.Size &&
		(unwritten || s.attr.Bytes == 0 && t.attr.Bytes == 0 && !s.attr.Lost && !t.attr.Lost)
}

// differences returns the mountcall.Change.Fields for the attributes of two files of one type. The
// mtime and link count of a directory only reflect its entries, so they do not count.
func (s *fileAt) differences(t *fileAt) (fields []string) {
	a, b := &s.inode, &t.inode
	add := func(name string, differs bool) {
		if differs {
			fields = append(fields, name)
		}
	}
	add("mode", a.Mode != b.Mode)
	add("owner", a.UID != b.UID || a.GID != b.GID)
	add("mtime", !a.IsDir() && s.mtime() != t.mtime())
	add("xattrs", !maps.Equal(s.xattrs, t.xattrs))
	add("flags", a.Flags != b.Flags)
	add("links", !a.IsDir() && a.Nlink != b.Nlink)
	return fields
}

// compareChunk is the number of bytes that equalBytes reads at a time.
const compareChunk = 256 << 10

// equalBytes reports whether two regular files of one size can be read and have the same contents.
func (f *filesystem) equalBytes(c *call, a, b *fileAt) bool {
	size := a.attr.Size
	read := func(s *fileAt, off int64, p []byte) error {
		r, err := f.reads.AsOf(c.ctx, f.store.DataShard(s.ino), s.at)
		if err == nil {
			_, err = f.store.ReadFile(c.ctx, r, s.ino, off, p)
		}
		return cmp.Or(err, c.ctx.Err())
	}
	p, q := make([]byte, min(size, compareChunk)), make([]byte, min(size, compareChunk))
	for off := int64(0); off < size; off += compareChunk {
		n := min(size-off, compareChunk)
		if read(a, off, p[:n]) != nil || read(b, off, q[:n]) != nil || !bytes.Equal(p[:n], q[:n]) {
			return false
		}
	}
	return true
}

// mayUse reports whether the caller has a right on an entry of then, the namespace at a timestamp.
// It is false if the permissions are not retained.
func (c *call) mayUse(then index.Reader, at hlc.Timestamp, e pathEntry, want namespace.Right) bool {
	return c.creds.Override && !c.creds.Nested ||
		c.auth.checkIn(then, searchKey{dir: e.dir, at: at}, inodeUse{ino: e.ino, name: e.name, want: want}) == nil
}

// listEntries returns the entries of a directory, sorted by name.
func listEntries(r index.Reader, dir ids.Ino) (entries []pathEntry) {
	namespace.List(r, dir, "", func(name string, ino ids.Ino, t namespace.Type) bool {
		entries = append(entries, pathEntry{dir, name, ino, t})
		return true
	})
	return entries
}

// The limits on the changes that calls hold in memory, at a few hundred bytes each.
const (
	maxItems       = 1 << 20 // of one call
	maxSharedItems = 1 << 21 // of all calls together
	maxItemsOfRoot = 1 << 24 // of one call by root, to which the others do not apply
)

// itemBytes is the memory that counts as one change.
const itemBytes = 256

// hold counts a value of any size, such as a path, toward the limits of checkItems until the call
// ends. The paths of a deep tree take memory in proportion to the square of its depth.
func (c *call) hold(bytes int) { c.extra.Add(int64(bytes / itemBytes)) }

// checkItems records that the call holds n changes. It fails if those are too many, or if the call
// is canceled.
func (c *call) checkItems(n int) error {
	c.changes.Store(int64(n))
	return c.checkHeld()
}

// checkHeld is checkItems for an unchanged number of changes.
func (c *call) checkHeld() error {
	n, root := c.changes.Load()+c.extra.Load(), c.creds.Is(0)
	if n > maxItemsOfRoot || n > maxItems && !root {
		return hint.Add(errs.New(errs.TooLarge, "there are too many changes, or their paths are too long"),
			"name a subdirectory or a shorter interval")
	}
	if !root && c.table.items.Add(n-c.items.Swap(n)) > maxSharedItems && n > replyItems {
		return hint.Add(errs.New(errs.Busy, "other commands are using the mount's memory"), "try again later")
	}
	return c.ctx.Err()
}

// replyItems is the number of changes in each part of a long reply.
const replyItems = 1024
