package namespace

import (
	"slices"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
)

// Acquire asks for exclusive leases, and reserves inode numbers. The holder needs the numbers
// because a queued Create must show its inode number before the namespace has seen the step.
//
// A directory is granted if no other mount has a lease or an intent there, and if its quota is far
// from its limits. Result: AcquireResult. Errors: Busy if the holder is banned, has an unanswered
// recall, or has no delegation and does not set Begin. Stale as for Lease.
type Acquire struct {
	Holder Holder
	Begin  bool // start a new delegation instead of extending the current delegation
	// Root limits the grants to the tree of a directory, unless Root is 0. The guard sets Root to
	// the root of a confined client.
	Root ids.Ino
	// Needed lists the directories of the change that the holder wants to queue now. Other mounts
	// are asked to return their leases and intents there, so that a later attempt succeeds.
	Needed []ids.Ino
	// Likely lists at most MaxClaims directories that the holder expects to change next. They are
	// granted only along with a Needed directory, and cause no recall.
	Likely  []ids.Ino
	Numbers uint32 // how many inode numbers to reserve; at most MaxReserved
}

// AcquireResult is the result of Acquire.
type AcquireResult struct {
	Granted []ids.Ino
	Quota   ids.Quota // Delegation.Quota
	Numbers Range     // may be empty
	Holding Holding   // as in LeaseResult
	// Retry means that only readers keep the holder from a Needed directory. The operation has
	// asked them to give way, so a repetition is likely to succeed soon.
	Retry bool
}

// An acquisition is an Acquire that is being applied.
type acquisition struct {
	Acquire
	*leaseTable
	delegation Delegation
	trees      map[ids.Ino]treeState // results of inspectTree
	retry      bool                  // AcquireResult.Retry
}

// A treeState says whether a directory and its ancestors allow an exclusive lease.
type treeState struct{ inRoot, barred bool }

func (o Acquire) apply(c *change) (errs.Kind, []byte) {
	a := acquisition{Acquire: o, leaseTable: newLeaseTable(c), trees: map[ids.Ino]treeState{}}
	node := o.Holder.Node
	h := a.enter(o.Holder)
	if h == nil {
		return errs.Stale, nil
	}
	if a.now < h.bannedUntil || len(h.Recalls) > 0 {
		return errs.Busy, nil
	}
	// The holder believes that it has no delegation. But a crash may have undone the Return of its
	// previous delegation, so end whatever is recorded.
	if o.Begin {
		a.endDelegation(node, true)
	} else if a.delegates.Has(node) {
		a.delegation = GetDelegation(c.r, node)
	} else {
		return errs.Busy, nil
	}
	var granted []ids.Ino
	for i, dir := range slices.Concat(o.Needed, o.Likely) {
		if needed := i < len(o.Needed); (needed || len(granted) > 0) && a.grant(dir, needed) {
			granted = append(granted, dir)
		}
	}
	var numbers Range
	if d := &a.delegation; len(d.dirs) > 0 {
		numbers = a.reserve()
		c.put(delegationKey(node), d.encode())
	}
	a.save()
	b := codec.AppendList(nil, granted)
	b = numbers.append(codec.AppendUvarints(b, uint64(a.delegation.Quota)))
	return errs.OK, codec.AppendBool(append(b, h.encode()...), a.retry)
}

// reserve adds a Range to the delegation, unless the delegation already has maxRanges.
func (a *acquisition) reserve() (numbers Range) {
	if d := &a.delegation; a.Numbers > 0 && len(d.Ranges) < maxRanges {
		count := a.c.counters()
		numbers = Range{count.next, count.next, count.next + ids.Ino(a.Numbers)}
		count.next = numbers.End + 1
		d.Ranges = append(d.Ranges, numbers)
	}
	return numbers
}

// grant adds a directory to the delegation, and reports whether it could.
func (a *acquisition) grant(dir ids.Ino, needed bool) bool {
	d := &a.delegation
	node := a.Holder.Node
	if slices.Contains(d.dirs, dir) {
		return true
	}
	inode, err := Stat(a.c.r, dir)
	if err != nil || !inode.IsDir() || inode.Nlink == 0 || len(d.dirs) >= MaxExclusive {
		return false
	}
	quota := a.c.account(inode.Quota)
	// A delegation has a single quota, in which the namespace keeps room for the holder's queue.
	// Ask for the room of two queues. With room for only one, the holder would have to stop after
	// its first steps.
	if len(d.dirs) > 0 && quota.quotaID() != d.Quota || a.c.lacksRoom(inode.Quota, a.delegates, 2) {
		return false
	}
	// A history budget does not refuse a step; see meter. So a quota that the budget has stopped
	// must not get a new queue.
	if quota != nil && Refused(a.c.r, &inode) {
		return false
	}
	if tree := a.inspectTree(dir, 0); !tree.inRoot || tree.barred || !a.isUnused(dir, &inode, needed) {
		return false
	}
	if len(d.dirs) == 0 {
		d.Quota = quota.quotaID()
		a.delegates.all = append(a.delegates.all, delegate{node: node, quota: d.Quota})
	}
	d.dirs = append(d.dirs, dir)
	a.c.putExclusive(dir, node)
	return true
}

// recentChange is for how long after its latest change of a directory a mount counts as a writer there.
const recentChange = 100 * time.Millisecond

// isUnused reports whether no other mount has a lease or an intent on a directory. If ask is set,
// isUnused also asks for the intents, and recalls the shared leases if only readers are in the way.
//
// A directory that another mount changes is not worth waiting for, because that mount's next change
// would recall the exclusive lease. A recall of the shared leases there would only cost both mounts
// the parts that they can share, such as Permissions. A mount needs no intent to change names, so a
// holder that has just changed the directory counts as a writer too.
func (a *acquisition) isUnused(dir ids.Ino, inode *Inode, ask bool) bool {
	others := slices.DeleteFunc(slices.Clone(a.tenures(dir)), func(t tenure) bool { return t.node == a.Holder.Node })
	written := a.isExclusive(dir, a.Holder.Node)
	read := false // a reader has a lease, or the intent with which it has recalled an exclusive lease
	for _, t := range others {
		intents := a.contest(t, dir, ask)
		justChanged := inode.Author.Node == t.node && a.now-hlc.Timestamp(inode.Ctime) < hlc.Timestamp(recentChange)
		written = written || intents&^Exclusive != 0 || justChanged
		read = read || t.lease != 0 || intents&Exclusive != 0
	}
	if ask && read && !written {
		a.retry = true
		for _, t := range others {
			if t.lease != 0 {
				a.recall(t.node, dir, t.lease)
			}
		}
	}
	return !written && !read
}

// inspectTree reports whether a directory is inside Acquire.Root, and whether the directory or an
// ancestor bars an exclusive lease. Apart from a walk that gets too long, two things bar the lease:
//
//   - An intent on ExclusiveBelow, even an intent of the acquiring mount. For example, a snapshot
//     is waiting for all queues in the tree to drain, and new leases would keep it waiting.
//   - A quota that is still being propagated. Inherit changes inodes without a recall, so the
//     holder would preview its steps on outdated inodes.
func (a *acquisition) inspectTree(dir ids.Ino, depth int) treeState {
	tree, known := a.trees[dir]
	if known {
		return tree
	}
	inode, err := Stat(a.c.r, dir)
	if err != nil || depth > maxDepth || len(a.trees) > MaxExclusive { // a longer walk would stall the replicas
		return treeState{barred: true}
	}
	if dir != ids.RootIno {
		tree = a.inspectTree(inode.Parent, depth+1)
	}
	quota := a.c.account(inode.Quota)
	tree.inRoot = tree.inRoot || dir == max(a.Root, ids.RootIno)
	tree.barred = tree.barred || quota != nil && (quota.Pending || quota.Remnant)
	for _, t := range slices.Clone(a.tenures(dir)) {
		if t.intent&ExclusiveBelow != 0 && a.contest(t, dir, true)&ExclusiveBelow != 0 {
			tree.barred = true
		}
	}
	a.trees[dir] = tree
	return tree
}

// isExclusive reports whether a mount other than self has the exclusive lease on a directory.
func (l *leaseTable) isExclusive(dir ids.Ino, self ids.NodeID) bool {
	if !l.delegates.HasOther(self) {
		return false
	}
	holder := ExclusiveHolder(l.c.r, dir)
	// The directory's record does not show a revocation by this same operation, but l.delegates
	// does.
	return holder != self && l.delegates.Has(holder)
}

// recallDelegations recalls the exclusive leases that conflict with an intent of self.
func (l *leaseTable) recallDelegations(claim Claim, self ids.NodeID) (blockers []Blocker) {
	recall := func(node ids.NodeID, dir ids.Ino) {
		blockers = append(blockers, Blocker{Node: node, At: l.recall(node, dir, Exclusive)})
	}
	if claim.Parts&ExclusiveBelow != 0 {
		for _, d := range l.delegates.all {
			if dir := exclusiveBelow(l.c.r, d, claim.Dir); dir != 0 {
				recall(d.node, dir)
			}
		}
	} else if l.isExclusive(claim.Dir, self) {
		recall(ExclusiveHolder(l.c.r, claim.Dir), claim.Dir)
	}
	return blockers
}

// narrowDelegation records that a draining holder is alive, and ends all of its leases except the
// exclusive leases on keep. Other mounts then wait only for the directories that the stalled queue
// uses.
//
// A delegation is narrowed only once, and narrowing answers no recall. Otherwise a hostile holder
// could give up one directory at a time, just before each revocation, and so delay other mounts at
// every directory without being banned.
func (l *leaseTable) narrowDelegation(node ids.NodeID, keep []ids.Ino) {
	i := l.delegates.find(node)
	if i < 0 {
		return
	}
	first := l.delegates.all[i].heard == 0
	l.delegates.all[i].heard = l.now
	d := GetDelegation(l.c.r, node)
	keep = slices.Sorted(slices.Values(keep))
	kept := func(dir ids.Ino) bool {
		_, ok := slices.BinarySearch(keep, dir)
		return ok
	}
	if !first || !slices.ContainsFunc(d.dirs, kept) {
		return
	}
	var left []ids.Ino
	for _, dir := range d.dirs {
		if kept(dir) {
			left = append(left, dir)
		} else {
			l.c.delete(exclusiveKey(dir))
		}
	}
	d.dirs = left
	l.delegates.Ended = l.now
	l.c.put(delegationKey(node), d.encode())
	l.takeShared(node, 0)
	h := l.holding(node)
	// takeShared has scanned all directories of the holder. A short ban keeps the holder from
	// starting a new delegation and causing that scan again at once.
	h.bannedUntil = max(h.bannedUntil, l.now+hlc.Timestamp(LeaseTerm))
}

// revokeDelegation ends the exclusive leases of a holder. The reserved inode numbers stay on record
// until endDelegation, because the holder may not know of the revocation yet, and may still store
// contents under those numbers. If the reaper cleared the numbers now, contents that arrived later
// would never be deleted.
func (l *leaseTable) revokeDelegation(node ids.NodeID) {
	if !l.delegates.Has(node) {
		return
	}
	l.delegates.Ended = l.now
	l.delegates.all = slices.DeleteFunc(l.delegates.all, func(d delegate) bool { return d.node == node })
	d := GetDelegation(l.c.r, node)
	for _, dir := range d.dirs {
		l.c.delete(exclusiveKey(dir))
	}
	d.dirs = nil
	l.c.put(delegationKey(node), d.encode())
}

// endDelegation ends the exclusive leases and the reservations of a holder. drained means that the
// holder claims to have an empty queue, and thus no contents without an inode.
//
// Only a node is believed. A hostile client could store contents under its reserved numbers and
// never create the files, and nothing would ever delete those contents.
func (l *leaseTable) endDelegation(node ids.NodeID, drained bool) {
	if !drained || node.IsClient() {
		l.c.orphanRanges(GetDelegation(l.c.r, node).Ranges, ^ids.Ino(0))
	}
	l.revokeDelegation(node)
	l.c.delete(delegationKey(node))
}

// orphanRanges hands to the reaper the ranges that end before the number below. A holder stores the
// contents of a new file before it sends the Create. If the Create never arrives, only the orphan
// record of the range leads to those contents.
func (c *change) orphanRanges(ranges Ranges, below ids.Ino) {
	for _, r := range ranges {
		if r.End < below {
			c.put(orphanKey(r.End), Orphan{Gone: true, Reserved: uint32(r.End - r.First)}.encode())
		}
	}
}

// Encode implements Op.
func (o Acquire) Encode() []byte {
	b := codec.AppendUvarints(codec.AppendBool(o.Holder.begin(opcode.Acquire), o.Begin), uint64(o.Root))
	return codec.AppendUvarints(codec.AppendList(codec.AppendList(b, o.Needed), o.Likely), uint64(o.Numbers))
}

// Footprint implements Op.
func (o Acquire) Footprint() footprint.Set {
	return footprint.Set{Read: slices.Concat(o.Needed, o.Likely), Ancestors: true}
}

func (d *decoder) acquire(h Holder) Acquire {
	o := Acquire{
		Holder: h, Begin: d.Bool(), Root: d.ino(), Needed: codec.List(d.Count(maxIntendClaims), d.ino),
		Likely: codec.List(d.Count(MaxClaims), d.ino), Numbers: d.Uint32(),
	}
	d.Require(o.Numbers <= MaxReserved)
	return o
}

// DecodeAcquireResult parses the result of Acquire.
func DecodeAcquireResult(b []byte) (AcquireResult, error) {
	d := decoder{codec.NewDecoder(b)}
	r := AcquireResult{d.inos(), ids.Quota(d.Uvarint()), d.numbers(), d.holding(), d.Bool()}
	return r, d.resultErr("acquire", b)
}
