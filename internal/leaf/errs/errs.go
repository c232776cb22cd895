package errs

import (
	"errors"
	"fmt"
)

// Kind classifies an operational error. It implements error, so errors.Is(err, errs.NotFound) works
// on wrapped errors.
type Kind uint16

// Error kinds. The numbers are part of the log and wire formats, so this list is append-only.
const (
	OK              Kind = 0  // no error
	IO              Kind = 1  // disk or peer failure, or unknown cause
	NotFound        Kind = 2  // no such name, inode or version
	Exists          Kind = 3  // the name already exists
	NotDirectory    Kind = 4  // the operation requires a directory
	IsDirectory     Kind = 5  // the operation is not valid on a directory
	NotEmpty        Kind = 6  // the directory has entries
	Invalid         Kind = 7  // invalid argument
	ReadOnly        Kind = 8  // historical state cannot be modified
	NameTooLong     Kind = 9  // name over 255 bytes, or symlink target over 4095
	TooManyLinks    Kind = 10 // the link count would overflow
	NotPermitted    Kind = 11 // the operation is never allowed on this object
	AccessDenied    Kind = 12 // the caller lacks permission
	NoSpace         Kind = 13 // the disk or the log is full
	TooLarge        Kind = 14 // maximum file or value size exceeded
	NoAttribute     Kind = 15 // no such extended attribute
	Range           Kind = 16 // the caller's buffer is too small
	NotSupported    Kind = 17 // valid but unsupported operation
	Busy            Kind = 18 // the resource is in use
	CrossDevice     Kind = 19 // crosses filesystems, or historical and current state
	Stale           Kind = 20 // the object no longer exists
	Interrupted     Kind = 21 // the caller cancelled the wait
	Unavailable     Kind = 22 // no active view, or the node is shutting down
	Corrupt         Kind = 23 // stored or received data is malformed or fails its checksum
	WouldLoop       Kind = 24 // directory cycle, or too many symlinks followed
	Future          Kind = 25 // the timestamp is in the future
	BeforeBeginning Kind = 26 // the timestamp precedes the creation of the filesystem
	WouldBlock      Kind = 27 // another owner holds the lock
	Deadlock        Kind = 28 // waiting for the lock would deadlock
	NoLocks         Kind = 29 // too many locks on one file
	OverQuota       Kind = 30 // directory quota exceeded
	TextBusy        Kind = 31 // the file is a running executable
	Moved           Kind = 32 // the group does not own the subgroup, or its ownership has changed
	Duplicate       Kind = 33 // the operation was applied before
	Fenced          Kind = 34 // the mount has lost a lock or acknowledged operations, and must restart
	Lost            Kind = 35 // the object may have been given up with its last replica
	Leased          Kind = 36 // another mount has a lease on what the operation would change
	RolledBack      Kind = 37 // the cluster lacks changes that the caller knows to have been durable
	Expired         Kind = 38 // the operation has come after its deadline
	Canceled        Kind = 39 // an earlier operation has failed, on whose success this one depends
	numKinds        Kind = 40
)

var names = [numKinds]string{
	"no error", "input/output error", "not found", "already exists", "not a directory", "is a directory",
	"directory not empty", "invalid argument", "read-only", "name too long", "too many links", "not permitted",
	"access denied", "no space left", "too large", "no such attribute", "buffer too small", "not supported",
	"busy", "cross-device", "stale", "interrupted", "unavailable", "corrupt", "would create a loop",
	"in the future", "before the beginning", "locked by another owner",
	"would deadlock", "too many locks", "quota exceeded", "text file busy", "moved to another group",
	"duplicate operation", "fenced", "lost", "leased to another mount", "rolled back", "expired",
	"canceled after an earlier failure",
}

// Kinds returns every Kind except OK, for checking that a table covers them all.
func Kinds() []Kind {
	all := make([]Kind, 0, numKinds-1)
	for k := OK + 1; k < numKinds; k++ {
		all = append(all, k)
	}
	return all
}

// Error returns a short description of k.
func (k Kind) Error() string {
	if k < numKinds {
		return names[k]
	}
	return fmt.Sprintf("error kind %d", uint16(k))
}

// kindError is an error with a Kind, a message and an optional cause.
type kindError struct {
	kind  Kind
	text  string
	cause error
}

func (e *kindError) Error() string {
	if e.cause != nil {
		return e.text + ": " + e.cause.Error()
	}
	return e.text
}

func (e *kindError) Unwrap() []error {
	if e.cause != nil {
		return []error{e.kind, e.cause}
	}
	return []error{e.kind}
}

// New returns an error of the given kind. Its text is the formatted message.
func New(kind Kind, format string, args ...any) error {
	return &kindError{kind: kind, text: fmt.Sprintf(format, args...)}
}

// Wrap returns an error of the given kind that wraps cause. Its text is "message: cause".
func Wrap(kind Kind, cause error, format string, args ...any) error {
	return &kindError{kind: kind, text: fmt.Sprintf(format, args...), cause: cause}
}

// KindOf returns the outermost Kind in err's chain. It returns OK for nil, and IO if the chain has
// no Kind.
func KindOf(err error) Kind {
	if err == nil {
		return OK
	}
	var k Kind
	if errors.As(err, &k) {
		return k
	}
	return IO
}
