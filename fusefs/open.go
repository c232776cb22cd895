package fusefs

import (
	"context"
	"errors"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// isWritable reports whether open(2) flags permit writing.
func isWritable(flags uint32) bool { return flags&syscall.O_ACCMODE != syscall.O_RDONLY }

// Create is open(2) with O_CREAT of a name that the kernel did not find.
func (f *filesystem) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	defer f.reaper.trackCreate()()
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	for {
		err := f.createEntry(cancel, &in.InHeader, newFile(in, name), &out.EntryOut)
		if err == nil {
			return f.openCreated(ctx, in, out)
		}
		if errs.KindOf(err) == errs.Exists && in.Flags&syscall.O_EXCL == 0 { // another node won the race
			err = f.openExisting(ctx, in, name, out)
			if errs.KindOf(err) == errs.NotFound {
				continue // the file has been removed again
			}
		}
		return f.toStatus("create", err)
	}
}

func newFile(in *fuse.CreateIn, name string) namespace.Create {
	return namespace.Create{Name: name, Mode: in.Mode&namespace.ModePerm | syscall.S_IFREG, Umask: in.Umask}
}

// openExisting opens a file that was created after the kernel's lookup. Permissions are the
// kernel's to check, and ESTALE makes it repeat the lookup. But it retries only once, and
// applications do not expect that error, so an owner with read and write permission gets the file
// directly.
func (f *filesystem) openExisting(ctx context.Context, in *fuse.CreateIn, name string, out *fuse.CreateOut) error {
	parent, err := f.node(in.NodeId)
	if err != nil {
		return err
	}
	ino, inode, err := f.reads.ResolveName(ctx, nil, parent.ino, name)
	if err != nil {
		return err
	}
	if inode.Type() != namespace.Regular || inode.UID != in.Uid || inode.Mode&0o600 != 0o600 ||
		vfs.IsDown(f.store, f.store.DataShard(ino)) { // the caller must not wait while it holds the lock of the directory
		return errs.New(errs.Stale, "%q was created concurrently", name)
	}
	if n := f.nodes.findLive(ino); n != nil && n.file().remote.sizeMayBeStale() { // see sizeRevalidator
		return errs.New(errs.Stale, "%q was truncated concurrently", name)
	}
	n := f.nodes.ref(nodeKey{ino: ino})
	if err := f.fillEntry(ctx, n, &inode, &out.EntryOut); err != nil {
		return err
	}
	if err := f.open(ctx, n, &fuse.OpenIn{InHeader: in.InHeader, Flags: in.Flags}, &out.OpenOut); err != nil {
		f.Forget(out.NodeId, 1)
		return err
	}
	if in.Flags&syscall.O_TRUNC != 0 {
		out.Size, out.Blocks = 0, 0
	}
	return nil
}

// Tmpfile is open(2) with O_TMPFILE: a file without a name.
func (f *filesystem) Tmpfile(cancel <-chan struct{}, in *fuse.CreateIn, out *fuse.CreateOut) fuse.Status {
	defer f.reaper.trackCreate()()
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	if err := f.tmpfile(ctx, in, &out.EntryOut); err != nil {
		return f.toStatus("tmpfile", err)
	}
	return f.openCreated(ctx, in, out)
}

func (f *filesystem) tmpfile(ctx context.Context, in *fuse.CreateIn, out *fuse.EntryOut) error {
	parent, err := f.mutableNode(in.NodeId)
	if err != nil {
		return err
	}
	op := namespace.Tmpfile{Parent: parent.ino, Mode: in.Mode & namespace.ModePerm, Umask: in.Umask, UID: in.Uid,
		GID: in.Gid, Linkable: in.Flags&syscall.O_EXCL == 0, Shards: f.preferredShards()}
	res, err := f.ops.do(ctx, ids.Namespace, op.Encode())
	if err != nil {
		return err
	}
	return f.createdEntry(res, dentry{}, out)
}

// openCreated opens a handle for a newly created file.
func (f *filesystem) openCreated(ctx context.Context, in *fuse.CreateIn, out *fuse.CreateOut) fuse.Status {
	n := f.nodes.find(out.NodeId)
	f.nodes.open(n)
	f.attrLeases.revokeOnOpen(n.ino)
	out.OpenFlags = f.openFlags(in.Flags, n)
	h := &handle{n: n, flags: in.Flags, direct: out.OpenFlags&fuse.FOPEN_DIRECT_IO != 0}
	h.author = f.authorOf(&in.InHeader)
	f.writeback.opened(h)
	out.Fh = f.handles.add(h)
	if !f.store.Local() {
		f.onCreated(ctx, h, &out.Attr)
	} else if isWritable(in.Flags) && !f.cfg.Strict && in.Flags&(syscall.O_SYNC|syscall.O_DSYNC) == 0 {
		n.mutableFile().attrs.creator.Store(h)
	}
	return fuse.OK
}

// openFlags returns the FOPEN flags for a file handle. A read-only handle needs no FLUSH unless the
// file has been locked, since closing any descriptor releases the process's locks.
//
// Appends bypass the page cache, which would split them at page boundaries and let remote appends
// interleave. O_RDWR handles are exempt on kernels before 6.6, which reject shared mappings of
// direct handles.
func (f *filesystem) openFlags(flags uint32, n *node) uint32 {
	switch {
	case flags&syscall.O_APPEND != 0 && isWritable(flags) &&
		(f.directMmap || flags&syscall.O_ACCMODE == syscall.O_WRONLY):
		return fuse.FOPEN_DIRECT_IO
	case isWritable(flags) || n.file().lockOwners.used.Load():
		return 0
	}
	return fuse.FOPEN_NOFLUSH
}

// onInit records the capabilities negotiated in INIT.
func (f *filesystem) onInit(g initHandshake) {
	var in fuse.InitIn
	copy(bytesOf(&in), g.request)
	f.writeback.needsFsync = in.Minor < directWritebackMinor
	var out fuse.InitOut
	copy(bytesOf(&out), g.reply[min(outHeaderSize, len(g.reply)):])
	f.directMmap = out.Flags64()&fuse.CAP_DIRECT_IO_ALLOW_MMAP != 0
}

// Open is open(2) of a file that exists.
func (f *filesystem) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	n, err := f.node(in.NodeId)
	if err != nil {
		return f.toStatus("open", err)
	}
	if f.writeback.thread.sent(in.Pid) {
		f.openForWriteback(n, out)
		return fuse.OK
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	if n.live() {
		err = f.open(ctx, n, in, out)
	} else {
		err = f.openHistorical(ctx, n, in, out)
	}
	if err == nil && !isWritable(in.Flags) && in.Flags&openForExec == 0 {
		f.cloner.opened(in.Pid, out.Fh)
	}
	return f.toStatus("open", err)
}

func (f *filesystem) openHistorical(ctx *vfs.Caller, n *node, in *fuse.OpenIn, out *fuse.OpenOut) error {
	if isWritable(in.Flags) || in.Flags&syscall.O_TRUNC != 0 {
		return errs.New(errs.ReadOnly, "history is read-only")
	}
	want := namespace.MayRead
	if in.Flags&openForExec != 0 {
		want = namespace.MayExecute
	}
	if err := f.history.Viewer(ctx).Authorize(n.past(), want); err != nil {
		return err
	}
	if err := f.reads.checkPurged(n); err != nil {
		return err
	}
	if err := f.reads.checkNotLost(ctx, n); err != nil {
		return err
	}
	if err := f.history.Pins.Opened(n.past(), &n.visits, false); err != nil {
		return err
	}
	f.nodes.open(n)
	out.Fh = f.handles.add(&handle{n: n, flags: in.Flags})
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE | f.openFlags(in.Flags, n)
	return nil
}

func (f *filesystem) open(ctx context.Context, n *node, in *fuse.OpenIn, out *fuse.OpenOut) error {
	if f.cfg.ReadOnly && (isWritable(in.Flags) || in.Flags&syscall.O_TRUNC != 0) {
		return errReadOnlyMount
	}
	changes := f.ruleChanges.Load()
	f.nodes.open(n) // first, so that the reaper does not release it meanwhile
	f.attrLeases.revokeOnOpen(n.ino)
	f.pages.expireAttrs(n)
	f.pages.onOpen(n)
	inode, err := f.checkOpen(ctx, n, in.Flags)
	if err != nil {
		f.nodes.close(n)
		return err
	}
	h := &handle{n: n, flags: in.Flags}
	if isWritable(in.Flags) {
		h.author = f.authorOf(&in.InHeader)
	}
	if isWritable(in.Flags) && !f.store.Local() {
		f.precheckRules(ctx, h, changes, &inode)
	}
	if in.Flags&syscall.O_TRUNC != 0 {
		if in.Mode&fuse.OPEN_KILL_SUIDGID != 0 {
			err = f.killPrivileges(ctx, n, &in.Caller)
		}
		if err == nil {
			_, err = f.ops.do(ctx, f.store.DataShard(n.ino), h.tagForRun(contents.Truncate{Ino: n.ino}.Encode()))
		}
		if err != nil {
			f.nodes.close(n)
			return err
		}
		h.advanceRun(runTruncated)
		n.kernel.lowerSize(0)
		f.reaper.schedulePurge(f.store.DataShard(n.ino))
	}
	out.OpenFlags = f.openFlags(in.Flags, n)
	unchanged, lost := f.contentsAtOpen(ctx, n)
	if err = vfs.Interruption(ctx); lost && needsContents(in.Flags) {
		err = contents.ErrLost
	}
	if err != nil {
		f.nodes.close(n)
		return err
	}
	h.lost.Store(lost)
	if unchanged {
		out.OpenFlags |= fuse.FOPEN_KEEP_CACHE
	}
	h.appendOnly = inode.Flags&namespace.AppendOnly != 0 && isWritable(in.Flags)
	if h.appendOnly {
		out.OpenFlags |= fuse.FOPEN_DIRECT_IO // older kernels then reject shared mappings, which could overwrite it
	}
	h.direct = out.OpenFlags&fuse.FOPEN_DIRECT_IO != 0
	n.file().writes.opened(h)
	f.writeback.opened(h)
	out.Fh = f.handles.add(h)
	f.beginExec(ctx, h, out.Fh)
	return nil
}

// checkOpen returns the inode to open. It fails for a deleted inode, a released orphan, and access
// that the inode flags or a remote execution forbid.
func (f *filesystem) checkOpen(ctx context.Context, n *node, how uint32) (inode namespace.Inode, err error) {
	r, err := f.reads.Newest(ctx)
	if err != nil {
		return inode, err
	}
	if inode, err = f.reads.Stat(ctx, r, n.ino); err != nil {
		return inode, staleIfMissing(n, err)
	}
	if inode.Nlink == 0 && f.nodes.isReleased(n.ino) {
		return inode, errs.New(errs.Stale, "inode %d was removed", n.ino)
	}
	n.quota.Store(uint64(inode.Quota))
	if err = mayOpen(&inode, how); err == nil && (isWritable(how) || how&syscall.O_TRUNC != 0) {
		err = f.checkNotRunning(ctx, n)
	}
	return inode, err
}

// contentsAtOpen reports whether the file is unchanged since it was last opened here, so that
// the kernel may keep its pages. This matters for mappings; reads revalidate the attributes anyway.
// It also reports whether the file is lost.
func (f *filesystem) contentsAtOpen(ctx context.Context, n *node) (unchanged, lost bool) {
	if vfs.IsRemote(f.store, f.store.DataShard(n.ino)) {
		_, _ = f.reads.subscribe(ctx, n.ino) // on failure, the next call fails too
	}
	a, err := f.reads.fileAttr(ctx, n)
	return err == nil && n.mutableFile().lastOpen.update(a), a.Lost
}

// Flush is close(2): when it returns every member has received what was written through the handle.
func (f *filesystem) Flush(cancel <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	h := f.handles.get(in.Fh)
	if h == nil {
		return fuse.EBADF
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	var err error
	if h.n.live() {
		h.n.file().attrs.onClose(h)
		f.closes.closeRun(h, runWrote)
		err = f.drainHandle(ctx, h, false)
	}
	return f.toStatus("close", errors.Join(err, f.locks.onFlush(ctx, h, in.LockOwner)))
}

// drainHandle waits for the file's pending writes and returns h.writeError (U7).
func (f *filesystem) drainHandle(ctx context.Context, h *handle, synced bool) error {
	if err := h.n.file().writes.drain(ctx); err != nil {
		return err
	}
	return h.writeError(synced)
}

// Fsync is fsync(2): when it returns, all earlier operations are durable on every replica.
func (f *filesystem) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	h := f.handles.get(in.Fh)
	if h == nil {
		return fuse.EBADF
	}
	if !h.n.live() || h.internal {
		return fuse.OK
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	if err := f.drainHandle(ctx, h, true); err != nil {
		return f.toStatus("fsync", err)
	}
	return f.toStatus("fsync", f.ops.sync(ctx, f.store.DataShard(h.n.ino)))
}

// FsyncDir is fsync(2) of a directory.
func (f *filesystem) FsyncDir(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	return f.toStatus("fsync", f.ops.sync(ctx, ids.Namespace))
}

// Release frees a handle after its last close. The application does not wait for it.
func (f *filesystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	h := f.handles.remove(in.Fh)
	if h == nil {
		return
	}
	if h.n.live() {
		h.n.file().attrs.onClose(h)
		f.closes.closeRun(h, runTruncated)
		if err := h.n.file().writes.drain(f.ctx); err == nil {
			if k := h.takeError(); k != errs.OK { // pages of a mapping that were written back after close
				f.log.Warn("a write failed after its file was closed", "inode", h.n.ino, "error", k)
			}
		}
	}
	h.n.file().eof.onRelease(h)
	f.writeback.released(h)
	f.locks.onRelease(h)
	f.endExec(h, in.Fh)
	f.history.Pins.Closed(h.n.past(), &h.n.visits)
	f.nodes.close(h.n)
	f.reaper.onUnused(h.n.ino)
}

// openForWriteback serves the OPEN that writeback.open causes.
func (f *filesystem) openForWriteback(n *node, out *fuse.OpenOut) {
	f.nodes.open(n)
	out.Fh = f.handles.add(&handle{n: n, internal: true})
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE | fuse.FOPEN_NOFLUSH
}

// lastOpenAttr holds a file's attributes as of its last open.
type lastOpenAttr struct {
	mu    sync.Mutex
	valid bool
	attr  contents.Attr
}

// update stores a and reports whether it equals the previous value, ignoring the atime.
func (s *lastOpenAttr) update(a contents.Attr) bool {
	a.Atime, a.First = 0, false
	s.mu.Lock()
	defer s.mu.Unlock()
	same := s.valid && s.attr == a
	s.valid, s.attr = true, a
	return same
}
