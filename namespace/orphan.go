package namespace

import (
	"encoding/binary"
	"maps"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

func (o Orphan) encode() []byte {
	b := codec.AppendList(codec.AppendBool(make([]byte, 0, 24), o.Gone), o.KeptBy)
	b = codec.AppendUvarints(b, uint64(o.Dir), uint64(o.Reserved))
	if o.Since != 0 {
		b = binary.AppendUvarint(b, uint64(o.Since))
	}
	return b
}

func decodeOrphan(b []byte) (Orphan, error) {
	d := decoder{codec.NewDecoder(b)}
	// Clients come and go, so MaxMembers does not bound KeptBy.
	o := Orphan{Gone: d.Bool(), KeptBy: codec.List(d.Count(d.Len()), d.node), Dir: d.ino(), Reserved: d.Uint32()}
	if d.Len() > 0 {
		o.Since = d.timestamp()
	}
	if !d.Done() {
		return Orphan{}, errs.New(errs.Corrupt, "malformed orphan record %x", b)
	}
	return o, nil
}

// An Announcement asks all mounts to waive the orphans from before a timestamp.
type Announcement struct {
	At      hlc.Timestamp // of the Announce; 0 if there has been none
	Orphans uint64        // Announce.Orphans
}

func announcementKey() []byte { return []byte{table.Announcement} }

// GetAnnouncement returns the latest announcement.
func GetAnnouncement(r index.Reader) Announcement {
	v, ok := r.Get(announcementKey())
	if !ok {
		return Announcement{}
	}
	d := decoder{codec.NewDecoder(v)}
	a := Announcement{At: d.timestamp(), Orphans: d.Uvarint()}
	if !d.Done() {
		panicf("T6: malformed announcement %x", v)
	}
	return a
}

func (o Announce) apply(c *change) (errs.Kind, []byte) {
	c.put(announcementKey(), codec.AppendUvarints(nil, uint64(c.now), o.Orphans))
	return errs.OK, nil
}

// WaiverKey returns the key of a mount's waiver time.
func WaiverKey(node ids.NodeID) []byte {
	return binary.BigEndian.AppendUint32([]byte{table.Waiver}, uint32(node))
}

// WaiverTime returns the latest Waive.Before of a mount, or 0. r must show the newest state.
func WaiverTime(r index.Reader, node ids.NodeID) hlc.Timestamp {
	v, ok := r.Get(WaiverKey(node))
	if !ok {
		return 0
	}
	return mustWaiverTime(v)
}

func mustWaiverTime(v []byte) hlc.Timestamp {
	d := decoder{codec.NewDecoder(v)}
	t := d.timestamp()
	if !d.Done() {
		panicf("T6: malformed waiver time %x", v)
	}
	return t
}

func (o Waive) apply(c *change) (errs.Kind, []byte) {
	earlier := WaiverTime(c.r, o.Node)
	before := max(earlier, o.Before)
	if before > earlier {
		c.put(WaiverKey(o.Node), binary.AppendUvarint(nil, uint64(before)))
	}
	// A mount can keep only an orphan that it has not waived, and ends the exception only by
	// waiving the orphan. So even a hostile client changes an orphan's record at most twice (T19).
	keep := distinct(o.Keep)
	for _, ino := range distinct(slices.Concat(o.Keep, o.Free)) {
		orphan, ok := GetOrphan(c.r, ino)
		if !ok || orphan.Gone {
			continue
		}
		_, keeps := slices.BinarySearch(keep, ino)
		at, kept := slices.BinarySearch(orphan.KeptBy, o.Node)
		switch {
		case keeps && !kept && orphan.Since >= earlier:
			orphan.KeptBy = slices.Insert(orphan.KeptBy, at, o.Node)
		case !keeps && kept && orphan.Since < before:
			orphan.KeptBy = slices.Delete(orphan.KeptBy, at, at+1)
		default:
			continue
		}
		c.put(orphanKey(ino), orphan.encode())
	}
	return errs.OK, nil
}

// distinct returns inos in ascending order, without repetitions. An operation does not see its own
// writes. It would reap an inode that is listed twice two times, and the counters would be wrong.
func distinct(inos []ids.Ino) []ids.Ino { return slices.Compact(slices.Sorted(slices.Values(inos))) }

// Waivers tells which orphans a Reap may delete.
type Waivers struct {
	r        index.Reader
	times    map[ids.NodeID]hlc.Timestamp // the waiver times of all mounts that have one
	isMember map[ids.NodeID]bool
	isAbsent map[ids.NodeID]bool
	least    hlc.Timestamp // of the members
}

// GetWaivers reads the waiver times. members and absent are those of Reap, and may overlap. r must
// show the newest state.
func GetWaivers(r index.Reader, members, absent []ids.NodeID) Waivers {
	all := Waivers{
		r: r, times: map[ids.NodeID]hlc.Timestamp{}, isMember: map[ids.NodeID]bool{},
		isAbsent: map[ids.NodeID]bool{}, least: hlc.Latest,
	}
	from, to := table.Range(table.Waiver)
	r.Scan(from, to, func(k, v []byte) bool {
		all.times[ids.NodeID(binary.BigEndian.Uint32(k[1:]))] = mustWaiverTime(v)
		return true
	})
	for _, node := range members {
		all.isMember[node] = true
		all.least = min(all.least, all.times[node])
	}
	for _, node := range absent {
		if !all.isMember[node] {
			all.isAbsent[node] = true
		}
	}
	return all
}

// Allow reports whether all mounts that are awaited for an orphan have waived the orphan.
//
// Programs often unlink a temporary file and go on using it. If only the members had to waive an
// orphan, a short outage would delete such a file under the program. If all absent mounts had to, no
// deletion would free space during an outage. So of the absent mounts, only the one that has
// unlinked the orphan is awaited.
func (all Waivers) Allow(ino ids.Ino, o Orphan) bool {
	isMember := func(node ids.NodeID) bool { return all.isMember[node] }
	if o.Gone || o.Since >= all.least || slices.ContainsFunc(o.KeptBy, isMember) {
		return false
	}
	if len(all.isAbsent) == 0 {
		return true
	}
	inode, _ := Stat(all.r, ino)
	unlinker := inode.Author.Node
	return !all.isAbsent[unlinker] || o.Since < all.times[unlinker] && !slices.Contains(o.KeptBy, unlinker)
}

func (o Reap) apply(c *change) (errs.Kind, []byte) {
	waives := GetWaivers(c.r, o.Members, o.Absent)
	var res ReapResult
	for _, ino := range distinct(o.Inos) {
		orphan, ok := GetOrphan(c.r, ino)
		if !ok || !waives.Allow(ino, orphan) {
			continue
		}
		inode, err := Stat(c.r, ino)
		if err != nil {
			panicf("T2: orphan %d has no inode", ino)
		}
		c.reap(ino, &inode, orphan)
		if inode.Type() == Regular {
			res.Files = append(res.Files, ino)
		}
	}
	// Forget the mounts that have left, or else the table would grow with every client that ever
	// connects. A mount that is forgotten by mistake finds its row missing, and waives again.
	for _, node := range slices.Sorted(maps.Keys(waives.times)) {
		if !waives.isMember[node] && !waives.isAbsent[node] {
			c.delete(WaiverKey(node))
		}
	}
	return errs.OK, res.encode()
}

// reap deletes an orphan's records. A regular file keeps an orphan record marked Gone until its
// contents are dropped. After a crash, nothing else would tell the reaper that the contents still
// exist.
func (c *change) reap(ino ids.Ino, inode *Inode, orphan Orphan) {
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
		gone := Orphan{Gone: true, Dir: orphan.Dir}
		if c.format >= dataformat.EndTimes {
			gone.Since = orphan.Since
		}
		c.put(orphanKey(ino), gone.encode())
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
