package namespace

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

// Check scans all records and calls report for each violation of T2, T3, T6, T7, T9, T11, T13,
// T15 and T16. It uses memory proportional to the number of inodes.
func Check(r index.Reader, report func(problem string)) {
	c := checker{
		r: r, inodes: map[ids.Ino]Inode{},
		report: func(format string, args ...any) { report(fmt.Sprintf(format, args...)) },
		links:  map[ids.Ino]uint32{}, subdirs: map[ids.Ino]uint32{}, entries: map[ids.Ino]uint64{},
		xattrs: map[ids.Ino]uint32{}, orphans: map[ids.Ino]bool{},
	}
	c.load()
	for _, ino := range sorted(c.inodes) {
		c.checkInode(ino, c.inodes[ino])
	}
	for _, ino := range sorted(c.orphans) {
		if _, ok := c.inodes[ino]; !ok {
			c.report("T2: orphan %d has no inode", ino)
		}
	}
	for _, ino := range sorted(c.xattrs) {
		if _, ok := c.inodes[ino]; !ok {
			c.report("T6: attributes of inode %d, which does not exist", ino)
		}
	}
	c.checkTree()
	locks.Check(r, c.report)
	c.checkLeases()
	c.checkRights()
	c.checkDelegations()
	retain.Check(r, TreeOf(r), c.report)
	c.checkQuotas()
}

func sorted[V any](m map[ids.Ino]V) []ids.Ino { return slices.Sorted(maps.Keys(m)) }

type checker struct {
	r       index.Reader
	report  func(format string, args ...any)
	inodes  map[ids.Ino]Inode
	links   map[ids.Ino]uint32 // number of entries that refer to each inode
	subdirs map[ids.Ino]uint32 // number of subdirectories of each directory
	entries map[ids.Ino]uint64 // number of entries in each directory
	xattrs  map[ids.Ino]uint32 // total bytes of xattr names of each inode
	orphans map[ids.Ino]bool   // orphans that are not Gone
}

func (c *checker) load() {
	scan := func(id byte, fn func(k, v []byte)) {
		from, to := table.Range(id)
		c.r.Scan(from, to, func(k, v []byte) bool {
			fn(k, v)
			return true
		})
	}
	scan(table.Inode, func(k, v []byte) {
		n, err := DecodeInode(v)
		if err != nil {
			c.report("T6: inode %d: %v", table.KeyIno(k), err)
			return
		}
		c.inodes[table.KeyIno(k)] = n
	})
	scan(table.Dirent, func(k, v []byte) { c.checkDirent(table.KeyIno(k), table.KeyName(k), v) })
	scan(table.Link, func(k, v []byte) {
		if !IsLinkKey(k) {
			c.report("T6: link with key %x", k)
		} else if ino, _, _ := DecodeDirent(get(c.r, DirentKey(table.LinkDir(k), linkName(k, v)))); ino != table.KeyIno(k) {
			c.report("T2: inode %d has the link %q in directory %d, which has no such entry",
				table.KeyIno(k), linkName(k, v), table.LinkDir(k))
		}
	})
	scan(table.Xattr, func(k, v []byte) { c.xattrs[table.KeyIno(k)] += uint32(len(table.KeyName(k)) + 1) })
	scan(table.Orphan, func(k, v []byte) {
		o, err := decodeOrphan(v)
		if err != nil {
			c.report("T6: orphan %d: %v", table.KeyIno(k), err)
		} else if _, exists := c.inodes[table.KeyIno(k)]; o.Gone && exists {
			c.report("T2: inode %d is gone but exists", table.KeyIno(k))
		} else if !o.Gone {
			c.orphans[table.KeyIno(k)] = true
		}
	})
}

// get returns the value of a key, or nil.
func get(r index.Reader, key []byte) []byte {
	value, _ := r.Get(key)
	return value
}

func (c *checker) checkDirent(dir ids.Ino, name string, v []byte) {
	ino, t, err := DecodeDirent(v)
	if err != nil {
		c.report("T6: entry %q of directory %d: %v", name, dir, err)
		return
	}
	c.links[ino]++
	c.entries[dir]++
	n, ok := c.inodes[ino]
	parent := c.inodes[dir]
	switch {
	case !ok:
		c.report("T2: entry %q of directory %d names inode %d, which does not exist", name, dir, ino)
	case n.Type() != t:
		c.report("T2: entry %q of directory %d has type %d, inode %d has %d", name, dir, t, ino, n.Type())
	case !parent.IsDir() || parent.Nlink == 0:
		c.report("T2: entry %q is in inode %d, which is not a linked directory", name, dir)
	}
	key, want := linkRow(ino, t, dir, name)
	if value, ok := c.r.Get(key); !ok || !bytes.Equal(value, want) {
		c.report("T2: inode %d lacks the link for entry %q of directory %d", ino, name, dir)
	}
	if t == Directory {
		c.subdirs[dir]++
		if n.Parent != dir {
			c.report("T3: directory %d is in %d but has %d as its parent", ino, dir, n.Parent)
		}
	}
}

func (c *checker) checkInode(ino ids.Ino, n Inode) {
	want := c.links[ino]
	switch {
	case ino == ids.RootIno && want > 0:
		c.report("T3: the root has a name")
	case ino == ids.RootIno || n.IsDir() && want == 1:
		want = 2 + c.subdirs[ino]
	case n.IsDir() && want > 1:
		c.report("T3: directory %d has %d names", ino, want)
	}
	if n.Nlink != want {
		c.report("T2: inode %d has link count %d, counted %d", ino, n.Nlink, want)
	}
	if n.Entries != c.entries[ino] {
		c.report("T2: directory %d has %d entries, counted %d", ino, n.Entries, c.entries[ino])
	}
	if n.XattrBytes != c.xattrs[ino] {
		c.report("T6: inode %d has %d bytes of attribute names, counted %d", ino, n.XattrBytes, c.xattrs[ino])
	}
	if c.orphans[ino] != (n.Nlink == 0) {
		c.report("T2: inode %d has link count %d and orphan record: %v", ino, n.Nlink, c.orphans[ino])
	}
}

// checkTree verifies that every linked directory descends from the root, and verifies the counters.
func (c *checker) checkTree() {
	rooted := map[ids.Ino]bool{ids.RootIno: true} // directories known to descend from the root
	last := ids.Ino(0)
	for _, ino := range sorted(c.inodes) {
		n := c.inodes[ino]
		last = ino
		if !n.IsDir() || n.Nlink == 0 {
			continue
		}
		var path []ids.Ino
		for at := ino; !rooted[at] && len(path) <= len(c.inodes); at = c.inodes[at].Parent {
			path = append(path, at)
		}
		if len(path) > len(c.inodes) {
			c.report("T3: directory %d does not descend from the root", ino)
			continue
		}
		for _, at := range path {
			rooted[at] = true
		}
	}
	count := loadCounters(c.r)
	if count.inodes != uint64(len(c.inodes)) || count.next <= last {
		c.report("T6: counters say %d inodes, next is %d; counted %d, last is %d",
			count.inodes, count.next, len(c.inodes), last)
	}
}
