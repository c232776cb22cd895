package fusefs

import (
	"context"
	"math"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/kcache"
	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/namespace"
)

// GetAttr is stat(2). The kernel also sends the request before it checks permissions.
func (f *filesystem) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) (code fuse.Status) {
	n, err := f.node(in.NodeId)
	if err != nil {
		return f.toStatus("getattr", err)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	if a, ok := f.permissionAttr(ctx, n); ok {
		f.fillAttr(n, &a, &out.Attr)
		return fuse.OK // without a term
	}
	ctx.Impatient = f.cache.PagesOut(in.Pid) || f.cache.Revalidates(in.Pid)
	before := f.fs.Changes.Current()
	open := in.Flags()&fuse.FUSE_GETATTR_FH != 0 // sent before a read or a seek to the end
	a, err := f.attr(ctx, n, &out.Attr)
	// The kernel would take any read beyond LostSize for the end of a file that was open before its loss.
	if err == nil && open && a.Lost {
		err = contents.ErrLost
	}
	if err != nil {
		return f.toStatus("getattr", err)
	}
	if !n.live() {
		valid, err := f.authorizeStat(ctx, n, &out.Attr)
		out.SetTimeout(valid)
		return f.toStatus("getattr", err)
	}
	out.SetTimeout(f.cache.AttrTTL(&n.cached, &a, open, ctx.Thread, before))
	if open {
		if h := f.handles.get(in.Fh()); h != nil && f.fs.Atimes.RecordFileRead(h.file, &a) {
			out.SetTimeout(0)
		}
	}
	return fuse.OK
}

// permissionAttr answers a GETATTR without a round trip, if the kernel wants the attributes only for
// a permission check. The times and the size in the result may be out of date.
//
// The kernel checks each directory on a path, and the request looks like that of stat(2). Only the
// caller's system call tells the two apart. No permission depends on that guess: a directory's mode
// and owner are current in any case, because the mount has a lease on them.
func (f *filesystem) permissionAttr(ctx *state.Caller, n *node) (_ vfs.Attr, ok bool) {
	if !n.live() {
		return vfs.Attr{}, false
	}
	if a, ok := f.cache.CreatedAttr(&n.cached, ctx.Thread); ok {
		return a, true
	}
	hidden := func() bool { return proc.SyscallOf(ctx.Thread).HidesAttrs() }
	inode, ok := f.reads.DirPermissions(ctx, n.file().LeaseDir(), n.file().Ino, hidden)
	if !ok {
		return vfs.Attr{}, false
	}
	return f.fs.Merge(n.file(), &inode, contents.Attr{}), true
}

// Statx is statx(2). The kernel sends it only if the caller wants the birth time, and GETATTR
// otherwise.
func (f *filesystem) Statx(cancel <-chan struct{}, in *fuse.StatxIn, out *fuse.StatxOut) (code fuse.Status) {
	n, err := f.node(in.NodeId)
	if err != nil {
		return f.toStatus("statx", err)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	var a fuse.Attr
	inode, err := f.attr(ctx, n, &a)
	if err != nil {
		return f.toStatus("statx", err)
	}
	if !n.live() {
		valid, err := f.authorizeStat(ctx, n, &a)
		if err != nil {
			return f.toStatus("statx", err)
		}
		out.SetTimeout(valid)
	}
	fillStatx(&a, &out.Statx)
	if inode.Btime != 0 {
		out.Mask |= unix.STATX_BTIME
		out.Btime.Sec, out.Btime.Nsec = splitTime(inode.Btime)
	}
	return fuse.OK
}

// fillStatx converts attributes to the form of statx(2).
func fillStatx(a *fuse.Attr, out *fuse.Statx) {
	out.Mask = unix.STATX_BASIC_STATS
	out.Ino = a.Ino
	out.Size = a.Size
	out.Blocks = a.Blocks
	out.Blksize = a.Blksize
	out.Mode = uint16(a.Mode)
	out.Nlink = a.Nlink
	out.Uid = a.Uid
	out.Gid = a.Gid
	out.RdevMajor = unix.Major(uint64(a.Rdev))
	out.RdevMinor = unix.Minor(uint64(a.Rdev))
	out.Atime = fuse.SxTime{Sec: a.Atime, Nsec: a.Atimensec}
	out.Mtime = fuse.SxTime{Sec: a.Mtime, Nsec: a.Mtimensec}
	out.Ctime = fuse.SxTime{Sec: a.Ctime, Nsec: a.Ctimensec}
}

// attr reads the attributes of any kind of node, and fills out with them. Those of a virtual node are only
// in out. After state.ErrGroupDown, the result has the inode.
func (f *filesystem) attr(ctx *state.Caller, n *node, out *fuse.Attr) (a vfs.Attr, err error) {
	if n.virtual() {
		return a, f.virtualAttr(ctx, n, out)
	}
	inode, err := f.inodeOf(ctx, n)
	if err != nil {
		return a, err
	}
	f.history.ApplySnapshotAttr(ctx, n.Node, &inode)
	if a, err = f.cache.Attr(ctx, &n.cached, &inode, kcache.ForStat); err != nil {
		a.Inode = inode
	} else {
		f.fillAttr(n, &a, out)
		out.Ino = f.history.InoOf(ctx, n.Node)
	}
	if err != nil || n.live() {
		return a, f.history.CheckRetained(ctx, n.Node, err)
	}
	version := 1 + int64(a.ContentsChanged)
	if n.verified.Load() == version {
		return a, f.history.RecheckRetained(ctx, n.Node)
	}
	if err = index.Outcome(ctx, f.history.CheckRetained(ctx, n.Node, nil)); err == nil {
		n.verified.Store(version)
	}
	return a, err
}

// inodeOf returns the inode of a live or historical node.
func (f *filesystem) inodeOf(ctx *state.Caller, n *node) (inode namespace.Inode, _ error) {
	if known := n.inode.Load(); known != nil {
		return *known, nil
	}
	r, err := f.forTraversal(ctx, n)
	if err != nil {
		return inode, err
	}
	if inode, err = namespace.Stat(r, n.Ino); err != nil {
		return inode, f.history.CheckRetained(ctx, n.Node, n.file().StaleIfMissing(err))
	}
	if !n.live() { // if it was read too late, CheckRetained fails from now on
		n.inode.Store(new(inode))
	}
	return inode, nil
}

// LostSize is the st_size of a file whose contents were lost with their last replica. Its st_blocks
// is 0.
const LostSize = contents.LostSize

// fillAttr converts attributes to the form of a reply. The inode number is that of a live node.
func (f *filesystem) fillAttr(n *node, a *vfs.Attr, out *fuse.Attr) {
	n.cached.Owner.Sent(a.UID, a.GID)
	*out = fuse.Attr{
		Ino: uint64(n.Ino), Mode: a.Mode, Nlink: a.Nlink, Owner: fuse.Owner{Uid: a.UID, Gid: a.GID},
		Rdev: a.Rdev, Blksize: blockSize,
	}
	switch a.Type() {
	case namespace.Regular:
		n.cached.Size.Offered(a.Size)
		out.Size = uint64(a.Size)
		out.Blocks = f.cache.Blocks(&n.cached, a)
	case namespace.Symlink:
		out.Size = uint64(len(a.Target))
	case namespace.Directory:
		out.Size = directorySize
		out.Blocks = directorySize / 512
	}
	out.Atime, out.Atimensec = splitTime(a.Atime)
	out.Mtime, out.Mtimensec = splitTime(a.Mtime)
	out.Ctime, out.Ctimensec = splitTime(a.Ctime)
}

// blockSize is st_blksize, the preferred I/O size.
const blockSize = 128 << 10

// directorySize is the nominal st_size of directories.
const directorySize = 4096

// splitTime converts Unix nanoseconds, which may be negative, to seconds and nanoseconds.
func splitTime(t int64) (sec uint64, nsec uint32) {
	s := t / 1e9
	ns := t % 1e9
	if ns < 0 {
		s--
		ns += 1e9
	}
	return uint64(s), uint32(ns)
}

// joinTime is the inverse of splitTime. It clamps times to the range of int64.
func joinTime(sec uint64, nsec uint32) int64 {
	const maxSec = math.MaxInt64/int64(1e9) - 1
	return max(-maxSec, min(int64(sec), maxSec))*1e9 + int64(min(nsec, 1e9-1))
}

// SetAttr is chmod, chown, truncate and utimensat.
func (f *filesystem) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) (code fuse.Status) {
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	if f.cache.Revalidates(in.Pid) {
		return f.toStatus("setattr", f.revalidateSize(ctx, in.NodeId, &out.Attr))
	}
	if served, err := f.serveCleanup(ctx, in, &out.Attr); served {
		return f.toStatus("setattr", err)
	}
	n, err := f.mutableFile(ctx, in.NodeId, in.Valid&fuse.FATTR_SIZE != 0)
	if err != nil {
		return f.toStatus("setattr", err)
	}
	change := f.attrChange(in)
	if f.isEmptyChown(in, n) {
		change.EmptyChown = true
		change.KillPrivileges = true
	}
	change.Authorize = func(c vfs.AttrChange, r index.Reader, inode namespace.Inode) (bool, error) {
		if c.EmptyChown {
			return false, f.authorizeEmptyChown(ctx, &inode)
		}
		return f.recheckOwner(ctx, n, &c, r, inode)
	}
	f.cache.ExpectSizeReply(&n.cached)
	truncates := change.SetSize
	endTruncation := func() {}
	if truncates {
		endTruncation = n.cached.BeginTruncation(in.Pid)
	}
	p := f.fs.SetAttr(ctx, n.file(), change)
	if truncates {
		n.cached.NoteSize(max(change.Size, 0))
	}
	return answer[vfs.Attr, fuse.AttrOut]{
		what: "setattr",
		fill: func(_ context.Context, a vfs.Attr, err error, out *fuse.AttrOut) error {
			endTruncation()
			if err != nil {
				return err
			}
			f.fillAttr(n, &a, &out.Attr)
			if !truncates && n.cached.SizeReplyMayWait() {
				return errRetry
			}
			n.cached.NoteSize(a.Size) // the kernel always accepts the size in this reply
			if truncates {
				n.cached.AcceptSize(a.Size)
			}
			n.cached.Owner.Accepted(a.UID, a.GID)
			return nil
		},
		retry: func(ctx *state.Caller, out *fuse.AttrOut) error {
			out.Size = uint64(f.cache.SizeForReply(ctx, &n.cached, int64(out.Size)))
			if ctx.ReadErr() == nil {
				n.cached.Owner.Accepted(out.Uid, out.Gid)
			}
			return nil
		},
		undo: func(vfs.Attr, *fuse.AttrOut) { n.cached.Owner.Doubt() },
	}.send(f, ctx, &in.InHeader, p, out)
}

// attrChange converts a SETATTR request.
func (f *filesystem) attrChange(in *fuse.SetAttrIn) vfs.AttrChange {
	has := func(bit uint32) bool { return in.Valid&bit != 0 }
	time := func(given, now uint32, sec uint64, nsec uint32) contents.Time {
		switch {
		case has(now):
			return contents.Time{Kind: contents.TimeNow}
		case has(given):
			return contents.Time{Kind: contents.TimeAt, At: joinTime(sec, nsec)}
		}
		return contents.Time{}
	}
	c := vfs.AttrChange{
		SetMode: has(fuse.FATTR_MODE), SetUID: has(fuse.FATTR_UID), SetGID: has(fuse.FATTR_GID),
		SetSize: has(fuse.FATTR_SIZE),
		Mode:    in.Mode, UID: in.Uid, GID: in.Gid, Size: int64(in.Size),
		Atime: time(fuse.FATTR_ATIME, fuse.FATTR_ATIME_NOW, in.Atime, in.Atimensec),
		Mtime: time(fuse.FATTR_MTIME, fuse.FATTR_MTIME_NOW, in.Mtime, in.Mtimensec),

		KillPrivileges: has(fuse.FATTR_KILL_SUIDGID),
	}
	if fh, ok := in.GetFh(); ok {
		if h := f.handles.file(fh); h != nil && uint64(h.n.id) == in.NodeId {
			c.Handle = h.file
		}
	}
	return c
}

// revalidateSize serves the SETATTR by which kcache tells the kernel a file's size. It changes nothing.
func (f *filesystem) revalidateSize(ctx *state.Caller, id uint64, out *fuse.Attr) error {
	n, err := f.node(id)
	if err == nil {
		err = f.cache.BeginRevalidation(ctx)
	}
	if err == nil {
		ctx.Impatient = true // the kernel holds the inode's lock, which an unlink needs too
		_, err = f.attr(ctx, n, out)
	}
	if err == nil {
		n.cached.Owner.Accepted(out.Uid, out.Gid)
	}
	return err
}
