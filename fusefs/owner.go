package fusefs

import (
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/namespace"
)

// After a chown(2) on another mount, the kernel may check a change against the former user and group; see
// kcache.KernelOwner. Only then are its checks repeated here, because credentials are slow to read.

var errOwnerChanged = errs.New(errs.Stale, "the file's owner has changed, and the caller cannot be identified")

// recheckOwner fails if the caller may not make a change to an inode, which was read from r. It also reports
// whether the new mode must lose the set-group-ID bit.
func (f *filesystem) recheckOwner(
	ctx *state.Caller, n *node, c *vfs.AttrChange, r index.Reader, inode namespace.Inode,
) (killSetgid bool, err error) {
	probably, certainly := n.cached.Owner.Matches(&inode)
	if certainly {
		return false, nil
	}
	creds := f.cfg.credentialsOf(ctx.Thread)
	identified := creds.Identified
	if !identified {
		creds = ctx.Sender()
	}
	killSetgid, err = mayChangeAttrs(&creds, c, namespace.PermissionOf(r, n.Ino, &inode))
	switch {
	case identified || !killSetgid && err == nil:
		return killSetgid, err
	case probably || creds.Is(0): // only the kernel knows the caller's groups and capabilities
		return false, nil
	}
	return false, errOwnerChanged // the kernel repeats a call with a path, after a new lookup
}

// recheckAsChmod is recheckOwner for a change of an ACL or of inode flags, which follows the rules of chmod(2).
func (f *filesystem) recheckAsChmod(ctx *state.Caller, id uint64) (killSetgid bool, _ error) {
	n, err := f.mutableNode(ctx, id)
	if err != nil {
		return false, err
	}
	r, err := f.reads.InodeState(ctx, n.file())
	if err != nil {
		return false, err
	}
	inode, err := namespace.Stat(r, n.Ino)
	if err != nil {
		return false, n.file().StaleIfMissing(err)
	}
	return f.recheckOwner(ctx, n, &vfs.AttrChange{SetMode: true, Mode: inode.Mode}, r, inode)
}

// isEmptyChown reports whether a request comes from chown(2) with -1 for both the user and the group.
// Like any chown, that call clears the privileges of a program and updates the ctime.
//
// The request has no attributes at all. The kernel sends the same request before a write to a privileged
// program, and a write by root must keep the set-user-ID bit. So while the file is open for writing, only the
// system call tells the two apart. If the call cannot be read, the request changes nothing. That is safe:
// a write clears privileges by itself, and such a chown leaves the owner and the contents as they were.
func (f *filesystem) isEmptyChown(in *fuse.SetAttrIn, n *node) bool {
	if in.Valid&^fuse.FATTR_KILL_SUIDGID != 0 {
		return false
	}
	return !f.handles.hasWriter(n) || proc.SyscallOf(in.Pid).Chowns()
}

// authorizeEmptyChown fails if an empty chown would change the mode of another user's file. On FUSE the
// kernel omits this check, because the kernel leaves the mode to the server.
func (f *filesystem) authorizeEmptyChown(ctx *state.Caller, inode *namespace.Inode) error {
	if inode.IsDir() || inode.Mode&(namespace.ModeSetuid|namespace.ModeSetgid) == 0 {
		return nil
	}
	who := f.cfg.credentialsOf(ctx.Thread)
	if !who.Identified {
		who = ctx.Sender()
		if who.Is(0) {
			return nil
		}
	}
	keepsMode := inode.Mode&(namespace.ModeSetuid|unix.S_IXGRP) == 0 && slices.Contains(who.Groups, inode.GID)
	if keepsMode || who.Is(inode.UID) || who.CapableOver(unix.CAP_FOWNER, inode.UID, inode.GID) {
		return nil
	}
	return errs.NotPermitted
}

// mayChangeAttrs has the rules of may_setattr and setattr_prepare in Linux's fs/attr.c.
func mayChangeAttrs(who *state.Credentials, c *vfs.AttrChange, p namespace.Permission) (killSetgid bool, _ error) {
	capable := func(capability int) bool { return who.CapableOver(capability, p.UID, p.GID) }
	gid := p.GID
	if c.SetGID {
		gid = c.GID
	}
	owns := who.Is(p.UID)
	inGroup := slices.Contains(who.Groups, gid)
	if (c.SetUID && (!owns || c.UID != p.UID) || c.SetGID && (!owns || gid != p.GID && !inGroup)) &&
		!capable(unix.CAP_CHOWN) {
		return false, errs.NotPermitted
	}
	switch {
	case owns:
	case who.Identified && who.CapableOver(unix.CAP_FOWNER, p.UID, who.Groups[len(who.Groups)-1]):
		// This capability counts even if the file's group is not mapped.
	case c.SetMode:
		return false, errs.NotPermitted
	case c.SetSize: // the times are a side effect
	case c.Atime.Kind == contents.TimeNow && c.Mtime.Kind == contents.TimeNow:
		if !capable(unix.CAP_DAC_OVERRIDE) && (!who.Identified || !p.Allows(who.UID, who.Groups, unix.W_OK)) {
			return false, errs.AccessDenied
		}
	case c.Atime.Kind != contents.TimeOmit || c.Mtime.Kind != contents.TimeOmit:
		return false, errs.NotPermitted
	}
	return c.SetMode && c.Mode&namespace.ModeSetgid != 0 && !inGroup && !capable(unix.CAP_FSETID), nil
}
