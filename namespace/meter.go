package namespace

import (
	"math/bits"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
	"dfs/namespace/retain"
)

// These numbers are part of the data format. Replicas with different values would disagree on
// whether an operation exceeds a quota (T1).
const (
	nameCost    = 256     // metadata bytes per link of an inode, or for an inode without links
	xattrCost   = 32      // metadata bytes per extended attribute, besides its name and value
	minMetadata = 1 << 20 // lower bound of Limits.MetadataLimit

	historyFactor = 4        // default history budget, as a multiple of Limits.Bytes
	minHistory    = 32 << 20 // lower bound of the default history budget

	// The log retains operations for about logPeriod even if their history is thinned. A user who
	// overwrites a large xattr in a loop could thus fill the disks while staying within the quota.
	// So the bytes by which operations exceed freeOpBytes are limited to one history budget per
	// logPeriod.
	freeOpBytes = 128
	logPeriod   = 7 * 24 * time.Hour
)

// MetadataLimit returns the limit, in bytes, on names, symlink targets and extended attributes.
// Without this limit, a user could evade a byte quota by storing data in the xattrs of empty files.
func (l Limits) MetadataLimit() uint64 {
	if l.Bytes == 0 {
		return retain.Unlimited
	}
	return max(l.Bytes, minMetadata)
}

// HistoryBudget returns the history budget in bytes, at most Unlimited.
func (l Limits) HistoryBudget() uint64 {
	switch {
	case l.History > 0:
		return min(l.History, retain.Unlimited)
	case l.Bytes == 0 || l.Bytes > retain.Unlimited/historyFactor:
		return retain.Unlimited
	}
	return max(historyFactor*l.Bytes, minHistory)
}

// A Meter counts what the tree of a quota stores besides file contents.
type Meter struct {
	Metadata uint64 // bytes in existing inodes, orphans included

	logged   uint64 // level of the leaky bucket of large operations, in bytes
	loggedAt hlc.Timestamp
}

// Logged returns how many bytes of large operations count against the history budget at a time.
func (q *Quota) Logged(now hlc.Timestamp) uint64 {
	elapsed := min(max(time.Duration(now-q.loggedAt), 0), logPeriod)
	hi, lo := bits.Mul64(q.HistoryBudget(), uint64(elapsed))
	leaked, _ := bits.Div64(hi, lo, uint64(logPeriod))
	return q.logged - min(q.logged, leaked)
}

// charge is an inode's metadata size, excluding xattrs, and the quota it is charged to.
type charge struct {
	quota ids.Quota
	bytes int64
}

func (n *Inode) charge() charge {
	names := int64(1)
	if !n.IsDir() {
		names = max(1, int64(n.Nlink))
	}
	return charge{n.Quota, names*nameCost + int64(len(n.Target))}
}

func xattrSize(key, value []byte) int64 {
	return int64(xattrCost + len(table.KeyName(key)) + len(value))
}

// xattrsSize returns the size of the extended attributes that an inode has in r.
func xattrsSize(r index.Reader, ino ids.Ino) (bytes int64) {
	from, to := table.InoRange(table.Xattr, ino)
	r.Scan(from, to, func(k, v []byte) bool {
		bytes += xattrSize(k, v)
		return true
	})
	return bytes
}

// xattrGrowth returns by how much the operation's writes grow an inode's extended attributes.
func (c *change) xattrGrowth(ino ids.Ino) (bytes int64) {
	for _, w := range c.writes {
		if w.key[0] != table.Xattr || table.KeyIno(w.key) != ino {
			continue
		}
		if old, ok := c.r.Get(w.key); ok {
			bytes -= xattrSize(w.key, old)
		}
		if !w.remove {
			bytes += xattrSize(w.key, w.value)
		}
	}
	return bytes
}

// grow adds metadata to a quota, if there is one, and to those around it.
func (a *account) grow(bytes int64) {
	for ; a != nil; a = a.outer {
		a.growth += bytes
	}
}

// meter charges a successful operation to the quotas of the inodes that it changes. It returns
// errs.OverQuota if the operation must not take effect (T13).
func (c *change) meter(op []byte) errs.Kind {
	var last *loadedInode // the target inode, which is loaded after its directory
	for _, n := range c.inodes {
		if !n.dirty {
			continue
		}
		last = n
		if n.Quota == 0 && n.stored.quota == 0 {
			continue
		}
		var moved int64
		if n.Quota != n.stored.quota && n.XattrBytes > 0 {
			moved = xattrsSize(c.r, n.ino)
		}
		c.account(n.stored.quota).grow(-n.stored.bytes - moved)
		c.account(n.Quota).grow(n.charge().bytes + moved + c.xattrGrowth(n.ino))
	}
	if last != nil && Grows(op) && Refused(c.r, &last.Inode) {
		c.refused = true
		// A step is accepted, because its call may have returned before the budget began to refuse.
		// Batch.apply sees c.refused, and stops the holder.
		if c.called == 0 {
			return errs.OverQuota
		}
	}
	// Only operations that add something can exceed a limit, so a user who is over the quota can
	// still delete. A Rename can add a whiteout, or bring in an inner quota.
	limited := Grows(op) || opcode.Of(op) == opcode.Rename
	for _, a := range c.accounts {
		if a.removed {
			continue
		}
		if a.growth != 0 {
			a.Metadata = uint64(int64(a.Metadata) + a.growth)
			a.changed = true
			if limited && a.growth > 0 && a.Metadata > a.MetadataLimit() && c.enforces(a) {
				return errs.OverQuota
			}
			a.growth = 0
		}
		if now := hlc.Timestamp(c.now); limited && len(op) > freeOpBytes {
			a.logged = a.Logged(now) + uint64(len(op)-freeOpBytes)
			a.loggedAt = now
			a.changed = true
			if a.logged > a.HistoryBudget() && c.enforces(a) {
				return errs.OverQuota
			}
		}
	}
	c.dropUnusedRemnants()
	return errs.OK
}

// A Demand is an upper bound on what a series of operations adds to a Meter. With Quota.Admit, a
// caller finds out in advance whether the whole series fits, instead of failing halfway.
type Demand struct{ metadata, logged uint64 }

// maxOpOverhead bounds the length of an operation without its names and values.
const maxOpOverhead = 64

func (d *Demand) log(bytes int) { d.logged += uint64(max(0, maxOpOverhead+bytes-freeOpBytes)) }

// AddName counts a Create or a Link. target is that of a symbolic link.
func (d *Demand) AddName(name, target string) {
	d.metadata += uint64(nameCost + len(target))
	d.log(len(name) + len(target))
}

// Rename counts a Rename.
func (d *Demand) Rename(oldName, newName string) { d.log(len(oldName) + len(newName)) }

// SetXattr counts a SetXattr.
func (d *Demand) SetXattr(name, value string) {
	d.metadata += uint64(xattrCost + len(name) + len(value))
	d.log(len(name) + len(value))
}

// Admit fails with errs.OverQuota unless the quota has room for a demand at a time.
func (q *Quota) Admit(d Demand, now hlc.Timestamp) error {
	if d.metadata > 0 && q.Metadata+d.metadata > q.MetadataLimit() {
		return errs.New(errs.OverQuota, "quota exceeded: names and attributes need %d bytes, and the limit is %d",
			q.Metadata+d.metadata, q.MetadataLimit())
	}
	if d.logged > 0 && q.Logged(now)+d.logged > q.HistoryBudget() {
		return errs.New(errs.OverQuota, "the history budget has no room for %d bytes of long names and attributes",
			d.logged)
	}
	return nil
}

// Bulky reports whether an encoded operation carries a long extended attribute or symlink target.
// Callers submit a bulky operation only if Try accepts it. The log stores failed operations too,
// and no quota is charged for them, so a loop of failing calls could otherwise fill the disks.
func Bulky(op []byte) bool {
	return len(op) > freeOpBytes && opcode.Of(op) == opcode.SetXattr ||
		len(op) > 2*MaxName && opcode.Of(op) == opcode.Create
}

// Try returns the kind that Apply would return in state r, and changes nothing. Try ignores leases,
// and so never returns errs.Leased.
func Try(f dataformat.Format, r index.Reader, now hlc.Timestamp, op []byte) errs.Kind {
	kind, _ := newChange(f, r, int64(now)).run(op)
	return kind
}
