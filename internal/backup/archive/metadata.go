package archive

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/namespace"
)

// setMetadata gives the file at a path the owner, times, extended attributes and permissions of an inode. It sets all
// that it can, and returns the first error. What only root may set is no error for another user.
//
// The permissions depend on the rest. If the file has another group, or lacks its ACL, the same bits would open it to
// users who could not read the original. So setMetadata takes those bits away (BA4).
func (e *extraction) setMetadata(path string, n *entry, inode node) error {
	mode, hasGroup, failure := setOwner(path, inode) // first, because it clears the set-user-ID bit and capabilities

	atime, mtime, _ := inode.file.Times(inode.Atime, inode.Mtime, inode.Ctime)
	times := []unix.Timespec{unix.NsecToTimespec(atime), unix.NsecToTimespec(mtime)}
	err := unix.UtimesNanoAt(unix.AT_FDCWD, path, times, unix.AT_SYMLINK_NOFOLLOW)
	failure = cmp.Or(failure, os.NewSyscallError("set the times", err))

	xattrs, _ := namespace.ListXattr(e.then, n.ino) // the inode exists
	for _, xattr := range slices.Backward(xattrs) { // user.* needs the permission that the ACL may take away
		value, _ := namespace.GetXattr(e.then, n.ino, xattr)
		err := errs.Wrap(errs.NotPermitted, unix.EPERM, "set the group that the ACL is for")
		if xattr != vfs.ACLAccess || hasGroup {
			err = os.NewSyscallError("set "+xattr, unix.Lsetxattr(path, xattr, value, 0))
		}
		if err != nil && xattr == vfs.ACLAccess {
			mode &^= unix.S_IRWXG | unix.S_IRWXO
		}
		if errors.Is(err, unix.EPERM) && os.Geteuid() != 0 {
			e.chain.warn(errs.Wrap(errs.NotPermitted, err, "%q", n.path()))
		} else {
			failure = cmp.Or(failure, err)
		}
	}
	if inode.Type() == namespace.Symlink {
		return failure
	}
	err = unix.Chmod(filepath.Clean(path), mode) // an ACL may have denied the search for "."
	return cmp.Or(failure, os.NewSyscallError("set the permissions", err))
}

// setOwner sets the owner and the group as far as the caller may. It returns the permissions that are safe then.
func setOwner(path string, inode node) (mode uint32, hasGroup bool, _ error) {
	mode = inode.Mode & namespace.ModePerm
	err := unix.Lchown(path, int(inode.UID), int(inode.GID))
	if err == nil {
		return mode, true, nil
	}
	if !inode.IsDir() { // the file would run as the caller
		mode &^= unix.S_ISUID | unix.S_ISGID
	}
	hasGroup = unix.Lchown(path, -1, int(inode.GID)) == nil
	if !hasGroup {
		common := mode >> 3 & mode & unix.S_IRWXO // what both the group and all others had
		mode = mode&^(unix.S_IRWXG|unix.S_IRWXO) | common<<3 | common
	}
	if os.Geteuid() != 0 {
		return mode, hasGroup, nil
	}
	return mode, hasGroup, os.NewSyscallError("set the owner", err) // as on NFS with root_squash
}
