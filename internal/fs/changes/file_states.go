package changes

import (
	"bytes"
	"cmp"
	"maps"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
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
func readFileAt(c *command.Call, then index.Reader, ino ids.Ino, at hlc.Timestamp) (*fileAt, error) {
	inode, err := namespace.Stat(then, ino)
	if err != nil {
		return nil, retain.ErrNotRetained(at)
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
		r, err := c.Reads.AsOf(c.Ctx, c.Store.DataShard(ino), at)
		if err != nil {
			return nil, err
		}
		file.attr, _ = contents.Stat(r, ino)
		file.purged = c.Reads.IsPurged(c.Ctx, ino, at)
	}
	return file, c.Reads.CheckReadable(c.Ctx, ino, at, retain.Path)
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
	a := &s.inode
	b := &t.inode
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
	return fields
}

// compareChunk is the number of bytes that equalBytes reads at a time.
const compareChunk = 256 << 10

// equalBytes reports whether two regular files of one size can be read and have the same contents.
func equalBytes(c *command.Call, a, b *fileAt) bool {
	size := a.attr.Size
	read := func(s *fileAt, off int64, p []byte) error {
		r, err := c.Reads.AsOf(c.Ctx, c.Store.DataShard(s.ino), s.at)
		if err == nil {
			_, err = c.Store.ReadFile(c.Ctx, r, s.ino, off, p)
		}
		return cmp.Or(err, c.Ctx.Err())
	}
	p := make([]byte, min(size, compareChunk))
	q := make([]byte, min(size, compareChunk))
	for off := int64(0); off < size; off += compareChunk {
		n := min(size-off, compareChunk)
		if read(a, off, p[:n]) != nil || read(b, off, q[:n]) != nil || !bytes.Equal(p[:n], q[:n]) {
			return false
		}
	}
	return true
}
