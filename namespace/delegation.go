package namespace

import (
	"encoding/binary"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

const (
	// MaxExclusive is the number of exclusive leases at which Acquire stops adding to a delegation.
	MaxExclusive = 1024
	// MaxQueued limits the steps of a holder whose batches have no result yet. A quota keeps room
	// for this many steps of each holder; see isNear.
	MaxQueued = 1024
	// MaxReserved limits the inode numbers that one Acquire reserves.
	MaxReserved = 2048

	// SilencePatience is how long a waiter puts off a revocation during a stall, if the holder
	// gives no sign of life. It exceeds the time in which a group replaces a failed member.
	SilencePatience = 5 * time.Second
	// FailoverPatience is how long after a stall a waiter still spares a draining holder. The
	// holder may have sent its queue to the node that failed, and may notice the failure later than
	// the group does. A revocation would lose that queue.
	FailoverPatience = 2 * time.Second

	// StallTime is the wait from which a group counts as stalled.
	StallTime = 300 * time.Millisecond
	// MaxStall is how long a waiter spares a draining holder while a group stalls without being
	// down. It exceeds the time after which a group drops a node with a hung disk, so a queue
	// survives that fault. Without the limit, a hostile holder could block others for ever on a
	// cluster whose disks are always slow.
	MaxStall = 25 * time.Second

	// maxRanges limits the ranges of a delegation. A holder needs a range that its queue has used
	// up, a range in use, and a range in advance.
	maxRanges = 3
	// maxDepth is the greatest number of ancestors that Acquire follows from a directory.
	maxDepth = 128
)

// A Range reserves the inode numbers in [First, End). The numbers from Next on are unused. No inode
// ever gets the number End, so End can be the key of an orphan record for the whole range; see
// Orphan.Reserved.
type Range struct{ First, Next, End ids.Ino }

func (r Range) append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(r.First), uint64(r.Next), uint64(r.End))
}

// Ranges is a set of inode numbers, in ascending order.
type Ranges []Range

// Contains reports whether a number is in the set.
func (rs Ranges) Contains(ino ids.Ino) bool {
	return slices.ContainsFunc(rs, func(r Range) bool { return r.Next <= ino && ino < r.End })
}

// First returns the lowest number that belongs to one of some shards, or 0.
func (rs Ranges) First(shards ShardSet) ids.Ino {
	for _, r := range rs {
		if ino := shards.firstFit(r.Next); ino < r.End {
			return ino
		}
	}
	return 0
}

// After removes ino, which must be in the set, and all lower numbers, so that no later step can use
// a number again (T6). After modifies rs.
func (rs Ranges) After(ino ids.Ino) Ranges {
	rs = slices.DeleteFunc(rs, func(r Range) bool { return r.End <= ino })
	rs[0].Next = ino + 1
	return rs
}

// A Delegation is the exclusive leases of one mount, and the inode numbers for the files that the
// mount creates under those leases.
//
// The leases are granted one by one, but end together. The mount has a single queue for all
// directories, and must drain the queue to answer any recall. Only if the queue stalls does the
// mount return a part of the leases; see Return.Draining.
type Delegation struct {
	Quota  ids.Quota // all directories of a delegation have this quota
	Ranges Ranges    // the reserved numbers, which outlast a revocation; see revokeDelegation

	dirs      []ids.Ino // empty after a revocation
	batches   uint64    // number of batches applied
	overdraft uint64    // steps since the holder was first told to stop
}

// IsActive reports whether the holder has exclusive leases.
func (d Delegation) IsActive() bool { return len(d.dirs) > 0 }

func delegationKey(node ids.NodeID) []byte { return table.InoKey(table.Delegation, ids.Ino(node), 0) }

// GetDelegation returns the Delegation of a node or a client, which is zero if it has none. r must show the newest state.
func GetDelegation(r index.Reader, node ids.NodeID) Delegation {
	v, ok := r.Get(delegationKey(node))
	if !ok {
		return Delegation{}
	}
	d := decoder{codec.NewDecoder(v)}
	g := Delegation{
		Quota: ids.Quota(d.Uvarint()), batches: d.Uvarint(), overdraft: d.Uvarint(),
		Ranges: codec.List(d.Count(maxRanges), d.numbers), dirs: d.inos(),
	}
	if !d.Done() {
		panicf("T6: malformed delegation %x", v)
	}
	return g
}

func (d *decoder) numbers() Range { return Range{d.ino(), d.ino(), d.ino()} }

func (d *Delegation) encode() []byte {
	b := codec.AppendUvarints(nil, uint64(d.Quota), d.batches, d.overdraft, uint64(len(d.Ranges)))
	for _, r := range d.Ranges {
		b = r.append(b)
	}
	return codec.AppendList(b, d.dirs)
}

// Delegates lists the mounts that have exclusive leases. The list is usually empty, and a reader
// then need not look up the ExclusiveHolder of each directory.
type Delegates struct {
	// Ended is when an exclusive lease last ended. Suppose that a mount reads a directory, the
	// holder then drains and returns its lease, and only then does the reader look for a holder.
	// The reader finds none, but has missed the queued steps. So a reader whose state is older than
	// Ended must read again.
	Ended hlc.Timestamp
	all   []delegate
}

type delegate struct {
	node  ids.NodeID
	quota ids.Quota
	heard hlc.Timestamp // when the holder last sent Return.Draining, or 0
}

var delegatesKey = exclusiveKey(0)

func exclusiveKey(dir ids.Ino) []byte { return table.InoKey(table.Exclusive, dir, 0) }

// GetDelegates returns the mounts that have exclusive leases. r must show the newest state.
func GetDelegates(r index.Reader) Delegates {
	v, ok := r.Get(delegatesKey)
	if !ok {
		return Delegates{}
	}
	d := decoder{codec.NewDecoder(v)}
	s := Delegates{Ended: d.timestamp()}
	for range d.Count(d.Len()) {
		s.all = append(s.all, delegate{d.node(), ids.Quota(d.Uvarint()), d.timestamp()})
	}
	if !d.Done() {
		panicf("T6: malformed delegates %x", v)
	}
	return s
}

func (s *Delegates) encode() []byte {
	b := codec.AppendUvarints(nil, uint64(s.Ended), uint64(len(s.all)))
	for _, d := range s.all {
		b = codec.AppendUvarints(b, uint64(d.node), uint64(d.quota), uint64(d.heard))
	}
	return b
}

// Has reports whether a mount is listed.
func (s Delegates) Has(node ids.NodeID) bool { return s.find(node) >= 0 }

func (s Delegates) find(node ids.NodeID) int {
	return slices.IndexFunc(s.all, func(d delegate) bool { return d.node == node })
}

// IsDraining reports whether a mount has said within SilencePatience before now that its queue is waiting for a group.
func (s Delegates) IsDraining(node ids.NodeID, now hlc.Timestamp) bool {
	i := s.find(node)
	return i >= 0 && s.all[i].heard != 0 && time.Duration(now-s.all[i].heard) < SilencePatience
}

// HasOther reports whether a mount other than self is listed.
func (s Delegates) HasOther(self ids.NodeID) bool {
	return len(s.all) > 1 || len(s.all) == 1 && s.all[0].node != self
}

// within returns the number of delegations under a quota or its inner quotas.
func (s Delegates) within(r index.Reader, a *account) (n uint64) {
	for _, d := range s.all {
		if d.quota == a.id || a.Inner > 0 && Encloses(r, a.id, d.quota) {
			n++
		}
	}
	return n
}

// isReserved reports whether a holder may yet create an inode with this number.
func isReserved(r index.Reader, ino ids.Ino) bool {
	reserves := func(d delegate) bool { return GetDelegation(r, d.node).Ranges.Contains(ino) }
	return slices.ContainsFunc(GetDelegates(r).all, reserves)
}

// ExclusiveHolder returns the mount with the exclusive lease on a directory, or 0. r must show the newest state.
func ExclusiveHolder(r index.Reader, dir ids.Ino) ids.NodeID {
	if dir == 0 {
		return 0
	}
	node, _ := binary.Uvarint(get(r, exclusiveKey(dir)))
	return ids.NodeID(node)
}

func (c *change) putExclusive(dir ids.Ino, node ids.NodeID) {
	c.put(exclusiveKey(dir), binary.AppendUvarint(nil, uint64(node)))
}

// exclusiveBelow returns a directory for which to recall a delegation that reaches into the tree of
// top, or 0 if the delegation does not. Any directory of the delegation will do, because its leases
// end together.
//
// A delegation under the quota of top counts even if its directories have been deleted. The quota
// still keeps room for that delegation, so a change near the limit must be able to recall it.
func exclusiveBelow(r index.Reader, d delegate, top ids.Ino) ids.Ino {
	dirs := GetDelegation(r, d.node).dirs
	if top == ids.RootIno {
		return dirs[0]
	}
	for _, q := range Enclosing(r, d.quota) {
		if q.Dir == top {
			return dirs[0]
		}
	}
	outside := map[ids.Ino]bool{0: true, ids.RootIno: true}
	for _, dir := range dirs {
		for at := dir; !outside[at]; at, _ = Parent(r, at) {
			outside[at] = true
			// A longer walk would stall the replicas, so assume a conflict. A needless recall is
			// harmless.
			if at == top || len(outside) > 3*MaxExclusive {
				return dir
			}
		}
	}
	return 0
}

// isNear reports whether the quota might lack room if the given number of holders each sent a full
// queue. Steps have already returned to their callers, so the room must be there in advance. isNear
// is false for a nil account.
func (a *account) isNear(holders uint64, now int64) bool {
	steps := holders * MaxQueued
	return a != nil && (a.Files > 0 && a.Used+steps > a.Files ||
		a.Admit(Demand{metadata: steps * maxStep, logged: steps * maxStep}, hlc.Timestamp(now)) != nil)
}

// lacksRoom reports whether isNear holds for a quota or for any quota around it. Each quota needs
// room for the queues of the delegations inside it, plus the number of queues given by more.
func (c *change) lacksRoom(id ids.Quota, delegates Delegates, more uint64) bool {
	for a := c.account(id); a != nil; a = a.outer {
		if a.isNear(delegates.within(c.r, a)+more, c.now) {
			return true
		}
	}
	return false
}

// delegated returns the claims for the exclusive leases that must end before the operation has an
// outcome (T16).
//
// Even a failure must wait. Suppose that the holder has queued the removal of a name, and another
// mount then calls mkdir with that name. The namespace still has the entry, but EEXIST would be
// wrong, because the removal has returned.
//
// An operation also waits if it leaves a quota too little room for the holders' queues.
func (c *change) delegated(op []byte) (conflicts []Claim) {
	delegates := GetDelegates(c.r)
	if len(delegates.all) == 0 {
		return nil
	}
	for _, top := range c.trees {
		if slices.ContainsFunc(delegates.all, func(d delegate) bool { return exclusiveBelow(c.r, d, top) != 0 }) {
			conflicts = append(conflicts, Claim{Dir: top, Parts: ExclusiveBelow})
		}
	}
	if len(conflicts) > 0 || !TakesAuthor(op) {
		return conflicts
	}
	for _, n := range c.inodes {
		claim := ClaimFor(n.ino, &n.Inode, Listing)
		if holder := ExclusiveHolder(c.r, claim.Dir); !n.isNew && holder != 0 && holder != c.author.Node {
			conflicts = append(conflicts, claim)
		}
	}
	for _, a := range c.accounts {
		if holders := delegates.within(c.r, a); holders > 0 && a.live().isNear(holders, c.now) {
			conflicts = append(conflicts, Claim{Dir: a.Dir, Parts: ExclusiveBelow})
		}
	}
	return conflicts
}

// checkDelegations verifies that Delegates, each Delegation and the records of the directories
// agree.
func (c *checker) checkDelegations() {
	listed := map[ids.Ino]ids.NodeID{}
	for _, d := range GetDelegates(c.r).all {
		for _, dir := range GetDelegation(c.r, d.node).dirs {
			listed[dir] = d.node
			if ExclusiveHolder(c.r, dir) != d.node {
				c.report("T16: directory %d is in the delegation of %d, which does not hold it", dir, d.node)
			}
		}
	}
	c.r.Scan(exclusiveKey(1), []byte{table.Exclusive + 1}, func(k, _ []byte) bool {
		dir := table.KeyIno(k)
		if listed[dir] == 0 {
			c.report("T6: the exclusive lease on directory %d is in no delegation", dir)
		}
		return true
	})
}
