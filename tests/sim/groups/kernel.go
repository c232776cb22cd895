package groups

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/reclaim"
	"dfs/internal/fs/state"
	"dfs/internal/fs/stripe"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
)

// A host is the part of a machine that outlives the process of its mount, until the power fails. It
// implements state.Threads. Each process has one thread.
type host struct {
	boots     int // machine.boots
	journal   memoryFile
	shells    []*shell
	processes map[uint32]*child
	lastID    uint32
	kernel    *kernel // of the latest mount that has run the shells, or nil
	reader    *shell  // see tell
	lostPages bool    // a quota has refused the pages of a mapping
}

func (*host) Killed(uint32) bool            { return false }
func (*host) AskedToStop(uint32) bool       { return false }
func (*host) UID(uint32) uint32             { return 0 }
func (*host) Process(thread uint32) uint32  { return thread }
func (*host) Children(uint32) uint64        { return 0 }
func (*host) RunDelay(uint32) time.Duration { return 0 }

func (h *host) Session(thread uint32) (uint32, bool) { return h.processes[thread].self.Session, true }

func (h *host) Lineage(thread uint32) []losses.Process { return h.processes[thread].lineage() }

func (h *host) Watch(process uint32) func() bool {
	return func() bool { return h.processes[process].failed }
}

func (*host) Credentials(uint32) state.Credentials {
	return state.Credentials{Identified: true, Groups: []uint32{0}, Caps: ^uint64(0), Override: true}
}

// A kernel turns system calls into calls of one vfs.FS, as Linux and package fusefs do together. It takes the
// locks that Linux takes, and caches nothing but the entries of the root, which never change, and dirty mapped pages.
type kernel struct {
	*mount
	y       *mounting
	host    *host
	store   *fsstore.Store
	fs      *vfs.FS
	pages   pageCache
	inodes  map[ids.Ino]*kernelInode
	top     map[string]*kernelInode // the entries of the root
	reading bool                    // the host's reader is running a command
}

type kernelInode struct {
	vfs.File
	locked bool  // by a write, or by a change of a directory's entries
	size   int64 // the last that the kernel has heard of
}

// A descriptor is an open file.
type descriptor struct {
	*kernelInode
	handle *vfs.Handle
}

// start mounts the filesystem in a new process, and lets the machine's shells go on.
func (y *mounting) start(p *process) {
	k := y.newKernel(p)
	ctx := context.Background()
	p.spawn(func() {
		p.await(p.connected)
		if p.id == y.nodes[0] && !y.ready {
			k.prepare()
		}
		p.await(func() bool { return y.ready })
		p.spawn(func() { k.fs.Start(ctx) })
		p.spawn(func() { k.fs.Run(ctx) })
		if !p.id.IsClient() {
			p.spawn(k.collectChunks)
		}
		k.runShells()
	})
}

// newKernel mounts the filesystem in a new process. The caller starts the mount's background work.
func (y *mounting) newKernel(p *process) *kernel {
	m := &mount{process: p, s: y.scenario}
	y.mounts = append(y.mounts, m)
	y.running[p.id] = m
	k := &kernel{mount: m, y: y, host: y.hostOf(p.machine), inodes: map[ids.Ino]*kernelInode{}}
	k.top = map[string]*kernelInode{}
	k.store = fsstore.New(fsstore.Config{
		Router: p.router, Cluster: peers{p}, Self: p.id, Incarnation: p.incarnation, Shards: dataShards,
		Clock: p.clock, NoLeases: p.id == y.rightless, WriteBack: true, Geometry: stripe.TinyGeometry,
		Logger: p.logger(), Monotonic: y.now, Scheduler: p.scheduler(),
		Losses: &losses.Config{
			File: &k.host.journal, Saved: k.host.journal.bytes, Boot: fmt.Sprint(p.boots),
			SinceBoot: y.now, LastProcess: func() uint32 { return k.host.lastID },
		},
	})
	k.store.Losses().ResolveMappings(false)
	k.fs = vfs.New(context.Background(), vfs.Config{
		Store: slowStore{k.store, k}, Kernel: &k.pages, Threads: k.host, Logger: p.logger(),
	})
	k.store.OnAcknowledge(func(sub ids.Subgroup, _ []byte) { k.fs.OnAcknowledge(sub) })
	k.store.OnApply(k.fs.OnApply)
	k.fs.ObserveLeases()
	return k
}

// A slowStore may take its time between the choice of a state and the read of a file's extents.
type slowStore struct {
	*fsstore.Store
	k *kernel
}

func (s slowStore) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	s.k.collectDuringRead(ctx)
	return s.Store.ReadFile(ctx, r, ino, off, p)
}

func (s slowStore) Rights() vfs.Rights { return slowRights{s.Store.Rights(), s.k} }

// With slowRights, a mount without rights may take its time between the check of the others' rights and its change.
type slowRights struct {
	vfs.Rights
	k *kernel
}

func (r slowRights) BeforeChange(ctx index.Scope, f namespace.FileRef) error {
	err := r.Rights.BeforeChange(ctx, f)
	if y := r.k.y; r.k.id == y.rightless && f.Ino == y.slots.ino {
		r.k.straggle()
	}
	return err
}

// collectChunks frees the unused ranges of chunks now and then, as a node does.
func (k *kernel) collectChunks() {
	collector := reclaim.Collector{Router: k.router, Physical: k.physical}
	for {
		k.sleep(k.y.delay(300 * time.Millisecond))
		sub := ids.Subgroup(1 + k.y.rng.IntN(dataShards))
		_, _ = collector.Collect(context.Background(), sub) // the next round tries again
	}
}

// peers implements fsstore.Cluster. No machine leaves the cluster, and no program takes a lock.
type peers struct{ p *process }

func (c peers) Members() (all []ids.NodeID) {
	for _, m := range c.p.c.machines {
		all = append(all, m.id)
	}
	return all
}

func (c peers) Absent() []ids.NodeID          { return nil }
func (peers) Silent(ids.NodeID) bool          { return false }
func (peers) PreferredShards() []ids.Subgroup { return nil }
func (c peers) RoomyShards() [][]ids.Subgroup { return c.p.roomyShards() }

func (c peers) NamespaceShards() []ids.Subgroup {
	g, _ := c.p.router.Locate(ids.Namespace)
	_, owned := c.p.router.Owners()
	return slices.DeleteFunc(owned[g], func(sub ids.Subgroup) bool { return sub == ids.Namespace })
}

func (c peers) Capacity() shards.Capacity {
	disk := c.p.c.space()
	return shards.Capacity{Total: disk.Total, Free: disk.Available, FileFree: disk.Available}
}

func (peers) Fence(context.Context, ids.NodeID, uint32) error { return errs.NotPermitted }

func (k *kernel) inode(ino ids.Ino) *kernelInode {
	if k.inodes[ino] == nil {
		k.inodes[ino] = &kernelInode{File: vfs.File{Ino: ino}}
	}
	return k.inodes[ino]
}

// request serves one request of a process. If locked is not nil, the kernel holds that inode's lock meanwhile.
func (c *child) request(locked *kernelInode, serve func(*state.Caller) error) error {
	k := c.k
	if locked != nil {
		k.await(func() bool { return !locked.locked })
		locked.locked = true
	}
	err := k.serve(state.Origin{Thread: c.self.ID, UID: c.user}, serve)
	if locked != nil {
		locked.locked = false
	}
	return err
}

// serve runs the handler of a request. The origin is zero for a request that the kernel makes by itself.
func (k *kernel) serve(origin state.Origin, handler func(*state.Caller) error) error {
	k.y.calls++
	ctx := k.fs.Callers.New(context.Background(), nil, origin)
	err := index.Outcome(ctx, handler(ctx))
	ctx.End()
	k.store.Publish()
	return err
}

// outcome waits for a change in either of the two ways that fusefs has.
func outcome[T any](c *child, ctx *state.Caller, p vfs.Pending[T]) (value T, err error) {
	if c.rng.IntN(2) == 0 {
		return p.Wait(ctx)
	}
	done := false
	p.Then(func(v T, failure error) bool {
		value = v
		err = failure
		done = true
		return true
	})
	c.k.store.Publish()
	c.k.await(func() bool { return done })
	return value, err
}

// lookup resolves a path from the root.
func (c *child) lookup(path ...string) (*kernelInode, error) {
	c.limited = c.limited || path[0] == limitedDir
	found := c.k.inode(ids.RootIno)
	for depth, entry := range path {
		if cached := c.k.top[entry]; depth == 0 && cached != nil {
			found = cached
			continue
		}
		err := c.request(nil, func(ctx *state.Caller) error {
			ino, inode, err := c.k.fs.Reads.ResolveName(ctx, found.Ino, entry)
			if err == nil {
				found = c.k.inode(ino)
				found.NoteInode(&inode)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
		if depth == 0 {
			c.k.top[entry] = found
		}
	}
	return found, nil
}

// changeEntries serves a request that adds to a directory.
func (c *child) changeEntries(dir *kernelInode, serve func(*state.Caller) error) error {
	return c.request(dir, func(ctx *state.Caller) error {
		if err := c.k.fs.BeginChange(ctx, dir.Ino); err != nil {
			return err
		}
		return serve(ctx)
	})
}

// removeFrom serves a request that takes a name or bytes away. unlinked is the name that it unlinks, or "".
func (c *child) removeFrom(n *kernelInode, unlinked string, serve func(*state.Caller) error) error {
	return c.request(n, func(ctx *state.Caller) error {
		if err := c.k.fs.BeginRemoval(ctx, losses.Removal{Ino: n.Ino, Name: unlinked}); err != nil {
			return err
		}
		return serve(ctx)
	})
}

func (c *child) mkdir(dir *kernelInode, entry string) (made *kernelInode, err error) {
	err = c.changeEntries(dir, func(ctx *state.Caller) error {
		op := namespace.Create{Parent: dir.Ino, Name: entry, Mode: namespace.Directory.Mode() | 0o755}
		result, err := outcome(c, ctx, c.k.fs.Create(ctx, op))
		if err == nil {
			made = c.k.inode(result.Ino)
			made.NoteInode(&result.Inode)
		}
		return err
	})
	return made, err
}

func (c *child) create(dir *kernelInode, entry string, flags uint32) (d descriptor, err error) {
	fs := c.k.fs
	err = c.changeEntries(dir, func(ctx *state.Caller) error {
		defer fs.Reaper.Mount.TrackCreate()()
		op := namespace.Create{Parent: dir.Ino, Name: entry, Mode: namespace.Regular.Mode() | 0o644}
		result, err := outcome(c, ctx, fs.Create(ctx, op))
		if err != nil {
			return err
		}
		d.kernelInode = c.k.inode(result.Ino)
		d.handle = fs.NewHandle(&d.File, flags)
		fs.OpenCreated(ctx, d.handle, ctx.Author(), &result.Inode)
		d.handle.NoteOpener(ctx.Job())
		c.k.pages.opened(d.handle)
		fs.NoteCreated(ctx.Job(), dir.Ino, entry, result.Ino)
		if vfs.IsReadable(flags) && !fs.Reads.MayCache(&d.File) {
			fs.CacheCreated(ctx, d.handle)
		}
		return nil
	})
	return d, err
}

func (c *child) unlink(dir *kernelInode, entry string) error {
	return c.removeFrom(dir, entry, func(ctx *state.Caller) error {
		_, err := outcome(c, ctx, c.k.fs.Remove(ctx, namespace.Unlink{Parent: dir.Ino, Name: entry}))
		return err
	})
}

func (c *child) rename(dir *kernelInode, from, to string) error {
	return c.renameInto(dir, from, dir, to)
}

func (c *child) renameInto(dir *kernelInode, from string, newDir *kernelInode, to string) error {
	return c.removeFrom(dir, "", func(ctx *state.Caller) error {
		op := namespace.Rename{OldParent: dir.Ino, OldName: from, NewParent: newDir.Ino, NewName: to}
		_, err := outcome(c, ctx, c.k.fs.Rename(ctx, op))
		return err
	})
}

func (c *child) open(n *kernelInode, flags uint32) (d descriptor, err error) {
	err = c.request(nil, func(ctx *state.Caller) error {
		if vfs.IsWritable(flags) {
			if err := c.k.fs.BeginChange(ctx, n.Ino); err != nil {
				return err
			}
		}
		d = descriptor{n, c.k.fs.NewHandle(&n.File, flags)}
		if _, err := c.k.fs.Open(ctx, d.handle, false); err != nil {
			return err
		}
		d.handle.NoteOpener(ctx.Job())
		c.k.pages.opened(d.handle)
		n.size = d.handle.SizeAtOpen
		return nil
	})
	return d, err
}

// write is pwrite(2), which ignores off if the file was opened with O_APPEND.
func (c *child) write(d descriptor, off int64, data []byte) error {
	return c.request(d.kernelInode, func(ctx *state.Caller) error {
		flags := d.handle.Flags
		w := vfs.Write{Handle: d.handle, Off: off, Append: flags&unix.O_APPEND != 0, Sync: flags&unix.O_DSYNC != 0}
		if w.Append {
			w.Off = d.size
		}
		w.Data = append(w.Data, data...)
		err := c.k.fs.Write(ctx, w, nil)
		clear(w.Data) // the buffer of a request serves the next request
		if err == nil {
			d.size = max(d.size, w.Off+int64(len(data)))
		}
		return err
	})
}

func (c *child) truncate(d descriptor, size int64) error {
	return c.removeFrom(d.kernelInode, "", func(ctx *state.Caller) error {
		change := vfs.AttrChange{SetSize: true, Size: size, Handle: d.handle}
		_, err := outcome(c, ctx, c.k.fs.SetAttr(ctx, &d.File, change))
		if err == nil {
			d.size = size
		}
		return err
	})
}

// maxFileBytes exceeds the size of every file.
const maxFileBytes = 1 << 20

// readAll reads a whole file with one request. The result is valid until the shell's next read.
func (c *child) readAll(d descriptor) (data []byte, err error) {
	if c.buf == nil {
		c.buf = make([]byte, maxFileBytes)
	}
	err = c.request(nil, func(ctx *state.Caller) error {
		length, err := c.k.fs.Read(ctx, d.handle, 0, c.buf, nil)
		data = c.buf[:length]
		return err
	})
	return data, err
}

func (c *child) sizeOf(n *kernelInode) (size int64, err error) {
	err = c.request(nil, func(ctx *state.Caller) error {
		a, err := c.k.fs.Reads.FileAttr(ctx, &n.File)
		size = a.Size
		return err
	})
	return size, err
}

func (c *child) fsync(d descriptor) error {
	return c.request(nil, func(ctx *state.Caller) error {
		known := c.k.store.Losses().Summary().Count
		if err := c.k.fs.CheckFsync(ctx, d.handle); err != nil {
			return err
		}
		_, err := outcome(c, ctx, c.k.fs.Fsync(ctx, d.handle))
		if err == nil && c.k.store.Losses().Summary().Count != known {
			return c.k.fs.CheckFsync(ctx, d.handle)
		}
		if err != nil {
			d.handle.NoteErrorReturned(ctx)
		}
		return err
	})
}

// syncRoot is sync(1) of the root directory or, if whole is set, syncfs(2).
func (c *child) syncRoot(whole bool) error {
	return c.request(nil, func(ctx *state.Caller) (err error) {
		if whole {
			err = c.k.fs.SyncAll(ctx)
		} else {
			err = c.k.fs.Sync(ctx, ids.Namespace)
		}
		if err != nil {
			return err
		}
		return c.k.fs.CheckDir(ctx, ids.RootIno)
	})
}

// flush is close(2) of a descriptor that another process has open too.
func (c *child) flush(d descriptor) error {
	return c.request(nil, func(ctx *state.Caller) error {
		_, err := outcome(c, ctx, c.k.fs.Flush(ctx, d.handle, uint64(c.self.ID)))
		return err
	})
}

// close returns the result of the FLUSH. The RELEASE follows in the background.
func (c *child) close(d descriptor) (err error) {
	if vfs.IsWritable(d.handle.Flags) {
		err = c.flush(d)
		if err == nil {
			c.noteClosed(d.kernelInode)
		}
	}
	k := c.k
	k.spawn(func() {
		k.pages.released(d.handle)
		k.fs.Release(d.handle, func() {})
		k.store.Publish()
	})
	return err
}

// snapshot takes a snapshot of the root, and returns its timestamp.
func (c *child) snapshot(entry string) (at hlc.Timestamp, err error) {
	err = c.request(nil, func(ctx *state.Caller) error {
		if err := c.k.fs.Reads.SettleAll(ctx); err != nil {
			return err
		}
		attr := retain.SnapshotAttr{Mode: namespace.Directory.Mode() | 0o755}
		res, err := c.k.fs.Do(ctx, ids.Namespace, retain.Snapshot{Dir: ids.RootIno, Name: entry, Attr: attr}.Encode())
		at = res.Timestamp
		return err
	})
	return at, err
}

// readAt reads a whole file as of a snapshot, like readAll.
func (c *child) readAt(at hlc.Timestamp, path ...string) (data []byte, err error) {
	past := &kernelInode{File: vfs.File{Ino: ids.RootIno, At: at}}
	d := descriptor{kernelInode: past}
	err = c.request(nil, func(ctx *state.Caller) error {
		names, err := c.k.fs.Reads.NamespaceAt(ctx, at)
		for i := 0; i < len(path) && err == nil; i++ {
			past.Ino, _, _ = namespace.Lookup(names, past.Ino, path[i])
			if past.Ino == 0 {
				err = errs.NotFound
			}
		}
		if err != nil {
			return err
		}
		d.handle = c.k.fs.NewHandle(&past.File, unix.O_RDONLY)
		return c.k.fs.OpenHistorical(ctx, d.handle, past.Ino)
	})
	if err != nil {
		return nil, err
	}
	data, err = c.readAll(d)
	_ = c.close(d) // cannot fail
	return data, err
}
