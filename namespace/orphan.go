package namespace

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

func (o Orphan) encode() []byte {
	b := codec.AppendList(codec.AppendBool(make([]byte, 0, 8+2*len(o.Released)), o.Gone), o.Released)
	return codec.AppendUvarints(b, uint64(o.Dir), uint64(o.Reserved))
}

func decodeOrphan(b []byte) (Orphan, error) {
	d := decoder{codec.NewDecoder(b)}
	// Clients come and go, so MaxMembers does not bound Released.
	o := Orphan{Gone: d.Bool(), Released: codec.List(d.Count(d.Len()), d.node), Dir: d.ino(), Reserved: d.Uint32()}
	if !d.Done() {
		return Orphan{}, errs.New(errs.Corrupt, "malformed orphan record %x", b)
	}
	return o, nil
}

// withRelease returns o with node added to Released, and whether node was new.
func (o Orphan) withRelease(node ids.NodeID) (Orphan, bool) {
	at, found := slices.BinarySearch(o.Released, node)
	if found {
		return o, false
	}
	o.Released = slices.Insert(o.Released, at, node)
	return o, true
}

// releasedBy reports whether all members have released the orphan.
func (o Orphan) releasedBy(members []ids.NodeID) bool {
	for _, m := range members {
		if _, found := slices.BinarySearch(o.Released, m); !found {
			return false
		}
	}
	return true
}

func (o Release) apply(c *change) (errs.Kind, []byte) {
	if len(o.Members) == 0 {
		return errs.Invalid, nil
	}
	var res ReleaseResult
	// An operation does not see its own writes, so an inode that is listed twice would be reaped
	// twice, and the counters would be wrong.
	inos := slices.Clone(o.Inos)
	slices.Sort(inos)
	for _, ino := range slices.Compact(inos) {
		if v, ok := c.r.Get(orphanKey(ino)); ok {
			c.release(ino, mustOrphan(ino, v), o.Node, o.Members, &res)
		}
	}
	return errs.OK, res.encode()
}

// release records that node released an orphan, and deletes the inode once all members have.
func (c *change) release(ino ids.Ino, o Orphan, node ids.NodeID, members []ids.NodeID, res *ReleaseResult) {
	if o.Gone {
		return
	}
	// Forget the clients that have left, or else the record of a long-lived orphan would grow with
	// every client that ever connects. A client that returns releases the orphan again.
	o.Released = slices.DeleteFunc(o.Released, func(n ids.NodeID) bool {
		return n.IsClient() && n != node && !slices.Contains(members, n)
	})
	o, changed := o.withRelease(node)
	switch {
	case o.releasedBy(members):
		inode, err := Stat(c.r, ino)
		if err != nil {
			panicf("T2: orphan %d has no inode", ino)
		}
		c.reap(ino, &inode, o.Dir)
		res.Gone = append(res.Gone, Gone{ino, inode.Type()})
	case changed:
		c.put(orphanKey(ino), o.encode())
	}
}

// reap deletes an orphan's records. A regular file keeps an orphan record marked Gone until its
// contents are dropped. After a crash, nothing else would tell the reaper that the contents still
// exist.
func (c *change) reap(ino ids.Ino, inode *Inode, dir ids.Ino) {
	c.delete(InodeKey(ino))
	c.counters().inodes--
	quota := c.account(inode.Quota)
	quota.grow(-inode.charge().bytes)
	if inode.XattrBytes > 0 {
		from, to := table.InoRange(table.Xattr, ino)
		c.r.Scan(from, to, func(k, v []byte) bool {
			quota.grow(-xattrSize(k, v))
			c.delete(slices.Clone(k))
			return true
		})
	}
	if inode.Type() == Regular {
		c.put(orphanKey(ino), Orphan{Gone: true, Dir: dir}.encode())
	} else {
		c.delete(orphanKey(ino))
	}
}

func (o Dropped) apply(c *change) (errs.Kind, []byte) {
	for _, ino := range o.Inos {
		if v, ok := c.r.Get(orphanKey(ino)); ok && mustOrphan(ino, v).Gone {
			c.delete(orphanKey(ino))
		}
	}
	return errs.OK, nil
}

// absentUnlinker returns the mount that unlinked an orphan, if that mount is listed in absent and
// has not released the orphan. Otherwise the result is 0.
//
// Programs often unlink a temporary file and go on using it. If only the reachable mounts had to
// release an orphan, a short outage would delete such a file under the program. If all absent
// mounts had to, no deletion would free space during an outage. So of the absent mounts, only the
// unlinker joins Release.Members.
func absentUnlinker(r index.Reader, ino ids.Ino, absent []ids.NodeID) ids.NodeID {
	if len(absent) == 0 {
		return 0
	}
	inode, err := Stat(r, ino)
	if err != nil || !slices.Contains(absent, inode.Author.Node) {
		return 0
	}
	if v, ok := r.Get(orphanKey(ino)); !ok || slices.Contains(mustOrphan(ino, v).Released, inode.Author.Node) {
		return 0
	}
	return inode.Author.Node
}

// WithAbsentUnlinkers returns the union of members and the absentUnlinker of each orphan, in ascending order. absent
// may overlap with members.
func WithAbsentUnlinkers(r index.Reader, inos []ids.Ino, members, absent []ids.NodeID) []ids.NodeID {
	absent = slices.DeleteFunc(slices.Clone(absent), func(n ids.NodeID) bool { return slices.Contains(members, n) })
	all := slices.Clone(members)
	for _, ino := range inos {
		if node := absentUnlinker(r, ino, absent); node != 0 {
			all = append(all, node)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}
