package vfs

import (
	"context"
	"errors"
	"sync"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/filelocks"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// NewHandle returns a handle, which keeps a live file from being deleted until Release. flags are
// the flags of open(2). Before the handle is used for I/O or locks, it must be passed to Open,
// OpenCreated or OpenHistorical. If that method fails, it releases the handle.
func (fs *FS) NewHandle(f *File, flags uint32) *Handle {
	fs.files.add(f)
	h := &Handle{File: f, Flags: flags, fs: fs, losses: fs.losses}
	h.Locks = filelocks.Handle{File: lockedFile{h}, Ino: f.Ino}
	return h
}

// Open is open(2) of a live regular file. killPrivileges applies to O_TRUNC; see AttrChange. Open
// reports whether the contents are unchanged since the File was last opened, so that the kernel may keep
// its pages.
func (fs *FS) Open(ctx *state.Caller, h *Handle, killPrivileges bool) (unchanged bool, err error) {
	f := h.File
	defer func() {
		if err != nil {
			fs.closeRun(h, runTruncated)
			fs.endIntent(h)
			fs.unregisterHandle(h)
			fs.files.remove(f)
		}
	}()
	if err := fs.checkOpen(ctx, h); err != nil {
		return false, err
	}
	fs.registerHandle(h)
	if IsReadable(h.Flags) {
		fs.scratch.forget(f.Ino)
		if err := fs.Reads.CacheFile(ctx, f); err != nil {
			return false, err
		}
	}
	sub := fs.store.DataShard(f.Ino)
	if h.Flags&unix.O_TRUNC != 0 {
		if killPrivileges {
			if err := fs.rules.killPrivileges(ctx, f); err != nil {
				return false, err
			}
		}
		res, err := fs.ops.do(ctx, sub, h.tagForRun(contents.Truncate{Ino: f.Ino}.Encode()))
		if err != nil {
			return false, err
		}
		h.advanceRun(runTruncated, res.Timestamp)
	}
	if state.IsRemote(fs.store, sub) {
		_ = fs.Reads.Subscribe(ctx, f.Ino) // on failure, the next call fails too
	}
	a, err := fs.Reads.FileAttr(ctx, f) // after an error, the first read or write fails instead
	if a.Lost && needsContents(h.Flags) {
		return false, contents.ErrLost
	}
	if h.Flags&OpenForExec != 0 {
		fs.Locks.BeginExec(ctx, &h.Locks) // takes no lock if a read of ctx has failed
	}
	if err := ctx.ReadErr(); err != nil {
		return false, err
	}
	// Nothing may fail from here on. The kernel drops its pages only if the open succeeds. If a
	// failed open had updated lastOpen, the next open would let the kernel keep stale pages.
	unchanged = err == nil && f.mutableState().lastOpen.update(a)
	h.SizeAtOpen = a.Size
	h.lost.Store(a.Lost)
	f.state().results.opened(h)
	fs.Placer.noteSource(ctx.Thread, h)
	return unchanged, nil
}

// checkOpen fails for a deleted inode, a waived orphan, and access that the inode flags or a remote
// execution forbid.
func (fs *FS) checkOpen(ctx *state.Caller, h *Handle) error {
	f := h.File
	changes := fs.rules.changes.Load()
	modifies := IsWritable(h.Flags) || h.Flags&unix.O_TRUNC != 0
	read := fs.Reads.inode
	if modifies {
		read = fs.Reads.currentInode // no lease covers quotas, or the locks of running programs
	}
	r, inode, err := read(ctx, f)
	if err != nil {
		return err
	}
	if inode.Nlink == 0 && !fs.Reaper.Mount.MayOpen(ctx, f.Ino) {
		return errs.New(errs.Stale, "inode %d was removed", f.Ino)
	}
	if err := mayOpen(&inode, h.Flags); err != nil || !modifies {
		return err
	}
	if err := fs.Locks.CheckNotRunning(ctx, f.Ino); err != nil || !IsWritable(h.Flags) {
		return err
	}
	h.author = ctx.Author()
	h.appendOnly = inode.Flags&namespace.AppendOnly != 0
	_ = fs.rules.checkRules(h, changes, r, &inode) // spares the first write a read, which may be a round trip
	return fs.intendToWrite(ctx, h)
}

// OpenCreated opens a file that author has just created with this inode. It does not block unless the
// namespace is remote.
//
// A remote namespace has sent the inode with the result, so the Store has it cached and reports its changes (U28).
func (fs *FS) OpenCreated(ctx context.Context, h *Handle, author ids.Author, inode *namespace.Inode) {
	s := h.File.mutableState()
	names := fs.Changes.names.Load()
	h.author = author
	h.File.NoteInode(inode)
	fs.registerHandle(h)
	h.intends.Store(IsWritable(h.Flags) && fs.ops.tryIntend(h.File.claim(namespace.Contents)))
	changes := fs.rules.changes.Load()
	r := state.Draft(index.NewScope(ctx), fs.store, fs.leases)
	if now, err := namespace.Stat(r, h.File.Ino); err == nil {
		inode = &now // this inode reflects all changes that were counted above
	}
	if state.IsRemote(fs.store, ids.Namespace) && inode.Ctime == inode.Btime &&
		inode.Mode&(namespace.ModeSetuid|namespace.ModeSetgid) == 0 {
		s.unprivilegedAt.Store(names + 1)
	}
	_ = fs.rules.checkRules(h, changes, r, inode) // on failure, the first write checks again
	h.mayEarn.Store(true)
	h.fills.Store(inode.BtimeCalled != 0)
	h.created.Store(inode.BtimeCalled == 0 && state.IsRemote(fs.store, fs.store.DataShard(h.File.Ino)))
}

// OpenHistorical opens a regular file in history for reading. Its locks are taken under the number lockIno.
func (fs *FS) OpenHistorical(ctx *state.Caller, h *Handle, lockIno ids.Ino) error {
	err := fs.Reads.checkPurged(ctx, h.File)
	if err == nil {
		err = fs.Reads.checkNotLost(ctx, h.File)
	}
	if err != nil {
		fs.files.remove(h.File)
		return err
	}
	h.Locks.Ino = lockIno
	fs.Placer.noteSource(ctx.Thread, h)
	return nil
}

// needsContents reports whether an open with these flags relies on the file's present contents.
// Such an open of a lost file fails, so that cp(1) gives up before it has truncated its target. An
// open that may replace the contents is allowed. That includes O_WRONLY without O_TRUNC, because
// truncate(1) and dd(1) call ftruncate(2) afterwards.
func needsContents(flags uint32) bool {
	return flags&unix.O_TRUNC == 0 && flags&(unix.O_ACCMODE|unix.O_APPEND) != unix.O_WRONLY
}

// Flush is close(2) by a process that may hold locks as lockOwner. When Flush has succeeded, the
// writes through the handle are delivered, except for writes that are queued (U32).
func (fs *FS) Flush(ctx context.Context, h *Handle, lockOwner uint64) Pending[struct{}] {
	s := h.File.state()
	fs.singles.noteClose(h)
	fs.closeRun(h, runWrote)
	p := fs.awaitWrites(ctx, h, false)
	if s.lockOwners.IsEmpty() {
		return p
	}
	_, err := p.Wait(ctx)
	return finished(struct{}{}, errors.Join(err, fs.Locks.Flush(ctx, &h.Locks, lockOwner)))
}

// Fsync is fsync(2) of a live file. When it has succeeded, all earlier operations are durable on every
// replica.
func (fs *FS) Fsync(ctx context.Context, h *Handle) Pending[struct{}] {
	if err := fs.writeBack.AwaitCreated(ctx, h.File.Ino); err != nil {
		return Failed[struct{}](err)
	}
	return fs.awaitWrites(ctx, h, true)
}

// awaitWrites waits until the pending writes of a file are delivered or, if synced is set, durable. Its
// outcome is the error of those writes (U7).
func (fs *FS) awaitWrites(ctx context.Context, h *Handle, synced bool) Pending[struct{}] {
	if err := fs.announcePageOut(ctx, h.File); err != nil {
		return Failed[struct{}](err)
	}
	writes := &h.File.state().writes
	if !synced && writes.Idle() {
		return finished(struct{}{}, h.closeError())
	}
	var mark losses.Mark
	if synced {
		mark = fs.losses.Mark()
	}
	writes.Hurry()
	waited := fs.bursts.waiting(ctx)
	return Pending[struct{}]{
		call: &writeBarrier{fs: fs, file: h.File, synced: synced}, handle: h,
		finish: func(_ state.Result, err error) (none struct{}, _ error) {
			waited()
			if err != nil {
				return none, err
			}
			if !synced {
				return none, h.closeError()
			}
			fs.losses.Synced(mark)
			return none, h.syncError()
		},
	}
}

// A writeBarrier is a Call that completes after the pending writes of a file.
type writeBarrier struct {
	fs     *FS
	file   *File
	synced bool // also wait until they are durable

	done bool // Then has completed, with err
	err  error
}

// Ready reports whether Then has completed.
func (b *writeBarrier) Ready() bool { return b.done }

// Wait waits for the writes, unless Then has done so.
func (b *writeBarrier) Wait(ctx context.Context) (state.Result, error) {
	if b.done {
		return state.Result{}, b.err
	}
	if b.synced {
		return state.Result{}, b.fs.store.Sync(ctx, b.fs.store.DataShard(b.file.Ino))
	}
	return state.Result{}, b.file.state().writes.Await(ctx)
}

// Then calls fn after the writes.
func (b *writeBarrier) Then(fn func()) {
	fs := b.fs
	sub := b.fs.store.DataShard(b.file.Ino)
	finish := func(err error) {
		b.done = true
		b.err = err
		fn()
	}
	if !b.synced {
		b.file.state().writes.Then(func() { finish(nil) })
	} else if !fs.store.SyncThen(finish, sub) {
		fs.Tasks.Start(func() { finish(fs.store.Sync(fs.ctx, sub)) })
	}
}

// Release frees a handle after its last close. No application waits for Release, and none can
// interrupt it, so Release may block for as long as the mount lives. It calls willWait before it
// blocks.
func (fs *FS) Release(h *Handle, willWait func()) {
	f := h.File
	h.accessed.Store(true) // a closed file is not the source of a copy; see shardsFor
	fs.closeRun(h, runTruncated)
	if h.fills.Swap(false) {
		fs.writeBack.Close(f.Ino)
	}
	if !f.Idle() {
		willWait()
	}
	if err := f.state().writes.Await(fs.ctx); err == nil {
		if err := h.closeError(); err != nil { // pages of a mapping that were written out after close
			fs.log.Warn("a write failed after its file was closed", "inode", f.Ino, "error", err)
		}
	}
	fs.Locks.Release(&h.Locks, willWait)
	fs.endIntent(h)
	fs.unregisterHandle(h)
	fs.files.remove(f)
}

// lastOpenAttr holds a file's attributes as of its last open.
type lastOpenAttr struct {
	mu    sync.Mutex
	valid bool
	attr  contents.Attr
}

// update stores a and reports whether it equals the previous value, ignoring the atime.
func (s *lastOpenAttr) update(a contents.Attr) bool {
	a.Atime = 0
	a.First = false
	s.mu.Lock()
	defer s.mu.Unlock()
	same := s.valid && s.attr == a
	s.valid = true
	s.attr = a
	return same
}
