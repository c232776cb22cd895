package fusefs

import (
	"context"
	"sync"

	"dfs/internal/ids"
	"dfs/namespace"
)

// notifier lets the kernel keep names and attributes for long (Config.Cache): it tells the kernel what other nodes have changed, right
// after that is applied here (U16).
//
// To take a name back, the kernel waits for the lock of the directory around it. A local call may hold that lock and wait for
// this node, so this node must not wait for the kernel: what it acknowledges may still be hidden by an old name, for a moment.
// That is why the kernel keeps names only if somebody chose so.
type notifier struct {
	nodes           *nodeTable
	self            ids.NodeID
	invalidateAttr  func(id nodeID) bool                         // the kernel forgets the attributes of an inode; false: it does not know it
	onUnknown       func(ino ids.Ino)                            // an inode that it was given is not known: it may just be about to be
	invalidateEntry func(parent uint64, name string, moved bool) // the kernel looks a name up again; moved: what it led to is not there any more
	wake            chan struct{}

	mu    sync.Mutex
	inos  map[ids.Ino]struct{}
	names map[entryKey]bool
}

// maxNotices bounds how many names the kernel is still to be told of. It finds out about more when they have run out.
const maxPendingNames = 1 << 16

func newNotifier(nodes *nodeTable, self ids.NodeID) *notifier {
	return &notifier{
		nodes: nodes, self: self, invalidateAttr: func(nodeID) bool { return true }, onUnknown: func(ids.Ino) {}, invalidateEntry: func(uint64, string, bool) {},
		wake: make(chan struct{}, 1), inos: map[ids.Ino]struct{}{}, names: map[entryKey]bool{},
	}
}

// applied is called with each operation in order of delivery, by the engine: it must not block.
func (t *notifier) onApply(sub ids.Subgroup, origin ids.NodeID, op []byte) {
	if origin == t.self {
		return // the kernel that asked for it knows
	}
	c := changedAttrs(sub, op)
	names := make(map[entryKey]bool, len(c.removed)+len(c.created))
	for _, at := range c.created {
		names[at] = false
	}
	for _, at := range c.removed {
		names[at] = !namespace.IsRename(op) // what was renamed stays for the follower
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
		select {
		case t.wake <- struct{}{}:
		default:
		}
	}
}

// follow waits for an operation whose caller was killed: the kernel takes it to have failed.
func (t *notifier) awaitAbandoned(ctx context.Context, call Call, sub ids.Subgroup, op []byte) {
	if _, err := call.Wait(ctx); err == nil {
		t.onApply(sub, 0, op)
	}
}

// run tells the kernel, until the mount is gone.
func (t *notifier) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		}
		t.mu.Lock()
		inos, names := t.inos, t.names
		t.inos, t.names = map[ids.Ino]struct{}{}, map[entryKey]bool{}
		t.mu.Unlock()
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
}
