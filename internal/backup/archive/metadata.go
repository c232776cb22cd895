package archive

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/namespace"
)

// setMetadata gives the file at a path the owner, times, extended attributes and permissions of an
// inode. It sets all that it can, and returns the first error. If the caller is not root, failing
// to set what only root may set is no error.
//
// The original mode is safe only together with the original group and ACL. With mode 0640 and the
// caller's group, the wrong group could read the file. And if a file has an ACL, the group bits of
// its mode are the ACL's mask, which without the ACL would become rights of the whole group. So
// setMetadata takes such bits away (BA4).
func (e *extraction) setMetadata(path string, n *entry, inode node) error {
	// The owner comes first, because chown(2) clears the set-user-ID bit and capabilities.
	mode, hasGroup, failure := setOwner(path, inode)

	atime, mtime, _ := inode.file.Times(inode.Atime, inode.Mtime, inode.Ctime)
	times := []unix.Timespec{unix.NsecToTimespec(atime), unix.NsecToTimespec(mtime)}
	err := unix.UtimesNanoAt(unix.AT_FDCWD, path, times, unix.AT_SYMLINK_NOFOLLOW)
	failure = cmp.Or(failure, os.NewSyscallError("set the times", err))

	xattrs, _ := namespace.ListXattr(e.then, n.ino) // the inode exists
	// In reverse order, user.* comes before system.posix_acl_access. Setting user.* needs write
	// permission, which the ACL may take away.
	for _, xattr := range slices.Backward(xattrs) {
		value, _ := namespace.GetXattr(e.then, n.ino, xattr)
		err := errs.Wrap(errs.NotPermitted, unix.EPERM, "set the group that the ACL is for")
		if xattr != namespace.ACLAccess || hasGroup {
			err = os.NewSyscallError("set "+xattr, unix.Lsetxattr(path, xattr, value, 0))
		}
		if err != nil && xattr == namespace.ACLAccess {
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
	// The path of a directory ends in "/.". Clean removes that ending, because the ACL may have
	// taken away the permission to search the directory.
	err = unix.Chmod(filepath.Clean(path), mode)
	return cmp.Or(failure, os.NewSyscallError("set the permissions", err))
}

// setOwner sets the owner and the group as far as the caller may. It returns the permissions that are safe then.
func setOwner(path string, inode node) (mode uint32, hasGroup bool, _ error) {
	mode = inode.Mode & namespace.ModePerm
	err := unix.Lchown(path, int(inode.UID), int(inode.GID))
	if err == nil {
		return mode, true, nil
	}
	// The file now belongs to the caller. With these bits, another user's program would run with
	// the caller's rights.
	if !inode.IsDir() {
		mode &^= unix.S_ISUID | unix.S_ISGID
	}
	hasGroup = unix.Lchown(path, -1, int(inode.GID)) == nil
	if !hasGroup {
		// With another group, any user may move between the classes group and other. So both
		// classes get only the rights that both had.
		common := mode >> 3 & mode & unix.S_IRWXO
		mode = mode&^(unix.S_IRWXG|unix.S_IRWXO) | common<<3 | common
	}
	if os.Geteuid() != 0 {
		return mode, hasGroup, nil
	}
	return mode, hasGroup, os.NewSyscallError("set the owner", err) // as on NFS with root_squash
}
