package fusefs

import (
	"context"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/history"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Create is open(2) with O_CREAT of a name that the kernel did not find.
func (f *filesystem) Create(
	cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut,
) (code fuse.Status) {
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	c := &creation{f: f, in: *in, name: name, author: ctx.Author()}
	return c.answer("create").send(f, ctx, &in.InHeader, c.start(ctx), out)
}

// Tmpfile is open(2) with O_TMPFILE: a file without a name.
func (f *filesystem) Tmpfile(cancel <-chan struct{}, in *fuse.CreateIn, out *fuse.CreateOut) (code fuse.Status) {
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	parent, err := f.mutableNode(ctx, in.NodeId)
	if err != nil {
		return f.toStatus("tmpfile", err)
	}
	c := &creation{f: f, in: *in, author: ctx.Author(), job: ctx.Job(), done: f.fs.Reaper.Mount.TrackCreate()}
	return c.answer("tmpfile").send(f, ctx, &in.InHeader, f.fs.Tmpfile(ctx, namespace.Tmpfile{
		Parent: parent.Ino, Mode: in.Mode & namespace.ModePerm, Umask: in.Umask, UID: in.Uid, GID: in.Gid,
		Linkable: in.Flags&syscall.O_EXCL == 0,
	}), out)
}

// A creation is a request that creates a file and opens it.
type creation struct {
	f      *filesystem
	in     fuse.CreateIn
	name   string // empty for O_TMPFILE
	author ids.Author
	job    *losses.Job
	opened *handle // set by fill
	done   func()  // see orphans.Mount.TrackCreate
}

// start submits the creation of a named file. fill must follow.
func (c *creation) start(ctx *state.Caller) vfs.Pending[namespace.CreateResult] {
	c.done = c.f.fs.Reaper.Mount.TrackCreate()
	op := namespace.Create{Name: c.name, Mode: c.in.Mode&namespace.ModePerm | syscall.S_IFREG, Umask: c.in.Umask}
	p := c.f.startCreate(ctx, &c.in.InHeader, op)
	c.job = ctx.Job()
	return p
}

func (c *creation) answer(what string) answer[namespace.CreateResult, fuse.CreateOut] {
	return answer[namespace.CreateResult, fuse.CreateOut]{what: what, fill: c.fill, retry: c.retry, undo: c.undo}
}

// fill opens the new file.
func (c *creation) fill(ctx context.Context, made namespace.CreateResult, err error, out *fuse.CreateOut) error {
	defer c.done()
	if errs.KindOf(err) == errs.Exists && c.in.Flags&syscall.O_EXCL == 0 { // another node won the race
		return errRetry
	} else if err != nil {
		return err
	}
	h := &handle{n: c.f.createdEntry(&made, kcache.Dentry{}, &out.EntryOut)}
	c.f.cache.OpenCreated(ctx, &h.cached, &h.n.cached, c.in.Flags, c.in.Pid, c.author, &made.Inode)
	h.file = h.cached.Handle
	h.file.NoteOpener(c.job)
	if c.name != "" {
		c.f.fs.NoteCreated(c.job, made.Inode.Home, c.name, made.Ino)
	}
	c.f.addFile(h, false, &out.OpenOut)
	c.opened = h
	if vfs.IsReadable(c.in.Flags) && !c.f.fs.Reads.MayCache(h.n.file()) {
		return errRetry
	}
	return nil
}

// retry opens the file that has the name, or creates it if that has been removed again. For a new
// file that fill has opened, retry gets the right to cache it.
func (c *creation) retry(ctx *state.Caller, out *fuse.CreateOut) (err error) {
	for err = errRetry; err == errRetry; {
		if c.opened != nil {
			c.f.fs.CacheCreated(ctx, c.opened.file)
			c.opened.replyWithSize(out)
			return nil
		}
		if err = c.f.openExisting(ctx, &c.in, c.name, out); errs.KindOf(err) == errs.NotFound {
			p := c.start(ctx)
			made, failure := p.Wait(ctx)
			err = c.fill(ctx, made, failure, out)
		}
	}
	return err
}

func (c *creation) undo(_ namespace.CreateResult, out *fuse.CreateOut) {
	c.f.fs.Tasks.Start(func() { // Release may block on another process's writes
		c.f.Release(nil, &fuse.ReleaseIn{Fh: out.Fh})
		c.f.Forget(out.NodeId, 1)
	})
}

// openExisting opens a file that was created after the kernel's lookup. Permissions are the
// kernel's to check, and ESTALE makes it repeat the lookup. But it retries only once, and
// applications do not expect that error, so an owner with read and write permission gets the file
// directly.
func (f *filesystem) openExisting(ctx *state.Caller, in *fuse.CreateIn, name string, out *fuse.CreateOut) error {
	parent, err := f.node(in.NodeId)
	if err != nil {
		return err
	}
	ino, inode, err := f.reads.ResolveName(ctx, parent.Ino, name)
	if err != nil {
		return err
	}
	if inode.Type() != namespace.Regular || inode.UID != in.Uid || inode.Mode&0o600 != 0o600 ||
		state.IsDown(f.store, f.store.DataShard(ino)) { // the caller must not wait with the directory locked
		return errs.New(errs.Stale, "%q was created concurrently", name)
	}
	if n := f.nodes.findLive(ino); n != nil && n.cached.SizeMayBeStale() {
		return errs.New(errs.Stale, "%q was truncated concurrently", name)
	}
	n := f.nodes.ref(history.Node{Ino: ino})
	if err := f.readEntry(ctx, n, &inode, &out.EntryOut); err != nil {
		return err
	}
	if err := f.open(ctx, n, in.Flags, false, &out.OpenOut); err != nil {
		f.Forget(out.NodeId, 1)
		return err
	}
	if h := f.handles.file(out.Fh); h.file.SizeAtOpen > 0 || in.Flags&syscall.O_TRUNC != 0 { // 0 may mean unknown
		h.replyWithSize(out)
	}
	return nil
}

// replyWithSize gives the reply to a CREATE the size that the file had once the mount could cache it. Another
// mount may have written the file before that without a recall, and sendfile(2) would stop at the older size.
func (h *handle) replyWithSize(out *fuse.CreateOut) {
	if size := h.file.SizeAtOpen; uint64(size) != out.Size {
		out.Size = uint64(size)
		out.SetAttrTimeout(0) // the other attributes are older
		h.n.cached.NoteSize(size)
	}
}

// addFile registers the handle of a file, and fills the reply. keep lets the kernel keep the file's pages.
func (f *filesystem) addFile(h *handle, keep bool, out *fuse.OpenOut) {
	out.Fh = f.handles.add(h)
	switch {
	case h.cached.Direct:
		out.OpenFlags = fuse.FOPEN_DIRECT_IO
	// A read-only handle needs no FLUSH unless the file has been locked, since closing any descriptor
	// releases the process's locks.
	case h.internal || !vfs.IsWritable(h.file.Flags) && !h.n.file().WasLocked():
		out.OpenFlags = fuse.FOPEN_NOFLUSH
	}
	if keep {
		out.OpenFlags |= fuse.FOPEN_KEEP_CACHE
	}
}

// Open is open(2) of a file that exists.
func (f *filesystem) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) (code fuse.Status) {
	n, err := f.node(in.NodeId)
	if err != nil {
		return f.toStatus("open", err)
	}
	if f.cache.PagesOut(in.Pid) {
		f.addFile(&handle{n: n, file: f.fs.NewHandle(n.file(), syscall.O_RDONLY), internal: true}, true, out)
		return fuse.OK
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	if !n.live() {
		return f.toStatus("open", f.openHistorical(ctx, n, in.Flags, out))
	}
	if !mayModify(in.Flags) {
		if err := f.cache.FillHoles(ctx, &n.cached); err != nil {
			return f.toStatus("open", err)
		}
	}
	return f.toStatus("open", f.open(ctx, n, in.Flags, in.Mode&fuse.OPEN_KILL_SUIDGID != 0, out))
}

// mayModify reports whether open(2) flags can lead to a change of the file.
func mayModify(flags uint32) bool { return vfs.IsWritable(flags) || flags&syscall.O_TRUNC != 0 }

func (f *filesystem) open(ctx *state.Caller, n *node, flags uint32, killPrivileges bool, out *fuse.OpenOut) error {
	if mayModify(flags) { // even without O_TRUNC: a store into a mapping sends no request that could be refused
		if _, err := f.mutableFile(ctx, uint64(n.id), flags&syscall.O_TRUNC != 0); err != nil {
			return err
		}
	}
	h := &handle{n: n}
	keep, err := f.cache.Open(ctx, &h.cached, &n.cached, flags, killPrivileges)
	if err != nil {
		return err
	}
	h.file = h.cached.Handle
	h.file.NoteOpener(ctx.Job())
	f.addFile(h, keep, out)
	return nil
}

func (f *filesystem) openHistorical(ctx *state.Caller, n *node, flags uint32, out *fuse.OpenOut) error {
	if mayModify(flags) {
		return errs.New(errs.ReadOnly, "history is read-only")
	}
	want := namespace.MayRead
	if flags&vfs.OpenForExec != 0 {
		want = namespace.MayExecute
	}
	if err := f.history.Viewer(ctx).Authorize(n.Node, want); err != nil {
		return err
	}
	h := &handle{n: n, file: f.fs.NewHandle(n.file(), flags)}
	if err := f.fs.OpenHistorical(ctx, h.file, ids.Ino(f.history.LockNumber(ctx, n.Node))); err != nil {
		return err
	}
	if err := f.history.Pins.Opened(ctx, n.Node, &n.visits, false); err != nil {
		f.fs.Release(h.file, func() {})
		return err
	}
	f.addFile(h, true, out)
	return nil
}

// Flush is close(2).
func (f *filesystem) Flush(cancel <-chan struct{}, in *fuse.FlushIn) (code fuse.Status) {
	h := f.handles.get(in.Fh)
	if h == nil {
		return f.handles.refuse(in.Fh)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	h.n.cached.Flushed(in.Pid)
	return f.sendStatus("close", ctx, &in.InHeader, f.fs.Flush(ctx, h.file, in.LockOwner))
}

// Fsync is fsync(2).
func (f *filesystem) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) (code fuse.Status) {
	h := f.handles.get(in.Fh)
	if h == nil {
		return f.handles.refuse(in.Fh)
	}
	if !h.isLiveFile() {
		return fuse.OK
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	known := f.store.Losses().Summary().Count
	if err := f.fs.CheckFsync(ctx, h.file); err != nil {
		return f.toStatus("fsync", err)
	}
	var failure error
	return answer[none, none]{
		what: "fsync",
		fill: func(_ context.Context, _ none, err error, _ *none) error {
			failure = err
			if err != nil || f.store.Losses().Summary().Count != known { // a write to another file may have failed
				return errRetry
			}
			return nil
		},
		retry: func(ctx *state.Caller, _ *none) error {
			if failure == nil {
				return f.fs.CheckFsync(ctx, h.file)
			}
			h.file.NoteErrorReturned(ctx)
			return failure
		},
		keepError: func() { h.file.KeepError(failure) },
	}.send(f, ctx, &in.InHeader, f.fs.Fsync(ctx, h.file), nil)
}

// FsyncDir is fsync(2) of a directory, or syncfs(2).
func (f *filesystem) FsyncDir(cancel <-chan struct{}, in *fuse.FsyncIn) (code fuse.Status) {
	if in.Fh == conn.WholeFilesystem {
		return f.syncFilesystem(&in.InHeader)
	}
	if f.handles.isOrphan(in.Fh) {
		return f.handles.refuse(in.Fh)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	err := f.fs.Sync(ctx, ids.Namespace)
	if h := f.handles.get(in.Fh); err == nil && h != nil && h.n.live() {
		err = f.fs.CheckDir(ctx, h.n.Ino)
	}
	return f.toStatus("fsync", err)
}

// Release frees a handle after its last close. The application does not wait for it.
func (f *filesystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	h := f.handles.remove(in.Fh)
	if h == nil {
		f.nodes.noteOrphan(nodeID(in.NodeId))
		return
	}
	if h.dir != nil {
		f.calls.close(in.Fh)
	}
	if h.isLiveFile() {
		f.cache.Release(&h.cached)
	}
	f.history.Pins.Closed(h.n.Node, &h.n.visits)
	f.fs.Release(h.file, func() { f.conn.Detach(in.Unique) })
}
