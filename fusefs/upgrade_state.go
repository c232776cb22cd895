package fusefs

import (
	"bytes"
	"maps"
	"math"
	"slices"
	"unique"

	"github.com/fxamacker/cbor/v2"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
)

// HandoverFormat is the newest encoding of Handover.State. Increment it on any change to upgradeState and the
// types in it, to Config.options, or to what the kernel may cache, unless an older Server may ignore the change.
const HandoverFormat = 11

// Handovers returns the encodings that a Server reads and writes, ascending. A release keeps those of the two
// releases before it. It reads them to take over in an upgrade, and writes them for a downgrade.
func Handovers() []int { return []int{HandoverFormat} }

// upgradeState is the state that a Server passes to its successor in a live upgrade: the node IDs
// and handles that the kernel holds, and the outstanding obligations to it. The successor reads
// everything else from the Store. It is encoded as one byte with one of Handovers, followed by CBOR.
type upgradeState struct {
	Mount  mountpoint.Mount
	Origin origin
	Conn   conn.Saved
	FS     vfs.Saved
	Cache  kcache.Saved
	Pins   history.SavedPins

	// Blank means that there are no nodes and handles, and Orphaned that the kernel knows more; see orphan.go.
	Blank, Orphaned bool

	Epoch      uint64          // see nodeTable.epoch
	Pruned     bool            // the epoch began with no unused inode in the kernel
	Orphans    map[nodeID]bool // see nodeTable.orphans
	NextNode   nodeID
	Nodes      []savedNode // if an inode has several nodes, the newest is last
	NextHandle uint64
	Handles    []savedHandle
	Sightings  []savedSighting
}

type savedNode struct {
	_ struct{} `cbor:",toarray"` // there may be millions

	ID      nodeID
	Ino     ids.Ino
	Past    *savedKey // nil for a live node
	Lookups uint64
	Dentry  *kcache.Dentry
	Newest  bool // the node is in nodeTable.live, or is not live
	MinSize int64
	File    *vfs.SavedFile

	Generation uint32
}

// savedKey holds the other fields of a history.Node, whose Tree cannot be encoded as it is.
type savedKey struct {
	Kind   history.Kind
	At     hlc.Timestamp
	Tree   history.Tree
	Parent ids.Ino
	Name   string
}

type savedHandle struct {
	Number uint64
	Node   nodeID
	File   vfs.SavedHandle

	Cached   *kcache.SavedHandle
	Dir      *savedStream
	Internal bool
	Write    *directWrite `cbor:",omitempty"` // release 0.2.0 ignores this field
}

type savedStream struct{ Dots [dotEntries]uint64 }

// Names may be any bytes. The kernel sets no limit on the number of nodes, but the decoder checks each length
// against the size of its input.
var upgradeDecoding, _ = cbor.DecOptions{
	UTF8: cbor.UTF8DecodeInvalid, MaxArrayElements: math.MaxInt32, MaxMapPairs: math.MaxInt32,
}.DecMode()

func (c *upgradeState) encode(format int) []byte {
	b := bytes.NewBuffer([]byte{byte(format)})
	if err := cbor.MarshalToBuffer(c, b); err != nil {
		panic(err) // all its types can be encoded
	}
	return b.Bytes()
}

func decodeUpgradeState(b []byte) (c upgradeState, err error) {
	if len(b) == 0 || !slices.Contains(Handovers(), int(b[0])) {
		return c, errs.New(errs.NotSupported, "decode mount state from another version of dfs: want one of the formats %d",
			Handovers())
	}
	if err := upgradeDecoding.Unmarshal(b[1:], &c); err != nil {
		return upgradeState{}, errs.Wrap(errs.Corrupt, err, "decode mount state")
	}
	return c, nil
}

// save returns the state for the next Server, apart from that of the connection. The mount must be quiescent.
func (f *filesystem) save() *upgradeState {
	c := &upgradeState{FS: f.fs.Save(), Pins: f.history.Pins.Save(), Sightings: f.lookups.save()}
	f.handles.save(c)
	f.nodes.save(c)
	c.Cache = f.cache.Save() // last: saving a handle collects the results of appends, which can make it stale
	return c
}

func (t *handleTable) save(c *upgradeState) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	c.NextHandle = t.next
	for fh, h := range t.all {
		saved := savedHandle{Number: fh, Node: h.n.id, File: h.file.Save(), Internal: h.internal}
		if h.isLiveFile() {
			saved.Cached = new(h.cached.Save())
			saved.Write = h.pieces.save(&h.n.cached.Size)
		}
		if d := h.dir; d != nil {
			saved.Dir = &savedStream{Dots: d.dots}
		}
		c.Handles = append(c.Handles, saved)
	}
}

func (t *nodeTable) save(c *upgradeState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c.Epoch = t.epoch
	c.Pruned = t.kernelHas != nil
	c.Orphans = maps.Clone(t.orphans)
	c.NextNode = t.next
	add := func(n *node, newest bool) {
		saved := savedNode{
			ID: n.id, Ino: n.Ino, Lookups: n.lookups, Newest: newest, MinSize: n.cached.MinSize(),
			File: n.file().Save(), Generation: n.cached.Generation.Load(),
		}
		if n.dentry != (kcache.Dentry{}) {
			saved.Dentry = new(n.dentry)
		}
		if !n.live() {
			saved.Past = &savedKey{Kind: n.Kind, At: n.At, Parent: n.Parent, Name: n.Name}
		}
		if n.Kind == history.Historical {
			saved.Past.Tree = n.Tree.Value()
		}
		c.Nodes = append(c.Nodes, saved)
	}
	for _, older := range t.older {
		for _, n := range older {
			add(n, false)
		}
	}
	for _, n := range t.live {
		add(n, true)
	}
	for _, n := range t.byKey {
		add(n, true)
	}
}

// restore is the inverse of save. It must be called before any other use of f.
func (f *filesystem) restore(c *upgradeState) error {
	if c.Pruned {
		f.nodes.kernelHas = f.conn.InvalidateAttr
		maps.Copy(f.nodes.orphans, c.Orphans)
	}
	if c.Epoch > maxEpoch {
		return errs.New(errs.Stale, "the mount has outlived %d crashes, which is the limit", maxEpoch)
	}
	f.enterEpoch(c.Epoch)
	if c.Blank {
		return nil
	}
	f.fs.Restore(c.FS)
	if id, ok := f.nodes.restore(c); !ok {
		return errs.New(errs.Corrupt, "restore mount state: inconsistent node %d", id)
	}
	f.handles.next = c.NextHandle
	for i := range c.Handles {
		if err := f.restoreHandle(&c.Handles[i]); err != nil {
			return err
		}
	}
	for _, s := range c.Sightings {
		if dir := f.nodes.find(uint64(s.Dir)); dir != nil {
			f.lookups.record(s.Thread, dir, s.Name, s.Ino)
		}
	}
	f.history.Pins.Restore(c.Pins)
	f.cache.Restore(c.Cache)
	return nil
}

func (f *filesystem) restoreHandle(saved *savedHandle) (err error) {
	n := f.nodes.byID(uint64(saved.Node))
	if n == nil || saved.Number >= f.handles.next || f.handles.all[saved.Number] != nil ||
		saved.Dir == nil && n.virtual() || saved.Cached != nil && (saved.Dir != nil || !n.live()) {
		return errs.New(errs.Corrupt, "restore mount state: inconsistent handle %d", saved.Number)
	}
	h := &handle{n: n, internal: saved.Internal}
	if h.file, err = f.fs.RestoreHandle(n.file(), saved.File); err != nil {
		return err
	}
	if saved.Cached != nil {
		h.cached.Handle = h.file
		f.cache.RestoreHandle(&h.cached, &n.cached, *saved.Cached)
	}
	if saved.Write != nil {
		h.pieces.write = *saved.Write
	}
	if n.Kind == history.Historical {
		f.history.Pins.RestoreHandle(n.Node, &n.visits, saved.Dir != nil)
	}
	if d := saved.Dir; d != nil {
		h.dir = &dirStream{dots: d.Dots}
	}
	f.handles.all[saved.Number] = h
	return nil
}

// key returns the identity of a saved node. ok is false if it is inconsistent.
func (s *savedNode) key() (key history.Node, ok bool) {
	p := s.Past
	if p == nil {
		return history.Node{Ino: s.Ino}, s.Ino != 0
	}
	key = history.Node{Kind: p.Kind, Ino: s.Ino, At: p.At, Parent: p.Parent, Name: p.Name}
	if p.Kind == history.Historical {
		key.Tree = unique.Make(p.Tree)
		return key, p.At != 0
	}
	return key, p.Kind != history.Live && p.Kind <= history.Anchor
}

// restore rebuilds the table. If the state is inconsistent, it returns the offending node ID and
// false.
func (t *nodeTable) restore(c *upgradeState) (wrong nodeID, ok bool) {
	t.next = max(c.NextNode, historicalBit)
	delete(t.live, t.root)
	delete(t.other, rootID)
	for i := range c.Nodes {
		saved := &c.Nodes[i]
		key, ok := saved.key()
		n := newNode(key, saved.ID)
		ino := saved.ID.liveIno()
		if saved.ID == rootID {
			ino = t.root
		}
		if !ok || t.byID(uint64(n.id)) != nil || n.live() && n.Ino != ino ||
			!n.live() && (n.id&historicalBit == 0 || n.id >= t.next && !n.id.isLasting()) ||
			(saved.Newest || !n.live()) && t.get(key) != nil {
			return saved.ID, false
		}
		n.lookups = saved.Lookups
		n.cached.Generation.Store(saved.Generation)
		if saved.Dentry != nil {
			n.dentry = *saved.Dentry
		}
		n.cached.RestoreMinSize(saved.MinSize)
		n.cached.Owner.Doubt()
		n.file().Restore(saved.File)
		switch {
		case !n.live():
			t.byKey[key] = n
			t.other[n.id] = n
		case !saved.Newest:
			t.retire(n)
		default:
			t.live[n.Ino] = n
			if n.id != nodeID(n.Ino) {
				t.other[n.id] = n
			}
		}
	}
	return rootID, t.byID(uint64(rootID)) != nil
}
