package fusefs

import (
	"maps"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"weak"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// nodeID is the kernel's identifier for a node. For a live file it is the ids.Ino; see nodeTable.fileID. For a live
// directory it also has a hash of the birth time; see dirID. Live IDs are thus valid across
// restarts and cluster nodes, as file handles require (U12). All other IDs have the top bit set. Those
// in snapshots are valid in the same way (see lastingID), and nodeTable counts up for the rest.
type nodeID uint64

const (
	historicalBit = 1 << 63
	probeTag      = 0b101 << 61 // the top bits of the ID of a probe, which is not in the table; see probes.go
	inoBits       = 48          // width of the inode number in a live ID

	// rootID is the ID of the mount's root, whatever its inode number (Config.Root).
	rootID nodeID = 1
)

// liveIno returns the inode number in a live ID, or 0 for other IDs.
func (id nodeID) liveIno() ids.Ino {
	if id&historicalBit != 0 {
		return 0
	}
	if id&dirTag != 0 {
		return id.hashedIno()
	}
	return ids.Ino(id & (1<<inoBits - 1))
}

// The fields of a hashed ID, from the top:
//
//	2 bits   lastingTag or dirTag
//	3 bits   the width of the inode number: minInoBits and 4 for each
//	59 bits  the inode number, and in the remaining bits the end of a hash
const (
	lastingTag = 0b11 << 62
	dirTag     = 0b01 << 62
	widthShift = 59
	minInoBits = 20

	aliasMask = 1<<6 - 1 // the bits that tell the nodes of one live directory apart; see refDir
)

func hashedID(tag uint64, ino ids.Ino, hash uint64) nodeID {
	width := (max(bits.Len64(uint64(ino)), minInoBits) - minInoBits + 3) / 4
	hashBits := widthShift - minInoBits - 4*width
	return nodeID(tag | uint64(width)<<widthShift | uint64(ino)<<hashBits | hash&(1<<hashBits-1))
}

// hashedIno returns the inode number in a hashed ID.
func (id nodeID) hashedIno() ids.Ino {
	hashBits := widthShift - minInoBits - 4*(id>>widthShift&7)
	return ids.Ino(id & (1<<widthShift - 1) >> hashBits)
}

// lastingID returns the ID of a node in history that can be found again by its ID alone.
func lastingID(key history.Node) (_ nodeID, ok bool) {
	hash, ok := key.Fingerprint()
	return hashedID(lastingTag, key.Ino, hash), ok
}

func (id nodeID) isLasting() bool { return id&lastingTag == lastingTag }

// recall is the inverse of lastingID. It fails like history.Viewer.Recall.
func (id nodeID) recall(v *history.Viewer) (history.Node, error) {
	return v.Recall(id.hashedIno(), byte(id), func(key history.Node) bool {
		own, _ := lastingID(key)
		return own == id
	})
}

// birthHash tells apart the inodes that have had the same number.
//
// A power cut can lose a creation that nobody has synced, and an operator can put back an older copy
// of the data. Another inode then gets the same number. But the bind mount of a container, or the
// file handle of an NFS client, may still refer to the lost inode, and must not lead to the new inode.
//
// The birth time of a queued creation is corrected if it is over a minute late, or a second ahead.
// The references from before that correction stay valid only while the table has the node. Afterwards
// they are stale, which is the safe error.
func birthHash(inode *namespace.Inode) uint64 {
	high, low := bits.Mul64(uint64(inode.BirthTime()), 0x9e3779b97f4a7c15)
	return high ^ low
}

// dirID returns the first ID of a live directory. The birthHash must be in the ID itself, because the
// requests from a bind mount carry nothing else. The hash has 33 bits for the first million inode
// numbers, and 21 bits for the first four billion.
func dirID(ino ids.Ino, inode *namespace.Inode) nodeID {
	return hashedID(dirTag, ino, birthHash(inode)&^aliasMask)
}

// leadsTo reports whether an ID that the table does not have belongs to the directory that now has its inode number.
func (id nodeID) leadsTo(dir *namespace.Inode) bool { return id&^aliasMask == dirID(id.liveIno(), dir) }

// nextAlias returns another ID for the same live inode. Once aliasMask is used up, the IDs have no hash, and are valid
// only while the table has them.
func (id nodeID) nextAlias() nodeID {
	switch {
	case id&dirTag == 0:
		return id + 1<<inoBits
	case id&aliasMask == aliasMask:
		return nodeID(id.liveIno())
	}
	return id + 1
}

// node is a FUSE node: an inode that the kernel refers to by a nodeID. Lookups that produce the same
// history.Node, its key, return the same node.
type node struct {
	history.Node
	id nodeID

	cached   kcache.Inode
	visits   history.Visits
	inode    atomic.Pointer[namespace.Inode] // of a historical node, once it has been read; it never changes
	verified atomic.Int64                    // 1 + the vfs.Attr.ContentsChanged that has passed history.History.CheckRetained
	// The inode numbers in a snapshot change with its name. These are the node's own at its last LOOKUP
	// and OPENDIR, which tell whether the kernel may have cached others.
	foundAs, listedAs atomic.Uint64
	// Of a historical directory: the last thread to pass through it, unless that was in access(2), and the last
	// entry found in it. Programs look up a name twice in a row, for stat(2) and open(2).
	walker    atomic.Uint32
	lastFound atomic.Pointer[node]

	listing atomic.Pointer[weak.Pointer[listing]] // see sharedListing
	// removals counts the requests to remove or rename an entry of a live directory. The kernel sends them under the
	// directory's lock, so each shows that no earlier rename there is still between its lookups.
	removals atomic.Uint32

	// Guarded by nodeTable.mu.
	lookups uint64        // the kernel's reference count
	dentry  kcache.Dentry // live directories: position in the kernel's dentry cache
}

func newNode(key history.Node, id nodeID) *node {
	n := &node{Node: key, id: id}
	n.cached.Ino = key.Ino
	n.cached.Node = uint64(id)
	if key.Kind == history.Historical {
		n.cached.At = key.At
	}
	return n
}

// file returns the node as package vfs knows it. A virtual node stands for its live directory.
func (n *node) file() *vfs.File { return &n.cached.File }

// virtual reports whether the node has no inode of its own, like @history.
func (n *node) virtual() bool { return n.Kind > history.Historical }

// live reports whether the node belongs to the current state and so can be modified.
func (n *node) live() bool { return n.Kind == history.Live }

// nodeTable holds the nodes that the kernel knows or that are open (U5).
type nodeTable struct {
	root  ids.Ino // Config.Root
	epoch uint64  // see orphan.go; it does not change while requests are served
	// kernelHas reports whether the kernel has an inode. It is nil unless the epoch began pruned; see fileID.
	kernelHas func(id uint64) bool

	mu    sync.Mutex
	live  map[ids.Ino]*node
	older map[ids.Ino][]*node    // earlier nodes of moved live directories
	other map[nodeID]*node       // every node that cannot be found in live by its ID
	byKey map[history.Node]*node // nodes that are not live
	// orphans has the IDs under which the kernel has kept files from earlier epochs.
	orphans map[nodeID]bool
	// unlisted has the names of nodes in live directories that the kernel is about to search for; see export.go.
	unlisted map[*node]kcache.Name
	next     nodeID
}

func newNodeTable(root ids.Ino) *nodeTable {
	t := &nodeTable{
		root: root,
		live: map[ids.Ino]*node{}, older: map[ids.Ino][]*node{},
		other: map[nodeID]*node{}, byKey: map[history.Node]*node{}, next: historicalBit,
		unlisted: map[*node]kcache.Name{}, orphans: map[nodeID]bool{},
	}
	n := newNode(history.Node{Ino: root}, rootID)
	n.lookups = 1 // the kernel never looks it up
	t.live[root] = n
	if root != ids.RootIno {
		t.other[rootID] = n
	}
	return t
}

// find returns the node with an ID, or nil.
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

// findLive returns a node of a live inode, or nil. For a directory, it may be a node from before a
// move.
func (t *nodeTable) findLive(ino ids.Ino) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.live[ino]; n != nil || len(t.older[ino]) == 0 {
		return n
	}
	return t.older[ino][0]
}

// ref returns the node for a key, creating it if necessary, and adds a kernel reference.
func (t *nodeTable) ref(key history.Node) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.get(key)
	if n == nil {
		var id nodeID
		if key.Kind == history.Live {
			id = t.fileID(key.Ino)
		}
		n = t.add(key, id)
	}
	n.lookups++
	return n
}

// has reports whether there is a node with this key.
func (t *nodeTable) has(key history.Node) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.get(key) != nil
}

// refLive is ref for a live inode found at a dentry.
func (t *nodeTable) refLive(ino ids.Ino, inode *namespace.Inode, at kcache.Dentry) *node {
	if inode.IsDir() {
		return t.refDir(ino, inode, at)
	}
	return t.ref(history.Node{Ino: ino})
}

// refDir is ref for a live directory. It creates a new node if the dentry has changed.
//
// After a remote rename, the kernel still has the directory under its old name. On finding the same
// node ID under the new name it tries to move the directory, but that fails with ESTALE during the
// lookups of a local rename. So a directory found under another name gets a new node ID. The kernel
// treats it as a separate directory with the same st_ino, and forgets the old one when it is
// unused. Package kcache avoids this where it can.
func (t *nodeTable) refDir(ino ids.Ino, inode *namespace.Inode, at kcache.Dentry) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.live[ino]
	switch {
	case ino == t.root:
	case n != nil && at == kcache.Dentry{}: // found as ".."
	case n != nil && n.dentry == kcache.Dentry{}:
		n.dentry = at
	case n == nil || n.dentry != at:
		t.retire(n)
		n = t.add(history.Node{Ino: ino}, dirID(ino, inode))
		n.dentry = at
	}
	n.lookups++
	return n
}

// previouslyKnown reports whether the kernel referenced a node before the current lookup.
func (t *nodeTable) previouslyKnown(n *node) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return n.lookups > 1
}

// retire adds n to older, so that a new node can replace it in live.
func (t *nodeTable) retire(n *node) {
	if n != nil {
		t.older[n.Ino] = append(t.older[n.Ino], n)
		t.other[n.id] = n
	}
}

// refID is ref by node ID. It returns nil for an unknown ID that is not live.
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
		n = newNode(history.Node{Ino: ino}, nodeID(id))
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

// Directories returns the names under which the kernel has cached up to limit live directories.
func (t *nodeTable) Directories(limit int) map[ids.Ino]kcache.Name {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := map[ids.Ino]kcache.Name{}
	for ino, n := range t.live {
		if parent := t.byID(n.dentry.Parent); parent != nil && len(all) < limit {
			all[ino] = kcache.Name{Dir: parent.Ino, Name: n.dentry.Name}
		}
	}
	return all
}

// DentryOf returns the dentry of a live directory's newest node, or the zero dentry.
func (t *nodeTable) DentryOf(ino ids.Ino) kcache.Dentry {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.live[ino]; n != nil {
		return n.dentry
	}
	return kcache.Dentry{}
}

// Moved records that the kernel has moved a directory.
func (t *nodeTable) Moved(ino ids.Ino, from, to kcache.Dentry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, n := range t.nodesOf(ino) {
		if n.dentry == from {
			n.dentry = to
		}
	}
}

// IDs returns the IDs of all nodes of a live inode.
func (t *nodeTable) IDs(ino ids.Ino) (all []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, n := range t.nodesOf(ino) {
		all = append(all, uint64(n.id))
	}
	return all
}

// Inode is findLive for package kcache.
func (t *nodeTable) Inode(ino ids.Ino) *kcache.Inode {
	if n := t.findLive(ino); n != nil {
		return &n.cached
	}
	return nil
}

func (t *nodeTable) get(key history.Node) *node {
	if key.Kind == history.Live {
		return t.live[key.Ino]
	}
	return t.byKey[key]
}

// add creates a node. A live one gets id, unless that is in use.
func (t *nodeTable) add(key history.Node, id nodeID) *node {
	if key.Kind != history.Live {
		n := newNode(key, t.historicalID(key))
		t.byKey[key] = n
		t.other[n.id] = n
		return n
	}
	for t.other[id] != nil {
		id = id.nextAlias()
	}
	n := newNode(key, id)
	t.live[key.Ino] = n
	if id != nodeID(key.Ino) {
		t.other[id] = n
	}
	return n
}

// historicalID chooses the ID for a node that is not live.
func (t *nodeTable) historicalID(key history.Node) nodeID {
	if id, ok := lastingID(key); ok && t.other[id] == nil {
		return id
	}
	t.next++
	return t.next - 1
}

// noteUnlisted records the name of a node in a live directory.
func (t *nodeTable) noteUnlisted(n *node, at kcache.Name) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unlisted[n] = at
}

// unlistedIn returns the entries that noteUnlisted has recorded for a directory.
func (t *nodeTable) unlistedIn(dir ids.Ino) (all []history.Entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for n, at := range t.unlisted {
		if at.Dir == dir {
			all = append(all, history.Entry{Name: at.Name, Node: n.Node, Type: namespace.Directory})
		}
	}
	return all
}

// forget drops count kernel references. It returns the inode number and whether the node left the
// table.
func (t *nodeTable) forget(id, count uint64) (ino ids.Ino, gone bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.byID(id)
	if n == nil || n.id == rootID {
		return 0, false
	}
	n.lookups -= min(count, n.lookups)
	return n.Ino, t.dropIfUnused(n)
}

// Closed removes the node of a file that is no longer open, unless the kernel references it.
func (t *nodeTable) Closed(f *vfs.File) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.byID(f.Node); n != nil && n.file() == f {
		t.dropIfUnused(n)
	}
}

// References reports whether the kernel references a live inode.
func (t *nodeTable) References(ino ids.Ino) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.nodesOf(ino), func(n *node) bool { return n.lookups > 0 })
}

// Referenced implements vfs.Kernel.
func (t *nodeTable) Referenced(limit int) (_ []ids.Ino, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.live)+len(t.older) > limit {
		return nil, false
	}
	return slices.AppendSeq(slices.Collect(maps.Keys(t.live)), maps.Keys(t.older)), true
}

func (t *nodeTable) dropIfUnused(n *node) bool {
	switch {
	case n.lookups > 0 || n.file().IsOpen():
		return false
	case !n.live():
		delete(t.unlisted, n)
		delete(t.byKey, n.Node)
	case t.live[n.Ino] == n:
		delete(t.live, n.Ino)
	default:
		t.older[n.Ino] = slices.DeleteFunc(t.older[n.Ino], func(o *node) bool { return o == n })
		if len(t.older[n.Ino]) == 0 {
			delete(t.older, n.Ino)
		}
	}
	if t.other[n.id] == n {
		delete(t.other, n.id)
	}
	return true
}

// counts returns the number of live inodes and of other nodes.
func (t *nodeTable) counts() (live, past int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.live), len(t.byKey)
}
