package namespace

import (
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// linkRow returns the link record for ino's entry in dir. A file may have several names in one
// directory, so its name is part of the key. A directory has only one name, which is stored as the
// value. DirName can then use Get, whose results clients cache, instead of Scan.
func linkRow(ino ids.Ino, t Type, dir ids.Ino, name string) (key, value []byte) {
	if t == Directory {
		return LinkKey(ino, dir, ""), []byte(name)
	}
	return LinkKey(ino, dir, name), nil
}

// LinkKey returns the key of a link. name is "" if ino is a directory.
func LinkKey(ino, dir ids.Ino, name string) []byte {
	return append(binary.BigEndian.AppendUint64(table.InoKey(table.Link, ino, 8+len(name)), uint64(dir)), name...)
}

// LinkRange returns the bounds of the keys of an inode's links.
func LinkRange(ino ids.Ino) (from, to []byte) { return table.InoRange(table.Link, ino) }

// AllLinksRange returns the bounds of the keys of all links.
func AllLinksRange() (from, to []byte) { return table.Range(table.Link) }

// Linked returns the inode to which the link with a key belongs.
func Linked(key []byte) ids.Ino { return table.KeyIno(key) }

// IsLinkKey reports whether a key is long enough to have been made by LinkKey, and is in its table.
func IsLinkKey(key []byte) bool { return table.IsLinkKey(key) }

func linkName(key, value []byte) string { return string(key[table.LinkPrefix:]) + string(value) }

// Links calls fn for the entries that refer to an inode, ordered by directory number and name, until
// fn returns false. There may be MaxLinks of them. The root and orphans have none.
func Links(r index.Reader, ino ids.Ino, fn func(dir ids.Ino, name string) bool) {
	from, to := LinkRange(ino)
	r.Scan(from, to, func(k, v []byte) bool { return fn(table.LinkDir(k), linkName(k, v)) })
}

// DirName returns the name of the directory dir in parent, or "" if it has none there.
func DirName(r index.Reader, parent, dir ids.Ino) string {
	name, _ := r.Get(LinkKey(dir, parent, ""))
	return string(name)
}

// A PathStep is one directory of a path.
type PathStep struct {
	Ino  ids.Ino
	Name string        // "" for the first step and for a removed directory
	Born hlc.Timestamp // 0 for the first step
}

// ErrOutsideRoot reports a directory that is not below the root of a mount.
var ErrOutsideRoot = errs.New(errs.AccessDenied, "the directory is outside the root of the mount")

// Path returns the directories from root to dir, including both. It reads nothing above root. It fails
// with ErrOutsideRoot, with errs.NotFound if a directory is missing, and with errs.Stale if r shows an
// expired timestamp whose records do not form a tree.
func Path(r index.Reader, root, dir ids.Ino) ([]PathStep, error) {
	var path []PathStep
	for seen := map[ids.Ino]bool{}; dir != root; {
		if dir == ids.RootIno {
			return nil, ErrOutsideRoot
		}
		inode, err := Stat(r, dir)
		if err != nil {
			return nil, err
		}
		if seen[dir] {
			return nil, errs.Stale
		}
		seen[dir] = true
		path = append(path, PathStep{dir, DirName(r, inode.Parent, dir), hlc.Timestamp(inode.Btime)})
		dir = inode.Parent
	}
	path = append(path, PathStep{Ino: root})
	slices.Reverse(path)
	return path, nil
}

// An Entry is a directory entry, which existed during [Since, Until).
type Entry struct {
	Dir          ids.Ino
	Name         string
	Ino          ids.Ino
	Since, Until hlc.Timestamp // Until is hlc.Latest if it still exists
}

// Entries calls fn for the current and the stored past entries of a directory. Unless name is empty,
// it selects one name. An entry that changes meanwhile may be reported twice.
func Entries(x *index.Index, dir ids.Ino, name string, fn func(Entry, Type)) {
	from, to := table.InoRange(table.Dirent, dir)
	if name != "" {
		from = DirentKey(dir, name)
		to = DirentKey(dir, name+"\x00")
	}
	allVersions(x, from, to, func(v index.Version) {
		name := table.KeyName(v.Key)
		ino, t := mustDirent(dir, name, v.Value)
		fn(Entry{dir, name, ino, v.Since, v.Until}, t)
	})
}

// EntriesNamed is like Entries for all directories, and the names that match accepts. It reads every entry
// of the filesystem.
func EntriesNamed(x *index.Index, match func(name string) bool, fn func(Entry, Type)) {
	allVersions(x, []byte{table.Dirent}, []byte{table.Dirent + 1}, func(v index.Version) {
		if dir, name := table.KeyIno(v.Key), table.KeyName(v.Key); match(name) {
			ino, t := mustDirent(dir, name, v.Value)
			fn(Entry{dir, name, ino, v.Since, v.Until}, t)
		}
	})
}

// EntriesOf is like Entries for the entries that refer or referred to an inode.
func EntriesOf(x *index.Index, ino ids.Ino, fn func(Entry)) {
	from, to := LinkRange(ino)
	allVersions(x, from, to, func(v index.Version) {
		fn(Entry{table.LinkDir(v.Key), linkName(v.Key, v.Value), ino, v.Since, v.Until})
	})
}

// allVersions calls fn for the current and the past versions in a range of keys. The current
// versions come first, so a version that is replaced between the two scans appears twice. In the
// other order it would be missed.
func allVersions(x *index.Index, from, to []byte, fn func(index.Version)) {
	x.Live(ids.Namespace, from, to, func(key, value []byte, since hlc.Timestamp) bool {
		fn(index.Version{Key: key, Value: value, Since: since, Until: hlc.Latest})
		return true
	})
	x.Superseded(ids.Namespace, from, to, func(v index.Version) bool {
		fn(v)
		return true
	})
}

// putEntry points a name at n. If the name referred to another inode, the caller must call deleteLink.
func (c *change) putEntry(dir *loadedInode, name string, n *loadedInode) {
	c.put(DirentKey(dir.ino, name), encodeDirent(n.ino, n.Type()))
	key, value := linkRow(n.ino, n.Type(), dir.ino, name)
	c.writes = append(c.writes, write{key: key, value: value, isNew: true})
}

// deleteEntry removes a name of n.
func (c *change) deleteEntry(dir *loadedInode, name string, n *loadedInode) {
	c.delete(DirentKey(dir.ino, name))
	c.deleteLink(dir, name, n)
}

// deleteLink deletes the link for one name of n. The call must precede a putEntry of n in the same
// directory. The key of a directory's link has no name, so after "mv a b" the old and the new link
// have the same key, and a later deletion would remove the new link.
func (c *change) deleteLink(dir *loadedInode, name string, n *loadedInode) {
	key, _ := linkRow(n.ino, n.Type(), dir.ino, name)
	c.delete(key)
	dir.lostSubdir = dir.lostSubdir || n.IsDir()
}
