package kcache

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// pageOut makes the kernel send the pages that programs have dirtied through shared mappings:
// before a lock is released, and once per pageOutInterval (U24). Left alone, the kernel keeps
// dirty pages for half a minute, and the next holder of the lock, on another machine, would work on
// old data.
//
// FUSE reports neither mmap(2) nor write faults. So any file that is open with O_RDWR may have
// dirty pages, and any lock may guard those pages. The periodic pass is one syncfs(2), which starts
// the writes but need not wait for them. flush must wait, so it opens each file and calls
// sync_file_range(2), which sends no request if the file is clean. If flush cannot open a file, it
// invalidates the file's pages instead. That also writes the dirty pages out, but empties the
// file's cache.
type pageOut struct {
	store     state.Replica
	twins     *twins
	tasks     *state.Tasks
	dropPages func(*Inode) // invalidates a file's cached pages

	openRoot func() (int, error) // Config.OpenRoot
	thread   ownThread
	wake     chan struct{} // signals that a descriptor may be unused
	// needsFsync is set for kernels before 6.16. There a page counts as written before its WRITE is
	// answered, so sync_file_range(2) returns too early.
	needsFsync bool

	mu      sync.Mutex
	handles map[*Inode][]*vfs.Handle // with O_RDWR; no list is empty
	locked  map[ids.Ino]int          // counts the calls of PageOutUnderLock
	holding bool                     // root is open

	busy    state.Mutex // guards the fields below; held while waiting for the kernel
	running bool        // descriptors may be opened
	root    int         // -1 if closed
	files   map[*Inode]int
}

const (
	pageOutInterval = time.Second
	// rootLinger is how long an unused root stays open; opening it takes several requests.
	rootLinger = 50 * time.Millisecond
	// maxPageOutFiles bounds the descriptors kept between flushes.
	maxPageOutFiles = 2048
)

func newPageOut(cfg *Config, twins *twins, dropPages func(*Inode)) *pageOut {
	return &pageOut{
		store: cfg.Store, twins: twins, tasks: cfg.FS.Tasks, dropPages: dropPages,
		openRoot: cfg.OpenRoot,
		wake:     make(chan struct{}, 1), handles: map[*Inode][]*vfs.Handle{}, locked: map[ids.Ino]int{},
		root: -1, files: map[*Inode]int{},
	}
}

// opened registers a new handle.
func (w *pageOut) opened(h *Handle) {
	if h.MayMap() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.handles[h.n] = append(w.handles[h.n], h.Handle)
	}
}

// released unregisters a handle. The kernel has written out the mappings made through it.
func (w *pageOut) released(h *Handle) {
	if !h.MayMap() {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.handles[h.n] = slices.DeleteFunc(w.handles[h.n], func(other *vfs.Handle) bool { return other == h.Handle })
	if len(w.handles[h.n]) > 0 {
		return
	}
	delete(w.handles, h.n)
	w.twins.untrack(h.n.Ino)
	if w.holding {
		tasks.Poke(w.wake)
	}
}

// markShared records that another node also writes to a file.
func (w *pageOut) markShared(n *Inode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.handles[n]) > 0 {
		w.twins.track(n.Ino)
	}
}

// candidates returns the files that may have dirty pages.
func (w *pageOut) candidates() []*Inode {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Collect(maps.Keys(w.handles))
}

// flush returns when the WRITEs of all pages dirtied before the call are answered, so that they
// precede whatever the caller submits next (OX1). It fails only if ctx ends: the kernel reports a
// failed WRITE to the next msync(2) or fsync(2).
func (w *pageOut) flush(ctx context.Context) error { return w.flushFiles(ctx, w.candidates()) }

// flushFiles is flush for some files.
func (w *pageOut) flushFiles(ctx context.Context, nodes []*Inode) error {
	if len(nodes) == 0 {
		return nil
	}
	if err := w.busy.Lock(ctx); err != nil {
		return err
	}
	return w.await(ctx, func() {
		defer w.busy.Unlock()
		for _, n := range nodes {
			w.flushFile(n)
		}
	})
}

// await waits for system calls that cannot be interrupted. If ctx ends, they go on in the background.
func (w *pageOut) await(ctx context.Context, calls func()) error {
	done := make(chan struct{})
	w.tasks.Start(func() {
		defer close(done)
		calls()
	})
	return state.WaitKillable(ctx, func(ctx context.Context) error {
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return errs.Wrap(errs.Interrupted, ctx.Err(), "writing out mapped pages")
		}
	})
}

// flushFile writes out one file. The caller holds w.busy.
func (w *pageOut) flushFile(n *Inode) {
	fd, ok := w.files[n]
	if !ok {
		if w.empty(n) { // as most lock files are
			return
		}
		if !state.IsDown(w.store, w.store.DataShard(n.Ino)) { // or the open would fail
			fd, ok = w.open(n)
		}
		if !ok {
			w.dropPages(n)
			return
		}
		if len(w.files) < maxPageOutFiles {
			w.files[n] = fd
			tasks.Poke(w.wake) // the file's last handle may have been released meanwhile
		} else {
			defer unix.Close(fd)
		}
	}
	if w.needsFsync {
		_ = unix.Fdatasync(fd)
	} else {
		_ = unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
	}
}

func (w *pageOut) empty(n *Inode) bool {
	if !n.Idle() || state.IsRemote(w.store, w.store.DataShard(n.Ino)) {
		return false // a cached size may be out of date
	}
	r := w.store.Applied(index.NewScope(context.Background()), w.store.DataShard(n.Ino))
	a, _ := contents.Stat(r, n.Ino)
	return a.Size == 0 && r.Err() == nil
}

// open opens a file through the mount. The caller holds w.busy.
func (w *pageOut) open(n *Inode) (fd int, ok bool) {
	if !w.holdRoot() {
		return -1, false
	}
	fd, err := w.thread.openat(w.root, nodeName(n.Node), unix.O_RDONLY|unix.O_NONBLOCK) // do not wait for a program's F_SETLEASE
	return fd, err == nil
}

// holdRoot opens w.root if necessary, and reports whether it is open. The caller holds w.busy.
func (w *pageOut) holdRoot() bool {
	if w.root >= 0 || !w.running {
		return w.root >= 0
	}
	path, err := w.openRoot()
	if err != nil {
		return false
	}
	defer unix.Close(path)
	fd, err := unix.Openat(path, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	w.mu.Lock()
	w.root = fd
	w.holding = true
	w.mu.Unlock()
	tasks.Poke(w.wake)
	return true
}

// run does the periodic pass and closes unused descriptors, until ctx ends.
func (w *pageOut) run(ctx context.Context) {
	w.exclusively(func() { w.running = true })
	tick := time.NewTimer(pageOutInterval)
	defer tick.Stop()
	var linger <-chan time.Time
	for {
		select {
		case <-tick.C:
			w.exclusively(w.startAll)
			tick.Reset(tasks.Aligned(pageOutInterval))
		case <-w.wake:
			// Without root's privileges, an open w.root makes umount fail with EBUSY, so it does
			// not linger.
			w.exclusively(func() { w.closeUnused(unix.Geteuid() != 0) })
			linger = time.After(rootLinger)
		case <-linger:
			w.exclusively(func() { w.closeUnused(true) })
		case <-ctx.Done():
			w.exclusively(func() {
				w.running = false
				w.closeUnused(true)
			})
			return
		}
	}
}

func (w *pageOut) exclusively(do func()) {
	_ = w.busy.Lock(context.Background()) // fails only if the context ends
	defer w.busy.Unlock()
	do()
}

// startAll starts page-out of all dirty pages. The caller holds w.busy.
func (w *pageOut) startAll() {
	nodes := w.candidates()
	if len(nodes) > 0 && w.holdRoot() {
		w.thread.run(func() { _ = unix.Syncfs(w.root) }) // see flush for errors
		return
	}
	for _, n := range nodes {
		w.flushFile(n)
	}
}

// closeUnused closes the descriptors of files that are no longer candidates and, if there are no
// candidates and root is set, that of the root. The caller holds w.busy.
func (w *pageOut) closeUnused(root bool) {
	var unused []int
	w.mu.Lock()
	for n, fd := range w.files {
		if len(w.handles[n]) == 0 || !w.running {
			unused = append(unused, fd)
			delete(w.files, n)
		}
	}
	if root && w.holding && (len(w.handles) == 0 || !w.running) {
		unused = append(unused, w.root)
		w.root = -1
	}
	w.mu.Unlock()
	for _, fd := range unused {
		unix.Close(fd)
	}
	w.mu.Lock()
	w.holding = w.root >= 0 // only after the closes; see UsesRoot
	w.mu.Unlock()
}

// PageOut returns once all pages that were dirtied through mappings have been written; see flush.
func (c *Cache) PageOut(ctx context.Context) error { return c.pageOut.flush(ctx) }

// MayMap implements vfs.Kernel.
func (c *Cache) MayMap() (all []*vfs.Handle) {
	w := c.pageOut
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, handles := range w.handles {
		all = append(all, handles...)
	}
	return all
}

// PageOutUnderLock implements vfs.Kernel. It must not use flush, which looks files up in the root: the
// request may have locked the root. So it invalidates the pages.
//
// The kernel writes out no page of a file during the file's truncation. Two truncations that each
// waited for the pages of the other would never end, so the later call skips the earlier call's file.
func (c *Cache) PageOutUnderLock(ctx context.Context, files []*vfs.File, locked ids.Ino) error {
	if len(files) == 0 {
		return nil
	}
	w := c.pageOut
	nodes := map[*Inode]bool{}
	for _, f := range files {
		if n := c.nodes.Inode(f.Ino); n != nil {
			nodes[n] = true
		}
	}
	w.mu.Lock()
	w.locked[locked]++
	maps.DeleteFunc(nodes, func(n *Inode, _ bool) bool { return w.locked[n.Ino] > 0 })
	w.mu.Unlock()
	defer func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.locked[locked]--; w.locked[locked] == 0 {
			delete(w.locked, locked)
		}
	}()
	return w.invalidate(ctx, slices.Collect(maps.Keys(nodes)))
}

// PageOutForSync is PageOut for the handler of SYNCFS. The kernel has begun to write the pages
// back by then, but skips some pages if the mount is congested.
//
// PageOutForSync must not use flush. The caller of syncfs(2) holds the lock of the superblock. A
// new mount may be waiting for that lock, and behind it the periodic pass, which holds w.busy. So
// PageOutForSync invalidates the pages of every file that may be mapped, although that empties
// their caches.
func (c *Cache) PageOutForSync(ctx context.Context) error {
	return c.pageOut.invalidate(ctx, c.pageOut.candidates())
}

// invalidate writes out the dirty pages of some files, and empties their caches.
func (w *pageOut) invalidate(ctx context.Context, nodes []*Inode) error {
	if len(nodes) == 0 {
		return nil
	}
	return w.await(ctx, func() {
		for _, n := range nodes {
			w.dropPages(n)
		}
	})
}

// UsesRoot reports whether the page-out has descriptors from Config.OpenRoot, or may need them because
// a file is open in a way that allows stores through a mapping.
func (c *Cache) UsesRoot() bool {
	c.pageOut.mu.Lock()
	defer c.pageOut.mu.Unlock()
	return c.pageOut.holding || len(c.pageOut.handles) > 0
}

// PagesOut reports whether a thread is making the system calls for PageOut or for the periodic
// pass. The thread only wants the kernel to send its dirty pages, so the handlers have two duties:
//
//   - They must answer the thread's OPEN with FOPEN_KEEP_CACHE. Otherwise the kernel would drop the
//     pages of each file that PageOut opens, and programs would have to read those pages again.
//   - They must answer the thread's SYNCFS, and an FSYNC of a handle that the thread has opened,
//     without waiting for the disks. Otherwise the periodic pass, and before Linux 6.16 each release
//     of a lock, would cost a sync on every replica.
func (c *Cache) PagesOut(thread uint32) bool { return c.pageOut.thread.sent(thread) }
