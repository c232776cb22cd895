package fusefs

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// killPrivileges clears the setuid and setgid bits and the capabilities of a file that an
// unprivileged caller modifies. If it fails, the file must not be modified.
func (f *filesystem) killPrivileges(ctx context.Context, n *node, caller *fuse.Caller) error {
	if f.unprivileged(n) {
		return nil // avoids waiting for the delivery of earlier writes
	}
	names := f.attrLeases.epoch().namespaceOps
	r, err := f.reads.Newest(ctx)
	if err != nil {
		return err
	}
	inode, err := f.reads.Stat(ctx, r, n.ino)
	if err != nil {
		return staleIfMissing(n, err)
	}
	how, err := f.reads.privilegesToKill(ctx, r, inode, n.ino, *caller)
	if err != nil {
		return err
	}
	if how == 0 {
		if inode.Mode&namespace.ModeSetgid == 0 {
			n.mutableFile().unprivilegedAt.Store(names + 1) // otherwise each write would wait for the previous one
		}
		return nil
	}
	_, err = f.ops.do(ctx, ids.Namespace, namespace.SetAttr{Ino: n.ino, Valid: how}.Encode())
	f.pages.expireAttrs(n)
	return staleIfMissing(n, err)
}

// unprivileged reports whether a file is known, without blocking, to have nothing that
// killPrivileges would clear.
func (f *filesystem) unprivileged(n *node) bool {
	names := f.attrLeases.epoch().namespaceOps
	if n.file().unprivilegedAt.Load() == names+1 {
		return true
	}
	if !f.store.CanReadLatest(ids.Namespace) {
		return false
	}
	r := f.store.Applied(ids.Namespace)
	inode, err := namespace.Stat(r, n.ino)
	if err != nil || namespace.Privileged(r, n.ino, inode, namespace.AttrKillPriv|namespace.AttrKillSetgid) {
		return false
	}
	n.mutableFile().unprivilegedAt.Store(names + 1)
	return true
}

// privilegesToKill returns the mask that clears an inode's privileges when the caller modifies it,
// or 0 if it has none. Root and members of the group preserve a setgid bit that confers no
// privilege, as in setattr_should_drop_sgid in Linux's fs/attr.c.
func privilegesToKill(r index.Reader, ino ids.Ino, inode *namespace.Inode, caller *fuse.Caller) namespace.AttrMask {
	how := namespace.AttrKillPriv
	if inode.Mode&namespace.ModeSetgid != 0 && !mayKeepSetgid(caller, inode.GID) {
		how |= namespace.AttrKillSetgid
	}
	if !namespace.Privileged(r, ino, *inode, how) {
		return 0
	}
	return how
}

// privilegesToKill is the function of that name, with the waits of fetch.
func (sr *stateReader) privilegesToKill(
	ctx context.Context, r index.Reader, inode namespace.Inode, ino ids.Ino, caller fuse.Caller,
) (namespace.AttrMask, error) {
	return vfs.FetchNames(ctx, sr.store, func() (namespace.AttrMask, error) {
		return privilegesToKill(r, ino, &inode, &caller), nil
	})
}

// killUnlessRoot is killPrivileges for requests that do not say whether the caller has CAP_FSETID.
// It assumes that only root has.
func (f *filesystem) killUnlessRoot(ctx context.Context, n *node, caller *fuse.Caller) error {
	if f.unprivileged(n) || fsOwner(caller).Uid == 0 {
		return nil
	}
	return f.killPrivileges(ctx, n, caller)
}
