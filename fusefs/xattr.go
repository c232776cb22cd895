package fusefs

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// SetXAttr is setxattr(2).
func (f *filesystem) SetXAttr(
	cancel <-chan struct{}, in *fuse.SetXAttrIn, attr string, data []byte,
) (code fuse.Status) {
	if uint32(len(data)) < in.Size {
		return fuse.EINVAL // truncated request
	}
	if !knownXattr(attr) {
		return f.toStatus("setxattr", errs.NotSupported)
	}
	flags := namespace.XattrFlags(in.Flags) & (namespace.XattrCreate | namespace.XattrReplace)
	if in.SetXAttrFlags&fuse.SETXATTR_ACL_KILL_SGID != 0 {
		flags |= namespace.XattrKillSetgid
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	if isACL(attr) {
		if killSetgid, err := f.recheckAsChmod(ctx, in.NodeId); err != nil {
			return f.toStatus("setxattr", err)
		} else if killSetgid {
			flags |= namespace.XattrKillSetgid
		}
	}
	return f.sendStatus("setxattr", ctx, &in.InHeader, f.changeInode(ctx, in.NodeId, func(ino ids.Ino) namespace.Op {
		return namespace.SetXattr{Ino: ino, Name: attr, Value: data[:in.Size], Flags: flags}
	}))
}

// knownXattr reports whether an attribute is in a supported xattr(7) namespace.
func knownXattr(name string) bool {
	for _, prefix := range [...]string{"user.", "security.", "trusted."} {
		if strings.HasPrefix(name, prefix) && len(name) > len(prefix) {
			return true
		}
	}
	return isACL(name)
}

func isACL(name string) bool { return name == namespace.ACLAccess || name == namespace.ACLDefault }

// RemoveXAttr is removexattr(2).
func (f *filesystem) RemoveXAttr(cancel <-chan struct{}, h *fuse.InHeader, attr string) (code fuse.Status) {
	if !knownXattr(attr) {
		return f.toStatus("removexattr", errs.NotSupported)
	}
	if f.cache.Revalidates(h.Pid) { // its chown(2) must not remove the file's capabilities
		return fuse.OK
	}
	ctx := f.caller(cancel, h)
	defer f.end(ctx, &code)
	if isACL(attr) {
		if _, err := f.recheckAsChmod(ctx, h.NodeId); err != nil {
			return f.toStatus("removexattr", err)
		}
	}
	p := f.changeInode(ctx, h.NodeId, func(ino ids.Ino) namespace.Op {
		return namespace.RemoveXattr{Ino: ino, Name: attr}
	})
	return answer[none, none]{
		what: "removexattr",
		fill: func(_ context.Context, _ none, err error, _ *none) error {
			if isACL(attr) && errs.KindOf(err) == errs.NoAttribute {
				return nil // as on other filesystems, removing a missing ACL succeeds
			}
			return err
		},
	}.send(f, ctx, h, p, nil)
}

// GetXAttr is getxattr(2).
func (f *filesystem) GetXAttr(
	cancel <-chan struct{}, h *fuse.InHeader, attr string, dest []byte,
) (_ uint32, code fuse.Status) {
	n, err := f.node(h.NodeId)
	if err != nil {
		return 0, f.toStatus("getxattr", err)
	}
	if !knownXattr(attr) {
		return 0, f.toStatus("getxattr", errs.NotSupported)
	}
	// The kernel asks for the ACL of a historical directory whenever somebody other than its owner uses it.
	if inode := n.inode.Load(); inode != nil && inode.XattrBytes == 0 && attr == namespace.ACLAccess {
		return 0, status(errs.NoAttribute)
	}
	// @history shows its directory's access ACL, because the mode bits alone would grant too much.
	if n.virtual() && attr != namespace.ACLAccess || n.IsSnapshotDir() && attr == namespace.ACLAccess {
		return 0, f.toStatus("getxattr", errs.NoAttribute)
	}
	ctx := f.caller(cancel, h)
	defer f.end(ctx, &code)
	if strings.HasPrefix(attr, "user.") { // these take read permission, see xattr(7)
		if err := f.history.Viewer(ctx).Authorize(n.Node, namespace.MayRead); err != nil {
			return 0, f.toStatus("getxattr", err)
		}
	}
	r, err := f.xattrState(ctx, n, attr)
	if err != nil {
		return 0, f.toStatus("getxattr", err)
	}
	value, err := readXattr(r, n, attr)
	if err = f.history.CheckRetained(ctx, n.Node, n.file().StaleIfMissing(err)); err != nil {
		return 0, f.toStatus("getxattr", err)
	}
	return copyXattr(dest, string(value))
}

// xattrState is forTraversal for a caller that reads one extended attribute. The kernel asks for a
// directory's ACL within a permission check, and for a file's capabilities before a write.
func (f *filesystem) xattrState(ctx index.Scope, n *node, name string) (index.Reader, error) {
	if n.live() {
		if r := f.reads.XattrState(ctx, n.file().LeaseDir(), n.file().Ino, name); r != nil {
			return r, nil
		}
	}
	return f.forTraversal(ctx, n)
}

// readXattr is like namespace.GetXattr, but reads only the inode if that has no
// attributes, so that the kernel's query for the ACL of the root needs no quorum; see forTraversal.
func readXattr(r index.Reader, n *node, name string) ([]byte, error) {
	inode, err := namespace.Stat(r, n.Ino)
	if err != nil || inode.XattrBytes == 0 {
		return nil, cmp.Or[error](err, errs.NoAttribute)
	}
	return namespace.GetXattr(r, n.Ino, name)
}

// ListXAttr is listxattr(2).
func (f *filesystem) ListXAttr(cancel <-chan struct{}, h *fuse.InHeader, dest []byte) (_ uint32, code fuse.Status) {
	n, err := f.node(h.NodeId)
	if err != nil {
		return 0, f.toStatus("listxattr", err)
	}
	if n.virtual() {
		return 0, fuse.OK
	}
	ctx := f.caller(cancel, h)
	defer f.end(ctx, &code)
	r, err := f.reads.InodeState(ctx, n.file())
	if err != nil {
		return 0, f.toStatus("listxattr", err)
	}
	names, err := namespace.ListXattr(r, n.Ino)
	if err = f.history.CheckRetained(ctx, n.Node, n.file().StaleIfMissing(err)); err != nil {
		return 0, f.toStatus("listxattr", err)
	}
	if n.IsSnapshotDir() {
		names = slices.DeleteFunc(names, func(name string) bool { return name == namespace.ACLAccess })
	}
	isTrusted := func(name string) bool { return strings.HasPrefix(name, "trusted.") }
	if slices.ContainsFunc(names, isTrusted) {
		if creds := ctx.Credentials(); !creds.Capable(unix.CAP_SYS_ADMIN) {
			names = slices.DeleteFunc(names, isTrusted) // unreadable, so tools that copy attributes would fail
		}
	}
	var list strings.Builder
	for _, name := range names {
		list.WriteString(name)
		list.WriteByte(0)
	}
	return copyXattr(dest, list.String())
}

// copyXattr copies value to dest, or returns the required size and ERANGE.
func copyXattr(dest []byte, value string) (uint32, fuse.Status) {
	if len(value) > len(dest) {
		return uint32(len(value)), fuse.Status(syscall.ERANGE)
	}
	return uint32(copy(dest, value)), fuse.OK
}
