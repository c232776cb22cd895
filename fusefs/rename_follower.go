package fusefs

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// renameFollower makes the kernel move the directories that other nodes rename, so that working
// directories and mounts below them follow (U26).
//
// The kernel moves a directory when a lookup finds its node ID under another name (d_splice_alias
// in Linux's fs/dcache.c). Within one parent that always works. Between parents it fails with
// ESTALE if a lock is contended, so only the follower's own lookup tries it; an application that
// gets there first is given a new node ID (see dentry).
type renameFollower struct {
	store    vfs.Store
	nodes    *nodeTable
	notifier *notifier // nil without Config.Cache
	willWait func()    // see loop.detachAll

	openRoot func() (fd int, private bool, err error)
	thread   ownThread
	renamed  chan entryKey        // queue of new names; overflow is dropped
	missed   chan struct{}        // signals that renames may have gone unreported
	moving   atomic.Pointer[move] // the move in progress, or nil
}

func newRenameFollower(store vfs.Store, nodes *nodeTable, notifier *notifier) *renameFollower {
	return &renameFollower{
		store: store, nodes: nodes, notifier: notifier,
		willWait: func() {}, renamed: make(chan entryKey, maxRenamed), missed: make(chan struct{}, 1),
	}
}

// move is an attempt to move a directory to another parent.
type move struct {
	ino      ids.Ino
	from, to dentry
	once     sync.Once
	done     chan struct{}
}

const (
	maxRenamed = 1024
	// moveTimeout is how long a lookup waits for a move, which may need a lock that its caller
	// holds.
	moveTimeout = 100 * time.Millisecond
)

// onApply queues remote renames. The engine calls it with each operation, so it must not block.
func (w *renameFollower) onApply(sub ids.Subgroup, origin ids.NodeID, op []byte) {
	if sub != ids.Namespace || origin == w.store.Self() || !namespace.IsRename(op) {
		return
	}
	enqueue := func(from ids.Ino, to entryKey) {
		if w.nodes.findLive(from) != nil {
			select {
			case w.renamed <- to:
			default:
			}
		}
	}
	decoded, _ := namespace.Decode(op)
	if o, ok := decoded.(namespace.Rename); ok {
		enqueue(o.OldParent, entryKey{o.NewParent, o.NewName})
		if o.Flags&namespace.RenameExchange != 0 {
			enqueue(o.NewParent, entryKey{o.OldParent, o.OldName})
		}
	}
}

// run follows renames until ctx ends.
func (w *renameFollower) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case to := <-w.renamed:
			w.follow(ctx, to)
		case <-w.missed:
			w.followMissed(ctx)
		}
	}
}

// followMissed checks the names of up to maxRenamed directories that the kernel knows, and follows
// those that have changed.
func (w *renameFollower) followMissed(ctx context.Context) {
	for ino, cached := range w.nodes.directories(maxRenamed) {
		to, err := vfs.FetchAny(ctx, w.store, func() entryKey {
			r := w.store.Applied(ids.Namespace)
			if found, _, _ := namespace.Lookup(r, cached.parent, cached.name); found == ino {
				return entryKey{}
			}
			parent, _ := namespace.Parent(r, ino)
			return entryKey{parent, namespace.DirName(r, parent, ino)}
		})
		if err != nil {
			return
		}
		if to.name != "" {
			w.follow(ctx, to)
		}
	}
}

// pathTo returns the path to a new name, or nil unless it names a directory that the kernel knows.
func (w *renameFollower) pathTo(to entryKey) []namespace.PathStep {
	r := w.store.Applied(ids.Namespace)
	ino, typ, err := namespace.Lookup(r, to.parent, to.name)
	if err != nil || typ != namespace.Directory || w.nodes.findLive(ino) == nil {
		return nil
	}
	path, err := namespace.Path(r, w.nodes.root, to.parent)
	if err != nil {
		return nil
	}
	return append(path, namespace.PathStep{Ino: ino, Name: to.name})
}

// follow looks up a new name through the mount, if it names a directory that the kernel knows.
// After an error the directory stays where the kernel has it.
func (w *renameFollower) follow(ctx context.Context, to entryKey) {
	path, _ := vfs.FetchAny(ctx, w.store, func() []namespace.PathStep { return w.pathTo(to) })
	if path == nil {
		return
	}
	dir, _, err := w.openRoot()
	for i := 1; err == nil && i < len(path); i++ {
		if t := w.notifier; t != nil { // the kernel may have cached the name's old target
			for _, id := range w.nodes.nodeIDs([]ids.Ino{path[i-1].Ino}) {
				t.invalidateEntry(id, path[i].Name, false)
			}
		}
		parent := dir
		dir, err = w.thread.openat(parent, path[i].Name, unix.O_PATH|unix.O_DIRECTORY)
		unix.Close(parent)
		if m := w.moving.Load(); m != nil {
			w.finish(m, err == nil)
		}
	}
	if err == nil {
		unix.Close(dir)
	}
}

// onLookup is called before a thread's lookup returns a directory. If the kernel has the directory
// elsewhere and can move it, onLookup records the move, so that it keeps its node ID.
func (w *renameFollower) onLookup(ino ids.Ino, at dentry, thread uint32) {
	own := w.thread.sent(thread)
	if m := w.moving.Load(); m != nil && own {
		w.finish(m, false) // the kernel is retrying
	} else if m != nil && m.ino == ino {
		w.willWait()
		select {
		case <-m.done:
		case <-time.After(moveTimeout):
			w.finish(m, false)
		}
	}
	switch from := w.nodes.dentryOf(ino); {
	case from == at || from == dentry{}:
	case own:
		w.moving.Store(&move{ino: ino, from: from, to: at, done: make(chan struct{})})
		w.nodes.moved(ino, from, at)
	// If the source of a rename(2) moved onto its target, the call would succeed without a request,
	// although another node won the race.
	case from.parent == at.parent && thread != 0 && !proc.SyscallOf(thread).Renames():
		w.nodes.moved(ino, from, at)
	}
}

// finish records the outcome of a move. Only the first call counts.
func (w *renameFollower) finish(m *move, moved bool) {
	m.once.Do(func() {
		if !moved {
			w.nodes.moved(m.ino, m.to, m.from)
		}
		w.moving.CompareAndSwap(m, nil)
		close(m.done)
	})
}
