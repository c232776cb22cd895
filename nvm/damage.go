package nvm

import (
	"errors"
	"io/fs"
	"os"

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
	switch errno {
	case unix.ENOENT, unix.EIO, unix.EBADMSG, unix.EUCLEAN: // the last two: a filesystem's own checks
		return errs.Corrupt
	}
	return errs.KindOf(err)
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
	switch now, err := os.Stat(path); {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ENOTDIR):
		return errs.New(errs.Corrupt, "%s is missing", path)
	case err == nil && !os.SameFile(opened, now):
		return errs.New(errs.Corrupt, "%s has been replaced", path)
	}
	return nil
}
