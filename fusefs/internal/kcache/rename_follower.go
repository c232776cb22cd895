package kcache

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// renameFollower makes the kernel move the directories that other mounts rename (U26). Without it,
// a shell in such a directory would keep its old path and its old "..", and a mount below the
// directory would not appear under the new name.
//
// The kernel moves a directory when a lookup finds the directory's node ID under another name
// (d_splice_alias in Linux's fs/dcache.c). Within one parent that always works. Between two parents
// the kernel only tries the locks, and fails the lookup with ESTALE if a lock is taken. A program
// must not get that error, so only the follower's own lookup attempts such a move. A program that
// gets to the new name first is given a new node ID (see refDir in package fusefs).
type renameFollower struct {
	store  Store
	nodes  Nodes
	kernel Kernel
	root   ids.Ino
	cached bool // Config.TTL is set

	openRoot func() (int, error) // Config.OpenRoot
	thread   ownThread
	renamed  chan Name            // queue of new names; overflow is dropped
	missed   chan struct{}        // signals that renames may have gone unreported
	moving   atomic.Pointer[move] // the move in progress, or nil
	visits   chan visit
	stopped  atomic.Pointer[<-chan struct{}] // closed when run is to end; nil before the first run
}

func newRenameFollower(cfg *Config) *renameFollower {
	return &renameFollower{
		store: cfg.Store, nodes: cfg.Nodes, kernel: cfg.Kernel, root: cfg.Root, cached: cfg.TTL > 0,
		openRoot: cfg.OpenRoot,
		renamed:  make(chan Name, maxRenamed), missed: make(chan struct{}, 1), visits: make(chan visit),
	}
}

// move is an attempt to move a directory to another parent.
type move struct {
	ino      ids.Ino
	from, to Dentry
	once     sync.Once
	done     chan struct{}
}

const (
	maxRenamed = 1024
	// moveTimeout is how long a lookup waits for a move. The wait needs a limit, because the move
	// may need a lock that the kernel holds for the lookup.
	moveTimeout = 100 * time.Millisecond
)

// onApply queues the remote renames that may have moved a directory. The engine calls it for each
// operation of another mount, so it must not block.
func (w *renameFollower) onApply(sub ids.Subgroup, op []byte) {
	if sub != ids.Namespace || !namespace.IsRename(op) {
		return
	}
	enqueue := func(from ids.Ino, to Name) {
		if w.nodes.Inode(from) != nil {
			select {
			case w.renamed <- to:
			default:
			}
		}
	}
	decoded, _ := namespace.Decode(op)
	if o, ok := decoded.(namespace.Rename); ok && o.Flags&namespace.RenamedFiles == 0 {
		enqueue(o.OldParent, Name{Dir: o.NewParent, Name: o.NewName})
		if o.Flags&namespace.RenameExchange != 0 {
			enqueue(o.NewParent, Name{Dir: o.OldParent, Name: o.OldName})
		}
	}
}

// run follows renames until ctx ends.
func (w *renameFollower) run(ctx context.Context) {
	w.stopped.Store(new(ctx.Done()))
	for {
		select {
		case <-ctx.Done():
			return
		case to := <-w.renamed:
			w.follow(ctx, to)
		case <-w.missed:
			w.followMissed(ctx)
		case v := <-w.visits:
			w.walk(v.path, 0)
			close(v.done)
		}
	}
}

// followMissed checks the names of up to maxRenamed directories that the kernel knows, and follows
// those that have changed.
func (w *renameFollower) followMissed(ctx context.Context) {
	for ino, cached := range w.nodes.Directories(maxRenamed) {
		to, err := index.ReadValue(ctx, func(ctx index.Scope) Name {
			r := w.store.Applied(ctx, ids.Namespace)
			if found, _, _ := namespace.Lookup(r, cached.Dir, cached.Name); found == ino {
				return Name{}
			}
			parent, _ := namespace.Parent(r, ino)
			return Name{Dir: parent, Name: namespace.DirName(r, parent, ino)}
		})
		if err != nil {
			return
		}
		if to.Name != "" {
			w.follow(ctx, to)
		}
	}
}

// pathTo returns the path to a new name, or nil unless it names a directory that the kernel knows.
func (w *renameFollower) pathTo(ctx index.Scope, to Name) []namespace.PathStep {
	r := w.store.Applied(ctx, ids.Namespace)
	ino, typ, err := namespace.Lookup(r, to.Dir, to.Name)
	if err != nil || typ != namespace.Directory || w.nodes.Inode(ino) == nil {
		return nil
	}
	path, err := namespace.Path(r, w.root, to.Dir)
	if err != nil {
		return nil
	}
	return append(path, namespace.PathStep{Ino: ino, Name: to.Name})
}

// follow looks up a new name through the mount, if it names a directory that the kernel knows.
// After an error the directory stays where the kernel has it.
func (w *renameFollower) follow(ctx context.Context, to Name) {
	path, _ := index.ReadValue(ctx, func(ctx index.Scope) []namespace.PathStep { return w.pathTo(ctx, to) })
	if path != nil {
		w.walk(path, unix.O_DIRECTORY)
	}
}

// walk opens each step of a path after the first, which is the root, with O_PATH and flags.
func (w *renameFollower) walk(path []namespace.PathStep, flags int) {
	dir, err := w.openRoot()
	for i := 1; err == nil && i < len(path); i++ {
		if w.cached { // the kernel may have cached the name's old target
			for _, id := range w.nodes.IDs(path[i-1].Ino) {
				w.kernel.InvalidateEntry(id, path[i].Name, false)
			}
		}
		parent := dir
		dir, err = w.thread.openat(parent, path[i].Name, unix.O_PATH|flags)
		unix.Close(parent)
		if m := w.moving.Load(); m != nil {
			w.finish(m, err == nil)
		}
	}
	if err == nil {
		unix.Close(dir)
	}
}

// A visit is a call of Cache.Visit.
type visit struct {
	path []namespace.PathStep // only the names are set
	done chan struct{}
}

// visitTimeout bounds a visit, which may need the lock of a directory in which another call is blocked.
const visitTimeout = 5 * time.Second

// Visit looks up a path below the root through the mount, so that the kernel has a dentry for it. It gives up if a
// lookup fails or the background work stops, and returns an error only if ctx ends.
func (c *Cache) Visit(ctx context.Context, names []string) error {
	stopped := c.follower.stopped.Load()
	if stopped == nil {
		return nil
	}
	v := visit{path: make([]namespace.PathStep, 1+len(names)), done: make(chan struct{})}
	for i, name := range names {
		v.path[1+i].Name = name
	}
	limited, cancel := context.WithTimeout(ctx, visitTimeout)
	defer cancel()
	select {
	case c.follower.visits <- v:
		select {
		case <-v.done:
		case <-limited.Done():
		}
	case <-*stopped:
	case <-limited.Done():
	}
	return ctx.Err()
}

// onLookup is called before a thread's lookup returns a directory. If the kernel has the directory
// under another name and can move it, onLookup records the move, so that the directory keeps its
// node ID.
func (w *renameFollower) onLookup(ctx *state.Caller, ino ids.Ino, at Dentry, justSeen bool) {
	thread := ctx.Thread
	own := w.thread.sent(thread)
	if m := w.moving.Load(); m != nil && own {
		w.finish(m, false) // the kernel is retrying
	} else if m != nil && m.ino == ino {
		state.WillWait(ctx)
		select {
		case <-m.done:
		case <-time.After(moveTimeout):
			w.finish(m, false)
		}
	}
	switch from := w.nodes.DentryOf(ino); {
	case from == at || from == Dentry{}:
	case own:
		w.moving.Store(&move{ino: ino, from: from, to: at, done: make(chan struct{})})
		w.nodes.Moved(ino, from, at)
	// Suppose that two mounts both run "mv a b", and the other mount wins. This kernel looks up a,
	// and then b. If the lookup of b moved the directory, source and target would be the same, and
	// rename(2) would succeed without a request. Both mounts would have won (U37). justSeen detects
	// that pair of lookups. If the kernel has cached the name a, the mount sees no lookup of a, so
	// it also asks which call the thread is in.
	case from.Parent == at.Parent && !justSeen && !proc.SyscallOf(thread).MayRename():
		w.nodes.Moved(ino, from, at)
	}
}

// finish records the outcome of a move. Only the first call counts.
func (w *renameFollower) finish(m *move, moved bool) {
	m.once.Do(func() {
		if !moved {
			w.nodes.Moved(m.ino, m.to, m.from)
		}
		w.moving.CompareAndSwap(m, nil)
		close(m.done)
	})
}
