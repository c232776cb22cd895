package nvm

import (
	"errors"
	"io/fs"
	"syscall"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
)

// KindOfRead classifies the failure to read and verify a file that must exist. That is errs.Corrupt,
// unless a system call has failed for a reason that says nothing about the file, such as EMFILE.
func KindOfRead(err error) errs.Kind {
	var errno unix.Errno
	if !errors.As(err, &errno) {
		return errs.Corrupt
	}
	if errno == unix.ENOENT || IsMediaError(errno) {
		return errs.Corrupt
	}
	return errs.KindOf(err)
}

// IsMediaError reports whether err is EIO, or says that a filesystem's own checks have failed. ext4 and XFS use
// EBADMSG for a wrong checksum, and EUCLEAN for an inconsistent structure.
func IsMediaError(err error) bool {
	return errors.Is(err, unix.EIO) || errors.Is(err, unix.EBADMSG) || errors.Is(err, unix.EUCLEAN)
}

// CheckName fails with errs.Corrupt if an open file has been removed or replaced, so that what is written
// to it is lost when it is closed. It returns nil for a File that does not come from this package.
func CheckName(f File) error {
	var opened fs.FileInfo
	switch f := f.(type) {
	case *osFile:
		opened = f.info
	case *daxFile:
		opened = f.info
	}
	if opened == nil {
		return nil
	}
	return CheckPath(f.String(), opened)
}

// CheckPath is CheckName for any file or directory that has stayed open since it was described by opened.
// If it cannot tell, it returns nil.
func CheckPath(path string, opened fs.FileInfo) error {
	// The log checks after every sync, so this must not ask for the file's times. Since Linux 6.13, the write
	// after such a query gets a fine-grained timestamp, which costs an update of the inode
	// (Documentation/filesystems/multigrain-ts.rst).
	var now unix.Statx_t
	then := opened.Sys().(*syscall.Stat_t)
	switch err := unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_INO, &now); {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ENOTDIR):
		return errs.New(errs.Corrupt, "%s is missing", path)
	case err == nil && (now.Ino != then.Ino || unix.Mkdev(now.Dev_major, now.Dev_minor) != then.Dev):
		return errs.New(errs.Corrupt, "%s has been replaced", path)
	}
	return nil
}
