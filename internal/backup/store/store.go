package store

import (
	"context"
	"io/fs"
	"strings"
	"time"

	"dfs/internal/leaf/errs"
)

// A Location says where a backup is. It contains no credentials.
type Location struct {
	Target   string // s3://BUCKET/PREFIX or an absolute directory, without a trailing slash
	Endpoint string // URL of the S3 server; empty for Amazon S3 and for a directory
}

// URL returns the full name of an object, for messages.
func (l Location) URL(name string) string { return l.Target + "/" + name }

// An Object is an entry of a listing.
type Object struct {
	Name    string    // relative to the Location, with slashes
	Size    int64     // bytes
	Written time.Time // by the clock of the server
	Version string    // of the oldest version, if the store keeps versions
}

// A Pace limits the bandwidth of an upload. It is called before n bytes are sent, and may block.
// Its error ends the upload.
type Pace func(ctx context.Context, n int) error

// ErrLocked is in the error of a Delete that object lock has refused.
var ErrLocked = errs.New(errs.Busy, "the object is locked")

// ErrNoStore is in the error of a call that finds no bucket or no root directory. A missing object
// is also of kind errs.NotFound, so callers need errors.Is to tell the two cases apart.
var ErrNoStore = errs.New(errs.NotFound, "no such bucket or directory")

// A Marker identifies a store: one of the objects with these names has these contents.
type Marker struct {
	Names    []string
	Contents []byte
}

// ErrNoMarker is in the error of a Create in a store that lacks the required Marker.
var ErrNoMarker = errs.New(errs.NotFound,
	"this is not the directory in which the backup began; check that it is mounted")

// A Store holds the objects below one Location. It is safe for concurrent use.
//
// Its methods return soon after their context ends, even if the server or the filesystem hangs, and give up
// by themselves on a server that has stopped answering. Their errors name the object and contain no
// credentials. They are of kind errs.AccessDenied for missing or wrong credentials, errs.Unavailable for a
// server that cannot be reached, errs.NoSpace for a full store, and errs.Interrupted if the context has ended.
// Judge says what a caller may conclude from an error. A Store repeats requests only if it is from WithPolicy.
//
// A name is a path as for fs.ValidPath, in which no element begins with a dot. Other names are errs.Invalid,
// and are never listed.
type Store interface {
	// Location returns where the store is.
	Location() Location
	// Prepare durably creates a missing directory, with its parents. No other method does so: the directory may be on
	// a share that is not mounted, and the backup would fill the local disk. For a bucket, Prepare does nothing.
	Prepare(ctx context.Context) error
	// Create writes an object completely and durably, or not at all. pace may be nil.
	//
	// Create fails with errs.Exists if the name is taken. The object may be the caller's own, if
	// Create has repeated a request whose reply was lost. A server without conditional writes
	// replaces the object instead, so a caller whose name may be taken must first call Find.
	//
	// After a failure, the caller must not reuse the slice data. A system call or a request that
	// Create has abandoned may still be reading the slice.
	Create(ctx context.Context, name string, data []byte, pace Pace) error
	// Require returns the same store, but with a Create that fails with ErrNoMarker unless the
	// store has the marker. While a share is not mounted, its path leads to the local disk, and
	// uploads would seem to succeed without reaching the backup. The name of a bucket always leads
	// to that bucket, so a bucket checks nothing.
	Require(m Marker) Store
	// Read returns the contents of a listed object, or of the current version if o has only a Name. It fails
	// with errs.NotFound, with ErrArchived, and with errs.TooLarge for more than MaxSize bytes. It never returns a
	// part of an object.
	Read(ctx context.Context, o Object) ([]byte, error)
	// Probe fails with ErrArchived if Read would, without downloading the object. It may also fail with
	// any other error of Read. A storage class in a listing would not tell: an object keeps its class while
	// it is thawed, and some stores archive objects without a change of class.
	Probe(ctx context.Context, o Object) error
	// Stat describes the current version of an object, without reading it. It fails with errs.NotFound.
	Stat(ctx context.Context, name string) (Object, error)
	// List returns the objects whose names begin with prefix, at any depth, in ascending order. The listing
	// may be stale: it may lack recent objects, and have objects that were recently deleted. See Find.
	List(ctx context.Context, prefix string) ([]Object, error)
	// Dirs returns the distinct first elements of the names that have a slash, in ascending order. It may be
	// stale like List. A bucket may also return an element whose objects were deleted long ago.
	Dirs(ctx context.Context) ([]string, error)
	// Delete removes all versions of an object. It succeeds if there is none.
	Delete(ctx context.Context, name string) error
}

// MaxSize is the most bytes that Read returns.
const MaxSize = 64 << 20

// portionSize is the most bytes that one call of a Pace pays for.
const portionSize = 32 << 10

// Open returns the store at a Location from Parse. It does no I/O, so the first call of a method is the first
// to find out about a missing bucket or missing credentials. A Store needs no closing.
func Open(l Location) (Store, error) {
	if l.IsDir() {
		return openDirectory(l), nil
	}
	b, err := openBucket(l)
	if err != nil {
		return nil, err
	}
	return b, nil
}

// validName reports whether an object can have the name. No element may begin with a dot, so that
// the temporary files of this package, of NFS and of rsync never pass for objects.
func validName(name string) bool {
	return fs.ValidPath(name) && !strings.Contains("/"+name, "/.") && !strings.Contains(name, "\x00")
}

func checkName(l Location, name string) error {
	if !validName(name) {
		return errs.New(errs.Invalid, "%q is not a valid name for an object in %s", name, l.Target)
	}
	return nil
}

var (
	errExists   = errs.New(errs.Exists, "the object already exists")
	errNoObject = errs.New(errs.NotFound, "no such object")
	errTooLarge = errs.New(errs.TooLarge, "the object is larger than %d MiB", MaxSize>>20)
)

const noSpaceHint = "make room for the backup, or shorten its retention"

func byName(a, b Object) int { return strings.Compare(a.Name, b.Name) }
