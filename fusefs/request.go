package fusefs

import (
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
)

// fsOwner returns the caller's filesystem user and group IDs. Kernels that support idmapped mounts
// send them only with requests that create an inode. Otherwise they come from /proc, and both are
// ids.UnknownUID for an unidentified caller.
func fsOwner(caller *fuse.Caller) fuse.Owner {
	if caller.Uid != ids.UnknownUID {
		return caller.Owner
	}
	c := proc.CredentialsOf(caller.Pid)
	if !c.Identified {
		return fuse.Owner{Uid: ids.UnknownUID, Gid: ids.UnknownUID}
	}
	return fuse.Owner{Uid: c.UID, Gid: c.Groups[len(c.Groups)-1]}
}

// mayKeepSetgid reports whether the caller may modify a file of group gid without clearing a setgid
// bit that confers no privilege.
func mayKeepSetgid(caller *fuse.Caller, gid uint32) bool {
	owner := fsOwner(caller)
	return owner.Uid == 0 || owner.Gid == gid || slices.Contains(proc.CredentialsOf(caller.Pid).Groups, gid)
}

// hasCapSysAdmin reports whether a thread has CAP_SYS_ADMIN, which trusted.* attributes require.
func hasCapSysAdmin(thread uint32) bool {
	c := proc.CredentialsOf(thread)
	return c.Capable(unix.CAP_SYS_ADMIN)
}

// isInterruptible reports whether a kind of request may fail with EINTR until it has submitted an operation.
// A READ that fills the page cache must not, because a page fault would turn the error into SIGBUS. Changes
// of names need not: they wait in the LOOKUP that precedes them.
func isInterruptible(opcode uint32) bool {
	switch opcode {
	case opLookup, opGetattr, opStatx, opReadlink, opGetxattr, opListxattr, opOpendir, opReaddir, opReaddirplus,
		opOpen, opLseek, opWrite, opSetattr, opFallocate, opCopyFileRange, opFlush, opFsync, opFsyncdir,
		opGetlk, opSetlk, opSetlkw:
		return true
	}
	return false
}

// caller returns the context of a request.
func (f *filesystem) caller(signal <-chan struct{}, h *fuse.InHeader) *vfs.Caller {
	mount := f.watched.contextOf(h.Unique, f.ctx)
	c := f.callers.New(mount, signal, vfs.Origin{Request: h.Unique, Thread: h.Pid, UID: h.Uid})
	c.SetInterruptible(isInterruptible(h.Opcode) && mount == f.ctx) // the loop answers a watched request
	return c
}

// authorOf returns the author of the changes that a request makes.
func (f *filesystem) authorOf(h *fuse.InHeader) ids.Author {
	return f.callers.New(f.ctx, nil, vfs.Origin{Thread: h.Pid, UID: h.Uid}).Author()
}
