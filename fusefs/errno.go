package fusefs

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/leaf/errs"
)

// errnos is the only mapping from error kinds to errno values (U1).
var errnos = map[errs.Kind]syscall.Errno{
	errs.IO:           syscall.EIO,
	errs.NotFound:     syscall.ENOENT,
	errs.Exists:       syscall.EEXIST,
	errs.NotDirectory: syscall.ENOTDIR,
	errs.IsDirectory:  syscall.EISDIR,
	errs.NotEmpty:     syscall.ENOTEMPTY,
	errs.Invalid:      syscall.EINVAL,
	errs.ReadOnly:     syscall.EROFS,
	errs.NameTooLong:  syscall.ENAMETOOLONG,
	errs.TooManyLinks: syscall.EMLINK,
	errs.NotPermitted: syscall.EPERM,
	errs.AccessDenied: syscall.EACCES,
	errs.NoSpace:      syscall.ENOSPC,
	errs.TooLarge:     syscall.EFBIG,
	errs.NoAttribute:  syscall.ENODATA,
	errs.Range:        syscall.ERANGE,
	errs.NotSupported: syscall.EOPNOTSUPP,
	errs.Busy:         syscall.EBUSY,
	errs.CrossDevice:  syscall.EXDEV,
	errs.Stale:        syscall.ESTALE,
	errs.Interrupted:  syscall.EINTR,
	errs.Unavailable:  syscall.EIO,
	errs.Corrupt:      syscall.EIO,
	errs.WouldLoop:    syscall.EINVAL, // rename(2) of a directory below itself
	errs.WouldBlock:   syscall.EAGAIN,
	errs.Deadlock:     syscall.EDEADLK,
	errs.NoLocks:      syscall.ENOLCK,
	errs.OverQuota:    syscall.EDQUOT,
	errs.TextBusy:     syscall.ETXTBSY,
	errs.Moved:        syscall.EIO,
	errs.Duplicate:    syscall.EIO,
	errs.Fenced:       syscall.EIO,
	errs.Leased:       syscall.EIO,
	errs.Lost:         syscall.EIO,
	errs.RolledBack:   syscall.EIO,
	errs.Expired:      syscall.EIO,
	errs.Canceled:     syscall.EIO,
	// Timestamps are requested by name, so an unavailable one is a missing file. The reason is
	// logged.
	errs.Future:          syscall.ENOENT,
	errs.BeforeBeginning: syscall.ENOENT,
}

// status converts an error kind to a FUSE status.
func status(k errs.Kind) fuse.Status {
	if k == errs.OK {
		return fuse.OK
	}
	if e, ok := errnos[k]; ok {
		return fuse.Status(e)
	}
	return fuse.EIO
}
