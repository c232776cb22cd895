package fusefs

import (
	"slices"
	"sync"
	"sync/atomic"
	"unique"

	"dfs/internal/hlc"
	"dfs/internal/ids"
)

// nodeID is the number by which the kernel speaks of an inode. That of a live inode is its ids.Ino; a directory that was
// moved (spot) has a number in the bits above that. So a live inode is found by a number that the kernel had from an
// earlier life of the node, or from another node: file handles are such numbers (U12). All others have the top bit
// set and are given out by nodeTable.
type nodeID uint64

const (
	historicalBit = 1 << 63
	inoBits       = 48 // of an inode number that file handles can have
)

// liveIno returns the inode of the number of a live node, or 0.
func (id nodeID) liveIno() ids.Ino {
	if id&historicalBit != 0 {
		return 0
	}
	return ids.Ino(id & (1<<inoBits - 1))
}

// nodeSort tells the kinds of node apart.
type nodeKind uint8

const (
	kindLive         nodeKind = iota // an inode now
	kindHistorical                   // an inode as of a moment
	kindHistoryDir                   // DIR/@history
	kindVersionDir                   // DIR/@history/NAME
	kindSnapshotsDir                 // @snapshots in the root
	kindAnchor                       // a symbolic link from a relative time to its anchorName
)

// nodeKey says what a node is. Two lookups that come to the same key are the same node.
type nodeKey struct {
	kind   nodeKind
	ino    ids.Ino                       // of a virtual node: the directory that it is in
	at     hlc.Timestamp                 // sortPast
	tree   unique.Handle[historicalTree] // sortPast
	parent ids.Ino                       // sortPast: the directory that held it at that time; 0 for the root
	name   string                        // sortPast: its name there, "" for DIR/@t=T; sortTrail: NAME; sortAnchor: the target
}

// node is something that the kernel knows by number.
type node struct {
	nodeKey
	id nodeID

	// Guarded by nodeTable.mu.
	lookups uint64 // references that the kernel has taken and not given back
	opens   int    // handles, directories included
	dentry  dentry // live directories: where the kernel has it

	kernel     kernelCacheState          // regular files
	quota      atomic.Uint64             // regular files: the ids.Quota that they count for
	lookupRate *lookupRate               // directories that are looked up; guarded by leases.mu
	state      atomic.Pointer[fileState] // see file and use

	visits uint32 // of the past: how often it was opened; guarded by moments.mu
}

// used is what is kept of a file that was opened since the kernel has known it. The kernel may know millions that were not.
type fileState struct {
	writes     pendingWrites
	lastOpen   lastOpenAttr
	lockOwners lockOwners
	eof        eofState
	openRuns   atomic.Int32  // of writes through handles here that are not over
	endedRuns  atomic.Int64  // how many of them are over
	remote     remoteChanges // by others
	// plain is one more than asked.names was when the file had no privilege to lose; 0: it was not looked at.
	unprivilegedAt atomic.Uint64
}

// neverUsed stands for all files that were not opened. Nothing is ever put there.
var emptyFileState fileState

// file returns what there is to know of the use of a file, to be looked at.
func (n *node) file() *fileState {
	if u := n.state.Load(); u != nil {
		return u
	}
	return &emptyFileState
}

// use is file for who is about to note something.
func (n *node) mutableFile() *fileState {
	if n.state.Load() == nil {
		n.state.CompareAndSwap(nil, new(fileState))
	}
	return n.state.Load()
}

// virtual says whether the node exists only as a name.
func (n *node) virtual() bool { return n.kind > kindHistorical }

// live says whether the node is an inode now, so that it can be changed.
func (n *node) live() bool { return n.kind == kindLive }

// spot is an entry by which the kernel has a directory.
//
// When another node moves a directory that the kernel knows, the kernel still has it at its old place. Finding it at
// the new one, the kernel would move it there, but it cannot while it looks names up for a rename itself: that
// fails with ESTALE. So a directory that is found at another place gets another number, and to the kernel it is
// another directory, with the same st_ino; the old one goes when nobody uses it any more. The follower
// avoids that where it can.
type dentry struct {
	parent uint64 // by the kernel's number
	name   string
}

// nodeTable holds the nodes that the kernel knows or that are open (U5).
type nodeTable struct {
	mu    sync.Mutex
	live  map[ids.Ino]*node
	older map[ids.Ino][]*node // of live directories: the nodes before the one in live
	other map[nodeID]*node    // all but those in live whose number is that of the inode
	byKey map[nodeKey]*node   // those that are not live
	next  nodeID
	// released remembers which orphans this node has told the others that it will not open again.
	released   map[ids.Ino]struct{}
	creates    map[uint64]struct{} // requests under way that make a file and open it, by number
	lastCreate uint64
	deferred   bool // an orphan was not released because of one of them
}

func newNodeTable() *nodeTable {
	t := &nodeTable{
		live: map[ids.Ino]*node{}, older: map[ids.Ino][]*node{}, other: map[nodeID]*node{}, byKey: map[nodeKey]*node{},
		next: historicalBit, released: map[ids.Ino]struct{}{}, creates: map[uint64]struct{}{},
	}
	root := t.add(nodeKey{ino: ids.RootIno})
	root.lookups = 1 // the kernel never looks it up
	return t
}

// find returns a node that the kernel knows, or nil.
func (t *nodeTable) find(id uint64) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byID(id)
}

func (t *nodeTable) byID(id uint64) *node {
	if n := t.live[ids.Ino(id)]; n != nil && uint64(n.id) == id {
		return n
	}
	return t.other[nodeID(id)]
}

// known returns the node of a live inode if there is one. Of a directory the kernel may have only one from before it was moved.
func (t *nodeTable) findLive(ino ids.Ino) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.live[ino]; n != nil || len(t.older[ino]) == 0 {
		return n
	}
	return t.older[ino][0]
}

// ref returns the node of a key with one more reference by the kernel.
func (t *nodeTable) ref(key nodeKey) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.get(key)
	if n == nil {
		n = t.add(key)
	}
	n.lookups++
	return n
}

// has reports whether there is a node with this key.
func (t *nodeTable) has(key nodeKey) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.get(key) != nil
}

// refLive is ref for a live inode that is found at a place.
func (t *nodeTable) refLive(ino ids.Ino, dir bool, at dentry) *node {
	if dir {
		return t.refDir(ino, at)
	}
	return t.ref(nodeKey{ino: ino})
}

// refDir is ref for a live directory that is found at a place.
func (t *nodeTable) refDir(ino ids.Ino, at dentry) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.live[ino]
	switch {
	case ino == ids.RootIno:
	case n != nil && n.dentry == dentry{}:
		n.dentry = at
	case n == nil || n.dentry != at:
		t.retire(n)
		n = t.add(nodeKey{ino: ino})
		n.dentry = at
	}
	n.lookups++
	return n
}

// hadBefore returns a node to which the kernel had a reference before the one that it was just given, or nil.
func (t *nodeTable) previouslyKnown(id uint64) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.byID(id); n != nil && n.lookups > 1 {
		return n
	}
	return nil
}

// retire makes room for another node of a live inode.
func (t *nodeTable) retire(n *node) {
	if n != nil {
		t.older[n.ino] = append(t.older[n.ino], n)
		t.other[n.id] = n
	}
}

// refID returns what has a number, if it is known or a live inode, with one more reference by the kernel.
func (t *nodeTable) refID(id uint64) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.byID(id)
	if n == nil {
		ino := nodeID(id).liveIno()
		if ino == 0 {
			return nil
		}
		t.retire(t.live[ino])
		n = &node{nodeKey: nodeKey{ino: ino}, id: nodeID(id)}
		t.live[ino] = n
		if uint64(ino) != id {
			t.other[n.id] = n
		}
	}
	n.lookups++
	return n
}

// nodesOf returns the nodes of a live inode.
func (t *nodeTable) nodesOf(ino ids.Ino) []*node {
	all := slices.Clone(t.older[ino])
	if n := t.live[ino]; n != nil {
		all = append(all, n)
	}
	return all
}

// spotOf returns where the kernel has the newest node of a live directory, or the zero spot.
func (t *nodeTable) dentryOf(ino ids.Ino) dentry {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.live[ino]; n != nil {
		return n.dentry
	}
	return dentry{}
}

// moved is told that the kernel has moved a directory.
func (t *nodeTable) moved(ino ids.Ino, from, to dentry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, n := range t.nodesOf(ino) {
		if n.dentry == from {
			n.dentry = to
		}
	}
}

// numbers returns what the kernel calls live inodes.
func (t *nodeTable) nodeIDs(inos []ids.Ino) (all []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ino := range inos {
		for _, n := range t.nodesOf(ino) {
			all = append(all, uint64(n.id))
		}
	}
	return all
}

func (t *nodeTable) get(key nodeKey) *node {
	if key.kind == kindLive {
		return t.live[key.ino]
	}
	return t.byKey[key]
}

func (t *nodeTable) add(key nodeKey) *node {
	n := &node{nodeKey: key}
	if key.kind == kindLive {
		t.live[key.ino] = n
		n.id = nodeID(key.ino)
		for t.other[n.id] != nil {
			n.id += 1 << inoBits
		}
		if n.id == nodeID(key.ino) {
			return n
		}
	} else {
		t.byKey[key] = n
		n.id = t.next
		t.next++
	}
	t.other[n.id] = n
	return n
}

// forget gives back references of the kernel. It returns the inode, and whether the node is not known any more.
func (t *nodeTable) forget(id, count uint64) (ino ids.Ino, gone bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.byID(id)
	if n == nil || n.ino == ids.RootIno && n.live() {
		return 0, false
	}
	n.lookups -= min(count, n.lookups)
	return n.ino, t.dropIfUnused(n)
}

// open notes a handle.
func (t *nodeTable) open(n *node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n.opens++
}

// isOpen says whether there is a handle.
func (t *nodeTable) isOpen(n *node) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return n.opens > 0
}

// isReleased says whether an inode was released. An orphan that was must not be opened any more: its contents
// may be gone at any moment.
func (t *nodeTable) isReleased(ino ids.Ino) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, released := t.released[ino]
	return released
}

// close takes a handle back.
func (t *nodeTable) close(n *node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n.opens--
	t.dropIfUnused(n)
}

func (t *nodeTable) dropIfUnused(n *node) bool {
	switch {
	case n.lookups > 0 || n.opens > 0:
		return false
	case !n.live():
		delete(t.byKey, n.nodeKey)
	case t.live[n.ino] == n:
		delete(t.live, n.ino)
	default:
		t.older[n.ino] = slices.DeleteFunc(t.older[n.ino], func(o *node) bool { return o == n })
		if len(t.older[n.ino]) == 0 {
			delete(t.older, n.ino)
		}
	}
	if t.other[n.id] == n {
		delete(t.other, n.id)
	}
	return true
}

// making notes that a file is about to be made and opened here. Until made is called nobody knows its number, though it
// may be an orphan already: it has no name, or somebody else removes it. Made says whether an orphan may be released now
// that could not before.
func (t *nodeTable) trackCreate() (done func() bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastCreate++
	number := t.lastCreate
	t.creates[number] = struct{}{}
	return func() bool {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.creates, number)
		was := t.deferred
		t.deferred = false
		return was
	}
}

// newestMake returns the number of the last request that makes a file: of an orphan that is there now, no later one is.
func (t *nodeTable) newestCreate() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lastCreate
}

// release says whether an orphan may be released: it is not open here, and from now on cannot be opened. It was made by
// a request up to the given number, if here. While the kernel still knows it, it is held as well unless force is set.
func (t *nodeTable) release(ino ids.Ino, createdBy uint64, force bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, n := range t.nodesOf(ino) {
		if n.opens > 0 || n.lookups > 0 && !force {
			return false
		}
	}
	for number := range t.creates {
		if number <= createdBy {
			t.deferred = true
			return false
		}
	}
	t.released[ino] = struct{}{}
	return true
}

// prune keeps of the released orphans those that keep says.
func (t *nodeTable) prune(keep func(ino ids.Ino) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ino := range t.released {
		if !keep(ino) {
			delete(t.released, ino)
		}
	}
}

// counts is for statistics.
func (t *nodeTable) counts() (live, past int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.live), len(t.byKey)
}

// pastIno derives a historical st_ino. It is the same on every node and after every restart, and
// never that of a live inode. The mixing function is that of splitmix64.
func historicalIno(ino ids.Ino, salt uint64) uint64 {
	return mix(mix(uint64(ino))^salt) | historicalBit
}

func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
