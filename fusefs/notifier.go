package fusefs

import (
	"context"
	"sync"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// notifier invalidates the kernel's cached names and attributes just after a remote change is
// applied. It is used only with Config.Cache (U16).
//
// Invalidating a name takes the parent directory's lock, which a local call that is waiting for
// this node may hold. So the node cannot wait for the invalidation, and a stale name may briefly
// hide an acknowledged change. That is why this mode is opt-in.
type notifier struct {
	nodes          *nodeTable
	self           ids.NodeID
	shardOf        func(ids.Ino) ids.Subgroup
	invalidateAttr func(id nodeID) bool // returns false if the kernel lacks the inode
	// called if invalidateAttr fails; the kernel may be just adding the inode
	onUnknown       func(ino ids.Ino)
	invalidateEntry func(parent uint64, name string, moved bool) // see Server.invalidateEntry
	wake            chan struct{}

	mu     sync.Mutex
	inos   map[ids.Ino]struct{}
	names  map[entryKey]bool
	missed map[ids.Subgroup]bool // subgroups in which anything may have changed
}

// maxPendingNames bounds the queued name invalidations. Further names stay cached until they
// expire.
const maxPendingNames = 1 << 16

func newNotifier(nodes *nodeTable, self ids.NodeID, shardOf func(ids.Ino) ids.Subgroup) *notifier {
	return &notifier{
		nodes: nodes, self: self, shardOf: shardOf, invalidateAttr: func(nodeID) bool { return true },
		onUnknown: func(ids.Ino) {}, invalidateEntry: func(uint64, string, bool) {},
		wake: make(chan struct{}, 1), inos: map[ids.Ino]struct{}{}, names: map[entryKey]bool{},
		missed: map[ids.Subgroup]bool{},
	}
}

// onApply queues the invalidations for an operation. The engine calls it in delivery order, so it
// must not block.
func (t *notifier) onApply(sub ids.Subgroup, origin ids.NodeID, op []byte) {
	if origin == t.self {
		return // the local kernel has updated its own cache
	}
	c := changedAttrs(sub, op)
	names := make(map[entryKey]bool, len(c.removed)+len(c.created))
	for _, at := range c.created {
		names[at] = false
	}
	for _, at := range c.removed {
		names[at] = !namespace.IsRename(op) // keep renamed dentries for renameFollower
	}
	queued := false
	for _, ino := range c.inos {
		if t.nodes.findLive(ino) != nil {
			t.mu.Lock()
			t.inos[ino] = struct{}{}
			t.mu.Unlock()
			queued = true
		}
	}
	for at, moved := range names {
		if t.nodes.findLive(at.parent) != nil {
			t.mu.Lock()
			if was, ok := t.names[at]; ok || len(t.names) < maxPendingNames {
				t.names[at] = was || moved
			}
			t.mu.Unlock()
			queued = true
		}
	}
	if queued {
		vfs.Poke(t.wake)
	}
}

// onMissedOps queues the invalidation of all attributes that depend on a subgroup. The mount does
// not know which names the kernel has cached, so those stay until they expire.
func (t *notifier) onMissedOps(sub ids.Subgroup) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.missed[sub] = true
	vfs.Poke(t.wake)
}

// awaitAbandoned waits for an operation whose caller was killed, and treats it as remote, because
// the kernel assumes that it failed.
func (t *notifier) awaitAbandoned(ctx context.Context, call vfs.Call, sub ids.Subgroup, op []byte) {
	if _, err := call.Wait(ctx); err == nil {
		t.onApply(sub, 0, op)
	}
}

// run sends the queued invalidations until ctx ends.
func (t *notifier) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		}
		t.flush()
	}
}

// flush sends the queued invalidations.
func (t *notifier) flush() {
	t.mu.Lock()
	inos, names, missed := t.inos, t.names, t.missed
	t.inos, t.names, t.missed = map[ids.Ino]struct{}{}, map[entryKey]bool{}, map[ids.Subgroup]bool{}
	t.mu.Unlock()
	if len(missed) > 0 {
		for _, ino := range t.nodes.liveInodes() {
			if missed[ids.Namespace] || missed[t.shardOf(ino)] {
				inos[ino] = struct{}{}
			}
		}
	}
	for ino := range inos {
		for _, id := range t.nodes.nodeIDs([]ids.Ino{ino}) {
			if !t.invalidateAttr(nodeID(id)) {
				t.onUnknown(ino)
			}
		}
	}
	for at, moved := range names {
		for _, id := range t.nodes.nodeIDs([]ids.Ino{at.parent}) {
			t.invalidateEntry(id, at.name, moved)
		}
	}
}
