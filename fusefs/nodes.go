package fusefs

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"unique"

	"dfs/internal/fs/history"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// nodeID is the kernel's identifier for a node. For a live inode it is the ids.Ino, plus a counter
// in the higher bits for a directory that has moved (see dentry). Live IDs are thus valid across
// restarts and cluster nodes, as file handles require (U12). All other IDs have the top bit set and
// are allocated by nodeTable.
type nodeID uint64

const (
	historicalBit = 1 << 63
	inoBits       = 48 // width of the inode number in a live ID

	// rootID is the ID of the mount's root, whatever its inode number (Config.Root).
	rootID nodeID = 1
)

// liveIno returns the inode number in a live ID, or 0 for other IDs.
func (id nodeID) liveIno() ids.Ino {
	if id&historicalBit != 0 {
		return 0
	}
	return ids.Ino(id & (1<<inoBits - 1))
}

// nodeKey is a node's identity. Lookups that produce the same key return the same node. See
// history.Node for the fields.
type nodeKey struct {
	kind   history.Kind
	ino    ids.Ino
	at     hlc.Timestamp
	tree   unique.Handle[history.Tree]
	parent ids.Ino
	name   string
}

// node is a FUSE node: an inode that the kernel refers to by a nodeID.
type node struct {
	nodeKey
	id nodeID

	// Guarded by nodeTable.mu.
	lookups uint64 // the kernel's reference count
	opens   int    // open handles, including those of directories
	dentry  dentry // live directories: position in the kernel's dentry cache

	kernel     kernelCacheState          // regular files only
	quota      atomic.Uint64             // regular files: the ids.Quota to charge
	lookupRate *lookupRate               // directories only; guarded by dentryLeases.mu
	state      atomic.Pointer[fileState] // see file and mutableFile

	visits history.Visits
}

// fileState is the state of a file that has been opened. It is allocated lazily, because the kernel
// may know millions of files that never are.
type fileState struct {
	writes     pendingWrites
	attrs      pipelinedAttrs
	lastOpen   lastOpenAttr
	lockOwners lockOwners
	eof        eofState
	openRuns   atomic.Int32 // local write runs in progress
	endedRuns  atomic.Int64 // incremented when a write run ends, on any node
	remote     remoteChanges
	// unprivilegedAt is 1 + the namespace epoch at which the file was found to have no setuid bit,
	// setgid bit or capabilities; 0 if never.
	unprivilegedAt atomic.Uint64
}

// emptyFileState is shared by all files that have not been opened. It must not be modified.
var emptyFileState fileState

// file returns the file's state, for reading only.
func (n *node) file() *fileState {
	if u := n.state.Load(); u != nil {
		return u
	}
	return &emptyFileState
}

// mutableFile returns the file's state for modification, allocating it if necessary.
func (n *node) mutableFile() *fileState {
	if n.state.Load() == nil {
		n.state.CompareAndSwap(nil, new(fileState))
	}
	return n.state.Load()
}

// virtual reports whether the node has no inode of its own, like @history.
func (n *node) virtual() bool { return n.kind > history.Historical }

// live reports whether the node belongs to the current state and so can be modified.
func (n *node) live() bool { return n.kind == history.Live }

// dentry is the parent and name under which the kernel has cached a directory.
//
// After a remote rename, the kernel still has the directory under its old name. On finding the same
// node ID under the new name it tries to move the directory, but that fails with ESTALE during the
// lookups of a local rename. So a directory found under another name gets a new node ID. The kernel
// treats it as a separate directory with the same st_ino, and forgets the old one when it is
// unused. renameFollower avoids this where it can.
type dentry struct {
	parent uint64 // node ID
	name   string
}

// nodeTable holds the nodes that the kernel knows or that are open (U5).
type nodeTable struct {
	root ids.Ino // Config.Root

	mu    sync.Mutex
	live  map[ids.Ino]*node
	older map[ids.Ino][]*node // earlier nodes of moved live directories
	other map[nodeID]*node    // every node that cannot be found in live by its ID
	byKey map[nodeKey]*node   // nodes that are not live
	next  nodeID
	// released holds the orphans that this cluster node has promised not to open again.
	released   map[ids.Ino]struct{}
	creates    map[uint64]struct{} // sequence numbers of the create-and-open requests in progress
	lastCreate uint64
	deferred   bool // a request in creates delayed the release of an orphan
}

func newNodeTable(root ids.Ino) *nodeTable {
	t := &nodeTable{
		root: root,
		live: map[ids.Ino]*node{}, older: map[ids.Ino][]*node{}, other: map[nodeID]*node{}, byKey: map[nodeKey]*node{},
		next: historicalBit, released: map[ids.Ino]struct{}{}, creates: map[uint64]struct{}{},
	}
	n := &node{nodeKey: nodeKey{ino: root}, id: rootID, lookups: 1} // the kernel never looks it up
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

// refLive is ref for a live inode found at a dentry.
func (t *nodeTable) refLive(ino ids.Ino, dir bool, at dentry) *node {
	if dir {
		return t.refDir(ino, at)
	}
	return t.ref(nodeKey{ino: ino})
}

// refDir is ref for a live directory. It creates a new node if the dentry has changed.
func (t *nodeTable) refDir(ino ids.Ino, at dentry) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.live[ino]
	switch {
	case ino == t.root:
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

// previouslyKnown returns the node with an ID if the kernel referenced it before the current
// lookup, and otherwise nil.
func (t *nodeTable) previouslyKnown(id uint64) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.byID(id); n != nil && n.lookups > 1 {
		return n
	}
	return nil
}

// retire adds n to older, so that a new node can replace it in live.
func (t *nodeTable) retire(n *node) {
	if n != nil {
		t.older[n.ino] = append(t.older[n.ino], n)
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

// liveInodes returns the numbers of the live inodes that the kernel knows.
func (t *nodeTable) liveInodes() []ids.Ino {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.live))
}

// directories returns the names under which the kernel has cached up to limit live directories.
func (t *nodeTable) directories(limit int) map[ids.Ino]entryKey {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := map[ids.Ino]entryKey{}
	for ino, n := range t.live {
		if parent := t.byID(n.dentry.parent); parent != nil && len(all) < limit {
			all[ino] = entryKey{parent.ino, n.dentry.name}
		}
	}
	return all
}

// dentryOf returns the dentry of a live directory's newest node, or the zero dentry.
func (t *nodeTable) dentryOf(ino ids.Ino) dentry {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := t.live[ino]; n != nil {
		return n.dentry
	}
	return dentry{}
}

// moved records that the kernel has moved a directory.
func (t *nodeTable) moved(ino ids.Ino, from, to dentry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, n := range t.nodesOf(ino) {
		if n.dentry == from {
			n.dentry = to
		}
	}
}

// nodeIDs returns the IDs of all nodes of the given live inodes.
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
	if key.kind == history.Live {
		return t.live[key.ino]
	}
	return t.byKey[key]
}

func (t *nodeTable) add(key nodeKey) *node {
	n := &node{nodeKey: key}
	if key.kind == history.Live {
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
	return n.ino, t.dropIfUnused(n)
}

// open counts a new handle of n.
func (t *nodeTable) open(n *node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n.opens++
}

// isOpen reports whether n has an open handle.
func (t *nodeTable) isOpen(n *node) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return n.opens > 0
}

// isReleased reports whether an orphan has been released. If so, it must not be opened, because its
// contents may be deleted at any time.
func (t *nodeTable) isReleased(ino ids.Ino) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, released := t.released[ino]
	return released
}

// close undoes open.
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

// trackCreate registers a request that creates and opens a file. Until done is called, the file's
// inode number is unknown here, yet it may already be an orphan, through O_TMPFILE or a concurrent
// unlink. done reports whether the release of an orphan was deferred and should be retried.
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

// newestCreate returns the sequence number of the latest trackCreate. No later request can have
// created an existing orphan.
func (t *nodeTable) newestCreate() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lastCreate
}

// release marks an orphan as released, so that it can no longer be opened, and reports whether it
// could. It fails if the orphan is open, if a create numbered up to createdBy is in progress or,
// unless force is set, if the kernel still references it.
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

// prune forgets the released orphans for which keep returns false.
func (t *nodeTable) prune(keep func(ino ids.Ino) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ino := range t.released {
		if !keep(ino) {
			delete(t.released, ino)
		}
	}
}

// counts returns the number of live inodes and of other nodes.
func (t *nodeTable) counts() (live, past int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.live), len(t.byKey)
}
