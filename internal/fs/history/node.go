package history

import (
	"hash/fnv"
	"unique"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// Kind distinguishes live, historical and virtual nodes.
type Kind uint8

// The kinds of nodes. Those after Historical are virtual: they have no inode of their own.
const (
	Live         Kind = iota // an inode in the current state
	Historical               // an inode at a timestamp
	HistoryDir               // DIR/@history
	VersionDir               // DIR/@history/NAME
	SnapshotsDir             // DIR/@snapshots
	Anchor                   // a symbolic link from a relative time to its anchorName
)

// A Node is what a path in a mount refers to. Lookups of the same thing return equal nodes.
type Node struct {
	Kind   Kind
	Ino    ids.Ino             // for a virtual node, its live directory
	At     hlc.Timestamp       // Historical only
	Tree   unique.Handle[Tree] // Historical only
	Parent ids.Ino             // Historical: its directory at that time; 0 for the root
	// Name is the name in Parent for Historical ("" for DIR/@t=T), NAME for VersionDir, and
	// the link target for Anchor.
	Name string
}

// inoBit is set in the st_ino of every node that is not live.
const inoBit = 1 << 63

// Tree records how a historical tree was entered. Each route gets its own nodes: the
// kernel allows one path per directory, and would otherwise move a working directory from route to
// route.
type Tree struct {
	LiveDir ids.Ino // the live directory in which Route starts
	// Route is the path from LiveDir to Top: "@t=T", "NAME@t=T", "@history/NAME/T" or "@snapshots/".
	// It leaves out the name of a snapshot, so that nodes stay the same when that is renamed.
	Route      string
	Top        ids.Ino
	SnapshotOf ids.Ino // the directory whose snapshot the path has named, or 0
}

const snapshotsRoute = snapshotsName + "/"

func (t Tree) inSnapshots() bool { return t.Route == snapshotsRoute }

// node returns the tree's top, which was called name in the directory parent.
func (t Tree) node(at hlc.Timestamp, parent ids.Ino, name string) Node {
	return Node{Kind: Historical, Ino: t.Top, At: at, Tree: unique.Make(t), Parent: parent, Name: name}
}

// Child returns an entry of a historical directory.
func (k Node) Child(name string, ino ids.Ino) Node {
	k.Parent = k.Ino
	k.Ino = ino
	k.Name = name
	return k
}

// IsSnapshotDir reports whether n is @snapshots/NAME itself.
func (n Node) IsSnapshotDir() bool {
	return n.Kind == Historical && n.Ino == n.Tree.Value().Top && n.Tree.Value().inSnapshots()
}

// InoOf returns the st_ino of a node.
func (h *History) InoOf(ctx index.Scope, n Node) uint64 {
	switch n.Kind {
	case Live:
		return uint64(n.Ino)
	case Historical:
		return h.historicalInoOf(ctx, n)
	}
	return virtualIno(n)
}

// LockNumber returns the number under which a node is locked. A gateway cannot tell to which file a
// hash belongs, so mounts of a subdirectory keep to their own range.
func (h *History) LockNumber(ctx index.Scope, n Node) uint64 {
	if n.Kind == Live || h.root == ids.RootIno {
		return h.InoOf(ctx, n)
	}
	return uint64(locks.ConfinedLock(h.root, ids.Ino(h.InoOf(ctx, n))))
}

// virtualIno returns the st_ino of a virtual node.
func virtualIno(n Node) uint64 {
	h := fnv.New64a()
	h.Write([]byte{byte(n.Kind)})
	h.Write([]byte(n.Name))
	return mix(mix(uint64(n.Ino))^h.Sum64()) | inoBit
}

// historicalInoOf returns the st_ino of a historical node (HI5). In a snapshot it derives from the
// name, so that backup tools recognize files in tonight's "backup" from last night's. A removed snapshot
// that is still in use when another takes its name reverts to numbers derived from its timestamp.
func (h *History) historicalInoOf(ctx index.Scope, n Node) uint64 {
	if s := h.snapshotOf(ctx, n); s.Name != "" {
		hash := fnv.New64a()
		hash.Write([]byte(s.Name))
		return historicalIno(n.Ino, hash.Sum64()^mix(uint64(s.Dir)))
	}
	return historicalIno(n.Ino, uint64(n.At))
}

// historicalIno derives a historical st_ino. It is the same on every node and across restarts, and
// never that of a live inode. The mixing function is that of splitmix64.
func historicalIno(ino ids.Ino, salt uint64) uint64 {
	return mix(mix(uint64(ino))^salt) | inoBit
}

func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
