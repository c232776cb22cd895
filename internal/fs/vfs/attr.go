package vfs

import (
	"context"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Attr holds the attributes of an inode as this mount shows them.
type Attr struct {
	// The times of Inode are merged with the times in the data shard, and with this mount's pending
	// atime updates.
	namespace.Inode

	// These are set for regular files.
	Size  int64
	Bytes int64 // stored, without holes
	Lost  bool  // see contents.Attr
	// ContentsChanged is the time of the last change in the data shard, by the clock of the shard's
	// group. In contrast, Ctime may come from the clock of the namespace's group.
	ContentsChanged hlc.Timestamp
}

// Attr returns the attributes of a file whose inode has been read from the namespace.
func (fs *FS) Attr(ctx index.Scope, f *File, inode *namespace.Inode) (Attr, error) {
	return fs.attr(ctx, f, inode, (*FileReader).FileAttr)
}

// EntryAttr is like Attr for a live file, with the limits of FileReader.EntryAttr.
func (fs *FS) EntryAttr(ctx index.Scope, f *File, inode *namespace.Inode) (Attr, error) {
	return fs.attr(ctx, f, inode, (*FileReader).EntryAttr)
}

// attr is Attr. read returns the data shard's part of the attributes.
func (fs *FS) attr(
	ctx index.Scope, f *File, inode *namespace.Inode,
	read func(*FileReader, context.Context, *File) (contents.Attr, error),
) (Attr, error) {
	if inode.Type() != namespace.Regular {
		return fs.Merge(f, inode, contents.Attr{}), nil
	}
	f.NoteInode(inode)
	data, err := read(fs.Reads, ctx, f)
	if err != nil {
		return Attr{}, err
	}
	return fs.Merge(f, inode, data), nil
}

// Merge combines the attributes from the namespace with those from the data shard. It does not block.
func (fs *FS) Merge(f *File, inode *namespace.Inode, data contents.Attr) Attr {
	f.NoteInode(inode)
	a := Attr{Inode: *inode}
	a.Ctime = inode.ChangeTime()
	a.Btime = inode.BirthTime()
	if inode.Type() == namespace.Regular {
		a.Size = data.Size
		a.Bytes = data.Bytes
		a.Lost = data.Lost
		a.ContentsChanged = hlc.Timestamp(data.Ctime)
		a.Atime, a.Mtime, a.Ctime = data.Times(a.Atime, a.Mtime, a.Ctime)
	}
	if f.Live() {
		a.Atime = fs.Atimes.localAtime(f, a.Atime, a.Ctime)
	}
	return a
}

// An AttrChange is what chmod(2), chown(2), truncate(2) or utimensat(2) asks for.
type AttrChange struct {
	SetMode, SetUID, SetGID, SetSize bool
	Mode, UID, GID                   uint32
	Size                             int64
	Atime, Mtime                     contents.Time

	KillPrivileges bool    // the caller may not keep the set-user-ID bit and the like
	EmptyChown     bool    // chown(2) with neither a user nor a group
	Handle         *Handle // of ftruncate(2); otherwise nil

	// Authorize, if set, may refuse the change or clear the set-group-ID bit of Mode. It is a
	// callback so that it can use the inode that SetAttr reads anyway. A separate read would cost a
	// client a round trip.
	Authorize func(AttrChange, index.Reader, namespace.Inode) (killSetgid bool, _ error)
}

func (c *AttrChange) setsTimes() bool {
	return c.Atime.Kind != contents.TimeOmit || c.Mtime.Kind != contents.TimeOmit
}

// SetAttr changes some attributes of a live file. The outcome has all attributes after the change.
//
// The namespace stores the mode and the owner, and the data shard stores a regular file's size and
// times. So a change has up to three steps: the inode, the size and the times. SetAttr waits for
// each step itself, except that it may leave the last step pending.
func (fs *FS) SetAttr(ctx *state.Caller, f *File, c AttrChange) Pending[Attr] {
	inode, names, err := fs.prepareAttrChange(ctx, f, &c)
	if err != nil {
		return Failed[Attr](err)
	}
	regular := inode.Type() == namespace.Regular
	times := regular && c.setsTimes()
	sub := ids.Namespace
	op := []byte(nil)
	if names.Valid != 0 {
		op = names.Encode()
		if res, queued, err := fs.queue(ctx, outbox.Step{Op: names}); queued {
			if inode, err = fs.inodeAfter(f, inode, sub, op, res, err); err != nil {
				return Failed[Attr](err)
			}
			op = nil
		}
	}
	if op != nil && (c.SetSize || times) {
		if inode, err = fs.changeAttrs(ctx, f, inode, sub, op); err != nil {
			return Failed[Attr](err)
		}
		op = nil
	}
	if c.SetSize {
		if err := fs.truncate(ctx, f, c.Handle, c.Size); err != nil {
			return Failed[Attr](err)
		}
	}
	if times && !fs.queueTimes(ctx, f, &c) {
		sub = fs.store.DataShard(f.Ino)
		op = timesOp(f, &c)
	}
	// The outcome includes the file's size, which a pending step takes from the shard's applied
	// state. The delivery of an operation in another group does not make that state current. So
	// leave the step pending only if there is no size, if one local replica has both subgroups, or
	// if the shard is current already.
	if op != nil && (!regular || fs.isColocated(f) || f.Idle() && fs.store.CanReadLatest(fs.store.DataShard(f.Ino))) {
		return fs.startAttrChange(ctx, f, inode, sub, op)
	}
	if op != nil {
		if inode, err = fs.changeAttrs(ctx, f, inode, sub, op); err != nil {
			return Failed[Attr](err)
		}
	}
	return finished(fs.Attr(ctx, f, &inode))
}

// prepareAttrChange checks a change. It returns the inode, and the operation for the attributes that the
// namespace stores.
func (fs *FS) prepareAttrChange(
	ctx *state.Caller, f *File, c *AttrChange,
) (inode namespace.Inode, op namespace.SetAttr, err error) {
	read := fs.Reads.inode
	if c.SetSize {
		read = fs.Reads.currentInode // no lease covers the locks of running programs
	}
	r, inode, err := read(ctx, f)
	regular := inode.Type() == namespace.Regular
	switch {
	case err != nil:
	case c.SetSize && !regular:
		err = errs.New(errs.Invalid, "cannot truncate a non-regular file")
	case c.SetSize && (c.Size < 0 || c.Size > contents.MaxSize):
		err = errs.TooLarge
	default:
		err = maySet(&inode, c)
	}
	if err == nil && c.Authorize != nil {
		var killSetgid bool
		killSetgid, err = c.Authorize(*c, r, inode)
		if killSetgid {
			c.Mode &^= namespace.ModeSetgid
		}
	}
	if err == nil && c.SetSize && c.Handle == nil {
		err = fs.Locks.CheckNotRunning(ctx, f.Ino)
	}
	if err == nil && c.Atime.Kind != contents.TimeOmit {
		err = fs.Atimes.discard(ctx, f.Ino)
	}
	op = c.namespaceOp(f.Ino, regular)
	if err == nil && c.SetSize && namespace.Privileged(r, f.Ino, inode, namespace.AttrKillCaps) {
		op.Valid |= namespace.AttrKillCaps // see killCapabilities
	}
	if err == nil && c.KillPrivileges {
		var how namespace.AttrMask
		how, err = fs.rules.privilegesToKill(ctx, r, f.Ino, inode)
		op.Valid |= how
	}
	return inode, op, err
}

// namespaceOp returns the operation for the attributes that the namespace stores.
func (c *AttrChange) namespaceOp(ino ids.Ino, regular bool) namespace.SetAttr {
	op := namespace.SetAttr{Ino: ino, Mode: c.Mode & namespace.ModePerm, UID: c.UID, GID: c.GID}
	set := func(wanted bool, mask namespace.AttrMask) {
		if wanted {
			op.Valid |= mask
		}
	}
	set(c.SetMode, namespace.AttrMode)
	set(c.SetUID, namespace.AttrUID)
	set(c.SetGID, namespace.AttrGID)
	set(c.EmptyChown, namespace.AttrKillCaps) // this also updates the ctime
	if !regular {
		set(c.Atime.Kind == contents.TimeNow, namespace.AttrAtimeNow)
		set(c.Atime.Kind == contents.TimeAt, namespace.AttrAtime)
		set(c.Mtime.Kind == contents.TimeNow, namespace.AttrMtimeNow)
		set(c.Mtime.Kind == contents.TimeAt, namespace.AttrMtime)
		op.Atime = c.Atime.At
		op.Mtime = c.Mtime.At
	}
	return op
}

// timesOp returns the operation that sets the times of a regular file.
func timesOp(f *File, c *AttrChange) []byte {
	op := contents.SetTimes{Ino: f.Ino, Atime: c.Atime, Mtime: c.Mtime}.Encode()
	if !f.InRun() {
		op = contents.Begin(op) // the change must not alter the version of the previous write run
	}
	return op
}

// changeAttrs applies one operation of SetAttr, and returns the inode after it.
func (fs *FS) changeAttrs(
	ctx index.Scope, f *File, before namespace.Inode, sub ids.Subgroup, op []byte,
) (namespace.Inode, error) {
	res, err := fs.ops.do(ctx, sub, op)
	return fs.inodeAfter(f, before, sub, op, res, err)
}

// startAttrChange submits the last operation of SetAttr. The caller must ensure that the applied
// state of the file's data shard is current once the operation is delivered.
func (fs *FS) startAttrChange(
	ctx context.Context, f *File, before namespace.Inode, sub ids.Subgroup, op []byte,
) Pending[Attr] {
	return start(ctx, fs, sub, op, func(res state.Result, err error) (Attr, error) {
		ctx := index.NewScope(fs.ctx) // the handler of the request may have returned
		inode, err := fs.inodeAfter(f, before, sub, op, res, err)
		if err != nil {
			return Attr{}, err
		}
		var data contents.Attr
		if inode.Type() == namespace.Regular {
			data, _ = contents.Stat(fs.store.Applied(ctx, fs.store.DataShard(f.Ino)), f.Ino)
		}
		return fs.Merge(f, &inode, data), ctx.ReadErr()
	})
}

// inodeAfter returns a file's inode, given the outcome of an operation that changes its attributes.
func (fs *FS) inodeAfter(
	f *File, inode namespace.Inode, sub ids.Subgroup, op []byte, res state.Result, err error,
) (namespace.Inode, error) {
	if sub == ids.Namespace {
		fs.onOwnInodeChange(op)
	}
	if err == nil && sub == ids.Namespace {
		var changed namespace.InodeResult
		changed, err = namespace.DecodeInodeResult(res.Body)
		inode = changed.Inode
	}
	return inode, f.StaleIfMissing(err)
}

// truncate sets the size of a file. ftruncate(2) joins its handle's write run; truncate(2), which has no
// handle, is a run by itself.
func (fs *FS) truncate(ctx context.Context, f *File, h *Handle, to int64) error {
	if h == nil {
		h = &Handle{File: f}
		defer fs.closeRun(h, runWrote)
	}
	if err := fs.checkGap(ctx, h, to); err != nil {
		return err
	}
	sub := fs.store.DataShard(f.Ino)
	op := contents.Truncate{Ino: f.Ino, Size: to}
	for size := int64(-1); size != to; { // a fragmented file takes several operations
		res, err := fs.ops.do(ctx, sub, h.tagForRun(op.Encode()))
		if err != nil {
			return err
		}
		h.advanceRun(runWrote, res.Timestamp)
		op.Limit = contents.StepLimit // only the first step is larger; most files need no second step
		if size, err = contents.DecodeOffset(res.Body); err != nil {
			return err
		}
	}
	h.gap.Fill(to, contents.MaxSize)
	return nil
}
