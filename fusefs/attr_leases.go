package fusefs

import (
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// grants are the attributes that the kernel may use for a time without asking (U13): of directories, which it needs at
// every step on the way to a file to check permissions, and which seldom change; and for a moment those of a file that it
// has just looked up, since it asks for them right after that.
//
// What a member acknowledges may be seen at another one from then on. So before this node acknowledges an operation,
// or publishes one of its own, it has its kernel forget the attributes that the operation may change; whoever asks after that
// waits until it is applied. The kernel ignores an answer to what it asked before it was told to forget, as it does with
// attributes older than those that it has. And no grant is longer than this node may answer reads at all.
//
// The kernel takes pages that it has for good as long as it has the attributes, and being told to forget pages may have to wait
// for one that is being read. So a file that is open here is granted only to who reads it, after the kernel was told to forget
// old pages: who reads on asks again as soon as the file is changed, and is answered when the kernel was told of that.
type attrLeases struct {
	dentries     *dentryLeases        // of names
	readLease    func() time.Duration // how long reads may be answered if nothing more is heard of the others
	invalidate   func(id nodeID) bool // has the kernel forget attributes; false: it does not know the inode
	onUnknown    func(ino ids.Ino)    // an inode that was granted is not known: it may just be about to be
	namespaceOps atomic.Uint64        // counts operations on the namespace that were acknowledged
	dataOps      atomic.Uint64        // counts those on contents

	mu         sync.Mutex // held while the kernel is told, which waits for nobody
	granted    map[ids.Ino]attrLease
	byName     map[entryKey]ids.Ino // what was granted, by its name
	unnamed    map[ids.Ino]struct{} // what was granted and has a name that is not known
	files      int                  // how many of those given are not directories
	lastExpiry time.Time            // when those that have run out were last looked for
	closed     bool                 // there is no kernel any more
}

// grant is what the kernel may use until it has run out.
type attrLease struct {
	id    nodeID // what the kernel calls it
	until time.Time
	entry entryKey
	file  bool
}

// entry is the one that leads to an inode, if there is only one.
type entryKey struct {
	parent ids.Ino
	name   string
}

// asked is a moment: how many operations had been acknowledged.
type ackEpoch struct{ namespaceOps, dataOps uint64 }

const (
	// longestGrant bounds a grant. Half of what is left of a lease is less, as a rule; the other half is for the time
	// between the answer and when the kernel begins to count.
	maxAttrLease = time.Second
	minAttrLease = 20 * time.Millisecond
	// maxGrants bounds how many directories are granted, and so for how long it holds up the node to have the kernel forget
	// all; maxFileGrants, how many files.
	maxDirLeases  = 1024
	maxFileLeases = 8192
	// maxLoose bounds how many files are granted whose name is not known: each operation that takes a name away takes those back.
	maxUnnamedLeases = 256
)

func newAttrLeases(readLease func() time.Duration) *attrLeases {
	return &attrLeases{
		dentries: newDentryLeases(), readLease: readLease, invalidate: func(nodeID) bool { return true }, onUnknown: func(ids.Ino) {},
		granted: map[ids.Ino]attrLease{}, byName: map[entryKey]ids.Ino{}, unnamed: map[ids.Ino]struct{}{},
	}
}

// ask is called before an inode is looked at.
func (l *attrLeases) epoch() ackEpoch { return ackEpoch{l.namespaceOps.Load(), l.dataOps.Load()} }

// give returns for how long the kernel may keep the attributes of a directory, which were read after ask returned before.
// They must be about an inode that the kernel has had all the time: what it is told to forget of one that it does not
// know it does not forget. Where the directory is may be unknown.
func (l *attrLeases) grantDir(n *node, at entryKey, before ackEpoch) time.Duration {
	valid := min(l.readLease()/2, maxAttrLease)
	if n.ino == ids.RootIno {
		at = entryKey{parent: ids.RootIno} // no operation means it by name
	}
	if valid < minAttrLease || !l.record(n, attrLease{entry: at}, before) {
		return 0
	}
	return valid
}

// giveFile is give for what is not a directory. If its name is known, it has no other.
func (l *attrLeases) grantFile(n *node, at entryKey, before ackEpoch) time.Duration {
	if l.readLease()/2 < minAttrLease || !l.record(n, attrLease{entry: at, file: true}, before) {
		return 0
	}
	return minAttrLease
}

// lease returns for how long the kernel may use the name of a directory that a thread has looked up after ask returned before.
func (l *attrLeases) grantDentry(n *node, at entryKey, thread uint32, before ackEpoch) time.Duration {
	if l.readLease() == 0 {
		return 0
	}
	return l.dentries.grant(n, at, thread, func() bool { return l.namespaceOps.Load() == before.namespaceOps })
}

// note remembers a grant that is about to be given, unless there must be none.
func (l *attrLeases) record(n *node, lease attrLease, before ackEpoch) bool {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	old, known := l.granted[n.ino]
	if l.closed || l.namespaceOps.Load() != before.namespaceOps || lease.file && l.dataOps.Load() != before.dataOps || !known && !l.hasCapacityLocked(now, lease) {
		return false
	}
	if lease.entry == (entryKey{}) {
		lease.entry = old.entry // it was not moved, or there were no grant
	}
	l.dropLocked(n.ino)
	if known && old.id != n.id { // it was moved elsewhere, and the kernel has it at both places
		l.invalidate(old.id)
	}
	lease.id, lease.until = n.id, now.Add(2*maxAttrLease) // the kernel counts from when it sees the answer
	l.granted[n.ino] = lease
	switch {
	case lease.entry == entryKey{}:
		l.unnamed[n.ino] = struct{}{}
	default:
		l.byName[lease.entry] = n.ino
	}
	if lease.file {
		l.files++
	}
	return true
}

func (l *attrLeases) dropLocked(ino ids.Ino) {
	old, ok := l.granted[ino]
	if !ok {
		return
	}
	delete(l.granted, ino)
	delete(l.unnamed, ino)
	if l.byName[old.entry] == ino {
		delete(l.byName, old.entry)
	}
	if old.file {
		l.files--
	}
}

func (l *attrLeases) hasCapacityLocked(now time.Time, lease attrLease) bool {
	fits := func() bool {
		if lease.file {
			return l.files < maxFileLeases && (lease.entry != entryKey{} || len(l.unnamed) < maxUnnamedLeases)
		}
		return len(l.granted)-l.files < maxDirLeases
	}
	if !fits() && now.Sub(l.lastExpiry) > maxAttrLease/4 {
		l.lastExpiry = now
		for ino, lease := range l.granted {
			if lease.until.Before(now) {
				l.dropLocked(ino)
			}
		}
	}
	return fits()
}

// opened ends the grant of a file that is being opened.
func (l *attrLeases) revokeOnOpen(ino ids.Ino) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if lease, ok := l.granted[ino]; ok && !l.closed {
		l.dropLocked(ino)
		l.invalidate(lease.id)
	}
}

// acknowledged is called before an operation is acknowledged or published, and with none when anything may have
// changed. It is called by the engine, which goes on when no lease is left of what the operation takes away.
func (l *attrLeases) onAcknowledge(sub ids.Subgroup, op []byte) {
	if sub == ids.Namespace { // before looking at what there is: who gives looks at this last
		l.namespaceOps.Add(1)
	} else {
		l.dataOps.Add(1)
	}
	unknown, c := l.revoke(sub, op)
	for _, ino := range unknown {
		l.onUnknown(ino)
	}
	if sub == ids.Namespace && (c.all || len(c.removed) > 0) {
		l.dentries.awaitExpiry(c.removed, c.all)
	}
}

// revoke takes back the attributes that an operation may change. It returns what it may change, and which inodes of these the
// kernel does not know.
func (l *attrLeases) revoke(sub ids.Subgroup, op []byte) (unknown []ids.Ino, c changedInodes) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if sub != ids.Namespace && l.files == 0 || l.closed {
		return nil, c
	}
	c = changedAttrs(sub, op)
	revokeOne := func(ino ids.Ino) {
		lease, ok := l.granted[ino]
		if !ok {
			return
		}
		l.dropLocked(ino)
		if !l.invalidate(lease.id) {
			unknown = append(unknown, ino)
		}
	}
	for _, ino := range c.inos {
		revokeOne(ino)
	}
	for _, at := range c.removed {
		revokeOne(l.byName[at])
		for ino := range l.unnamed {
			revokeOne(ino)
		}
	}
	if c.all {
		for ino := range l.granted {
			revokeOne(ino)
		}
	}
	return unknown, c
}

// end is called before the connection to the kernel is closed.
func (l *attrLeases) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
}

// changedInodes are those whose attributes an operation may change, by number and by name.
type changedInodes struct {
	inos    []ids.Ino
	removed []entryKey // of which something is taken away or exchanged
	created []entryKey
	all     bool // for what is not known here
}

// changedAttrs returns what an operation may change, orphans excepted: they have no grants.
func changedAttrs(sub ids.Subgroup, b []byte) changedInodes {
	if sub != ids.Namespace {
		return changedContents(b)
	}
	op, err := namespace.Decode(b)
	if err != nil {
		return changedInodes{all: true}
	}
	one := func(ino ids.Ino) changedInodes { return changedInodes{inos: []ids.Ino{ino}} }
	removed := func(parent ids.Ino, name string) changedInodes {
		return changedInodes{inos: []ids.Ino{parent}, removed: []entryKey{{parent, name}}}
	}
	switch op := op.(type) {
	case namespace.Create:
		return changedInodes{inos: []ids.Ino{op.Parent}, created: []entryKey{{op.Parent, op.Name}}}
	case namespace.Tmpfile:
		return one(op.Parent)
	case namespace.Link:
		return changedInodes{inos: []ids.Ino{op.Parent, op.Ino}, created: []entryKey{{op.Parent, op.Name}}}
	case namespace.Unlink:
		return removed(op.Parent, op.Name)
	case namespace.Rmdir:
		return removed(op.Parent, op.Name)
	case namespace.Rename:
		return changedInodes{inos: []ids.Ino{op.OldParent, op.NewParent}, removed: []entryKey{{op.OldParent, op.OldName}, {op.NewParent, op.NewName}}}
	case namespace.SetAttr:
		return one(op.Ino)
	case namespace.SetXattr:
		return one(op.Ino)
	case namespace.RemoveXattr:
		return one(op.Ino)
	case namespace.SetFlags:
		return one(op.Ino)
	case namespace.Touch:
		c := changedInodes{}
		for _, a := range op.Inodes {
			c.inos = append(c.inos, a.Ino)
		}
		return c
	case namespace.SetLock, namespace.Unlock, namespace.TestLock, namespace.CancelLock, namespace.ReleaseNode,
		namespace.Release, namespace.ReleaseAll, namespace.Dropped, namespace.SetQuota, namespace.Inherit, namespace.Inherited,
		namespace.MeterQuota, namespace.SetBudget, namespace.Trim, namespace.Refuse:
		return changedInodes{}
	}
	return changedInodes{all: true}
}

func changedContents(b []byte) changedInodes {
	op, err := objects.Decode(b)
	if err != nil {
		return changedInodes{all: true}
	}
	switch op := op.(type) {
	case objects.SetTimes:
		return changedInodes{inos: []ids.Ino{op.Ino}}
	case objects.Touch:
		c := changedInodes{}
		for _, a := range op.Files {
			c.inos = append(c.inos, a.Ino)
		}
		return c
	case objects.Drop, objects.Purge, objects.Closed, objects.Charge:
		return changedInodes{}
	}
	ino := objects.Writes(op)
	return changedInodes{inos: []ids.Ino{ino}, all: ino == 0}
}
