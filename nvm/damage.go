package nvm

import (
	"errors"

	"golang.org/x/sys/unix"

	"dfs/internal/errs"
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
