package kcache

import (
	"context"
	"sync"
	"time"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// notifier invalidates the kernel's cached names and attributes just after a remote change is
// applied. It is used only with Config.TTL (U16).
//
// Invalidating a name takes the parent directory's lock, which a local call that is waiting for
// this node may hold. So the node cannot wait for the invalidation, and a stale name may briefly
// hide an acknowledged change. That is why this mode is opt-in.
type notifier struct {
	nodes     Nodes
	kernel    Kernel
	store     vfs.Store
	onUnknown func(ino ids.Ino) // called if the kernel lacks an inode; it may be just adding it
	wake      chan struct{}
	ttl       time.Duration

	mu     sync.Mutex
	inos   map[ids.Ino]struct{}
	names  map[Name]bool
	missed map[ids.Subgroup]bool // subgroups in which anything may have changed

	// asked holds the names that the kernel has looked up since rotated, and in the period before.
	asked   [2]map[Name]struct{}
	rotated time.Time
}

// maxPendingNames bounds the queued name invalidations. Further names stay cached until they
// expire.
const maxPendingNames = 1 << 16

// maxAskedNames bounds the names of one period that are invalidated after missed operations.
const maxAskedNames = maxPendingNames / 2

func newNotifier(cfg *Config, onUnknown func(ids.Ino)) *notifier {
	return &notifier{
		nodes: cfg.Nodes, kernel: cfg.Kernel, store: cfg.FS.Store(), onUnknown: onUnknown,
		wake: make(chan struct{}, 1), inos: map[ids.Ino]struct{}{}, names: map[Name]bool{},
		missed: map[ids.Subgroup]bool{}, ttl: cfg.TTL,
	}
}

// onLookup remembers a name that the kernel may cache from now on. A period lasts twice the TTL,
// because the kernel may create the name, without another lookup, just before that answer expires.
func (t *notifier) onLookup(at Name) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.asked[0] == nil || time.Since(t.rotated)/2 > t.ttl {
		t.asked, t.rotated = [2]map[Name]struct{}{{}, t.asked[0]}, time.Now()
	}
	if len(t.asked[0]) < maxAskedNames {
		t.asked[0][at] = struct{}{}
	}
}

// addAskedLocked adds the names that the kernel may have cached to a set of invalidations.
func (t *notifier) addAskedLocked(names map[Name]bool) {
	for _, period := range t.asked {
		for at := range period {
			if _, ok := names[at]; !ok {
				names[at] = false
			}
		}
	}
}

// onApply queues the invalidations for an operation. The engine calls it in delivery order, so it
// must not block.
func (t *notifier) onApply(sub ids.Subgroup, op []byte) {
	c, _ := footprintOf(sub, op)
	names := make(map[Name]bool, len(c.Removed)+len(c.Added))
	for _, at := range c.Added {
		names[at] = false
	}
	for _, at := range c.Removed {
		names[at] = !namespace.IsRename(op) // keep renamed dentries for renameFollower
	}
	queued := false
	for ino := range c.Changed() {
		if t.nodes.Inode(ino) != nil {
			t.mu.Lock()
			t.inos[ino] = struct{}{}
			t.mu.Unlock()
			queued = true
		}
	}
	for at, moved := range names {
		if t.nodes.Inode(at.Dir) != nil {
			t.mu.Lock()
			if was, ok := t.names[at]; ok || len(t.names) < maxPendingNames {
				t.names[at] = was || moved
			}
			t.mu.Unlock()
			queued = true
		}
	}
	if queued {
		tasks.Poke(t.wake)
	}
}

// onMissedOps queues the invalidation of all attributes and names that depend on a subgroup.
func (t *notifier) onMissedOps(sub ids.Subgroup) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.missed[sub] = true
	tasks.Poke(t.wake)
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
	t.inos, t.names, t.missed = map[ids.Ino]struct{}{}, map[Name]bool{}, map[ids.Subgroup]bool{}
	if missed[ids.Namespace] {
		t.addAskedLocked(names)
	}
	t.mu.Unlock()
	if len(missed) > 0 {
		for _, ino := range t.nodes.All() {
			if missed[ids.Namespace] || missed[t.store.DataShard(ino)] {
				inos[ino] = struct{}{}
			}
		}
	}
	for ino := range inos {
		for _, id := range t.nodes.IDs(ino) {
			if !t.kernel.InvalidateAttr(id) {
				t.onUnknown(ino)
			}
		}
	}
	for at, moved := range names {
		for _, id := range t.nodes.IDs(at.Dir) {
			t.kernel.InvalidateEntry(id, at.Name, moved)
		}
	}
}
