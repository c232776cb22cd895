package namespace

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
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
	c.checkLocks()
	c.checkLeases()
	c.checkRights()
	c.checkDelegations()
	c.checkRetention()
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
	scan := func(table byte, fn func(k, v []byte)) {
		from, to := tableRange(table)
		c.r.Scan(from, to, func(k, v []byte) bool { fn(k, v); return true })
	}
	scan(tableInode, func(k, v []byte) {
		n, err := DecodeInode(v)
		if err != nil {
			c.report("T6: inode %d: %v", keyIno(k), err)
			return
		}
		c.inodes[keyIno(k)] = n
	})
	scan(tableDirent, func(k, v []byte) { c.checkDirent(keyIno(k), keyName(k), v) })
	scan(tableLink, func(k, v []byte) {
		if !IsLinkKey(k) {
			c.report("T6: link with key %x", k)
		} else if ino, _, _ := DecodeDirent(get(c.r, DirentKey(linkDir(k), linkName(k, v)))); ino != keyIno(k) {
			c.report("T2: inode %d has the link %q in directory %d, which has no such entry",
				keyIno(k), linkName(k, v), linkDir(k))
		}
	})
	scan(tableXattr, func(k, v []byte) { c.xattrs[keyIno(k)] += uint32(len(keyName(k)) + 1) })
	scan(tableOrphan, func(k, v []byte) {
		o, err := decodeOrphan(v)
		if err != nil {
			c.report("T6: orphan %d: %v", keyIno(k), err)
		} else if _, exists := c.inodes[keyIno(k)]; o.Gone && exists {
			c.report("T2: inode %d is gone but exists", keyIno(k))
		} else if !o.Gone {
			c.orphans[keyIno(k)] = true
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

// checkLocks verifies the lock records and the wait records that index them.
func (c *checker) checkLocks() {
	waits := map[string]bool{}
	from, to := tableRange(tableLock)
	c.r.Scan(from, to, func(k, v []byte) bool {
		ino := keyIno(k)
		f, err := decodeLocks(v)
		if err != nil {
			c.report("T6: locks of inode %d: %v", ino, err)
			return true
		}
		if len(f.held)+len(f.waiting) == 0 {
			c.report("T6: inode %d has an empty lock record", ino)
		}
		for i := range f.held {
			if h := f.firstConflict(&f.held[i]); h != nil {
				c.report("T7: inode %d: %+v and %+v are both held", ino, *h, f.held[i])
			}
		}
		for i := range f.waiting {
			w := &f.waiting[i]
			if f.firstConflict(&w.Lock) == nil {
				c.report("T7: inode %d: waiter %+v conflicts with no held lock", ino, *w)
			}
			if w.detect {
				waits[string(waitKey(w.Owner, ino))] = true
			}
		}
		return true
	})
	from, to = tableRange(tableWait)
	c.r.Scan(from, to, func(k, _ []byte) bool {
		if !waits[string(k)] {
			c.report("T6: stale wait record for owner %x and inode %d", k[1:17], waitIno(k))
		}
		delete(waits, string(k))
		return true
	})
	for _, k := range slices.Sorted(maps.Keys(waits)) {
		c.report("T6: missing wait record for owner %x and inode %d", k[1:17], waitIno([]byte(k)))
	}
}

// checkRetention verifies that the retention record decodes and covers every snapshot.
func (c *checker) checkRetention() {
	if v, ok := c.r.Get(retentionKey); ok {
		if _, _, err := decodeRetention(v); err != nil {
			c.report("T6: %v", err)
			return
		}
	}
	_, retained := Retained(c.r)
	counts := map[ids.Ino]int{}
	for _, s := range AllSnapshots(c.r) {
		counts[s.Dir]++
		if SnapshotAt(c.r, s.At) != s.Dir || s.Dir == ids.RootIno && !retained.Has(s.At) {
			c.report("T9: timestamp %d of snapshot %q is not retained", s.At, s.Name)
		}
		if dir, _ := Stat(c.r, s.Dir); dir.Nlink == 0 && s.Dir != ids.RootIno {
			c.report("T9: directory %d of snapshot %q does not exist", s.Dir, s.Name)
		}
	}
	for _, h := range Holds(c.r) {
		if count, _ := SnapshotSummary(c.r, h.Dir); !h.Removed && (count == 0 || count != counts[h.Dir]) {
			c.report("T6: directory %d has a hold and %d snapshots, but counts %d", h.Dir, counts[h.Dir], count)
		}
	}
}
