package fusefs

import (
	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
)

// If a direct write beyond the end of a file fails, the kernel truncates the file to the size that
// it has cached (fuse_do_truncate in Linux's fs/fuse/file.c). That is a cleanup. It is meant to
// remove the pieces that have succeeded. But the cached size may be old, and the cleanup would then
// also remove what other mounts have written and synced. So no cleanup takes effect (U40).
//
// A cleanup is the same SETATTR as that of ftruncate(2), bit for bit. Nor need a failed WRITE
// precede it: a write from a bad address fails before its first request
// (findings/fuse-failed-write-truncates.sh). Two things do always hold. A cleanup names the size
// that the kernel has, and the kernel ignores an error in the reply. So the rule is:
//
//	A truncation through a handle, to a size that the kernel may have, does not change the file.
//
// The rule covers every handle, because fcntl(2) sets O_DIRECT without a request.
//
// If the file has that size, the request succeeds. Otherwise it fails with EINTR, and the mount
// tells the kernel the true size. The repetition of an ftruncate(2) then names another size than
// the kernel's, and takes effect. A further cleanup names the new size, and again does nothing.
//
// The caller's system call makes the rule unnecessary where the mount can see that call. So only
// programs that are hidden from the mount ever get the error, and io_uring. For their sake, package
// kcache keeps the sizes that the kernel may have few (kcache.Cache.MayHaveSize).
//
// The pieces that have succeeded thus stay, although the program gets an error and no count. If the
// program repeated an append, the file would have those pieces twice. So the rest of such an append
// becomes a gap of its handle, and further appends fail (gap.go in package vfs).

// serveCleanup answers a SETATTR that may be a cleanup. served is false for any other SETATTR.
//
// serveCleanup must precede every check that reports an error only once, such as that for lost
// calls. The kernel would discard the error.
func (f *filesystem) serveCleanup(ctx *state.Caller, in *fuse.SetAttrIn, out *fuse.Attr) (served bool, _ error) {
	const truncationByHandle = fuse.FATTR_SIZE | fuse.FATTR_FH | fuse.FATTR_LOCKOWNER
	if in.Valid&^fuse.FATTR_KILL_SUIDGID != truncationByHandle {
		return false, nil
	}
	h := f.handles.writable(in.Fh)
	if h == nil {
		return false, nil
	}
	cut := h.pieces.endWrite(&h.n.cached.Size)
	size := int64(in.Size)
	call := proc.SyscallOf(in.Pid)
	if call.Truncates() || !call.Writes() && !f.cache.MayHaveSize(ctx, &h.n.cached, size) {
		return false, nil
	}
	// The kernel's size is usually the offset at which the failed write began. But a GETATTR or a notification
	// may have raised that size between two pieces.
	if cut.Appends && (size != cut.From || h.n.cached.Size.MayBeOffered(size)) {
		h.file.AddGap(cut.From, cut.To)
	}
	if call.Writes() {
		f.cache.RefuseSize(ctx, &h.n.cached, size)
		return true, errSizeOutOfDate
	}
	f.cache.ExpectSizeReply(&h.n.cached)
	inode, err := f.inodeOf(ctx, h.n)
	if err != nil {
		return true, err
	}
	a, err := f.fs.Attr(ctx, h.n.file(), &inode)
	if err != nil {
		return true, err
	}
	if a.Size != size {
		if canShrink := f.cache.RefuseSize(ctx, &h.n.cached, size); size > a.Size && !canShrink {
			return true, errUnclearTruncation // a repetition would fail too
		}
		return true, errSizeOutOfDate
	}
	f.fillAttr(h.n, &a, out)
	h.n.cached.NoteSize(size)
	h.n.cached.Owner.Doubt()
	return true, nil
}

var (
	errSizeOutOfDate     = errs.New(errs.Interrupted, "the kernel's size of the file is out of date")
	errUnclearTruncation = errs.New(errs.Busy, "cannot tell a truncation from the kernel's cleanup after a failed write")
)
