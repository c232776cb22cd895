package store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"

	"dfs/internal/leaf/errs"
)

// nullVersion is the version of an object that was written while its bucket kept no versions.
const nullVersion = "null"

// pageSize is the most entries in one response to a listing.
const pageSize = 1000

// A bucket is a Store in S3.
type bucket struct {
	location Location
	server   *url.URL
	name     string
	prefix   string        // of all keys; empty, or with a slash at its end
	silence  time.Duration // see watch
	policy   Policy
	threads  threads
	*connection
}

// A connection is the state that the results of WithPolicy share with their original.
type connection struct {
	answered      atomic.Bool // the server has answered a request
	unconditional atomic.Bool // the server has refused If-None-Match

	mu       sync.Mutex
	current  *session // nil until the settings have been read
	reloadAt time.Time
}

func openBucket(l Location) (*bucket, error) {
	path, ok := strings.CutPrefix(l.Target, "s3://")
	if !ok {
		return nil, badTarget("the target is neither an s3:// URL nor an absolute path")
	}
	server, err := parseEndpoint(cmp.Or(l.Endpoint, "https://s3.amazonaws.com"))
	if err != nil {
		return nil, err
	}
	b := &bucket{
		location:   l,
		server:     server,
		silence:    30 * time.Second,
		connection: &connection{},
		threads:    newThreads(),
	}
	b.name, b.prefix, _ = strings.Cut(path+"/", "/")
	return b, nil
}

func (b *bucket) Location() Location { return b.location }

func (b *bucket) Prepare(context.Context) error { return nil }

func (b *bucket) Require(Marker) Store { return b }

func (b *bucket) Create(ctx context.Context, name string, data []byte, pace Pace) error {
	if err := checkName(b.location, name); err != nil {
		return err
	}
	var written *minio.UploadInfo
	return b.do(ctx, "write "+b.location.URL(name), func(ctx context.Context, s *session) error {
		if written == nil {
			// Check that the bucket exists, because SeaweedFS would create a missing bucket on
			// upload, without object lock. The access policy may forbid this check, so a 4xx error
			// does not stop the upload.
			if exists, err := s.BucketExists(ctx, b.name); err == nil && !exists {
				return b.missing()
			} else if err != nil && responseOf(err).StatusCode/100 != 4 {
				return err
			}
			info, err := b.put(ctx, s, name, data, pace)
			if err != nil {
				return err
			}
			written = &info
		}
		if written.VersionID == "" {
			return nil
		}
		// The server also accepts the conditional write if a delete marker hides an older version.
		// Readers use the oldest version and would never see this upload, so report that the name
		// is taken.
		versions, err := b.versionsOf(ctx, s, name)
		if refused(err) {
			return nil // without the right to list versions, List too shows the version just written
		} else if err != nil {
			return err
		}
		if first := oldest(versions); len(first) > 0 && first[0].Version != written.VersionID {
			return errExists
		}
		return nil
	})
}

// put uploads an object, on the condition that its name is free if the server takes such a condition.
func (b *bucket) put(ctx context.Context, s *session, name string, data []byte, pace Pace) (minio.UploadInfo, error) {
	op := operationOf(ctx)
	op.upload = data
	op.pace = pace
	ctx = withOperation(ctx, op)
	// Object lock requires the header Content-MD5. The request's signature covers that header, so
	// the data needs no SHA-256 as well.
	sum := md5.Sum(data)
	digest := base64.StdEncoding.EncodeToString(sum[:])
	send := func(options minio.PutObjectOptions) (minio.UploadInfo, error) {
		options.DisableContentSha256 = true
		return s.PutObject(ctx, b.name, b.prefix+name, bytes.NewReader(data), int64(len(data)), digest, "", options)
	}
	if !b.unconditional.Load() {
		var ifFree minio.PutObjectOptions
		ifFree.SetMatchETagExcept("*")
		info, err := send(ifFree)
		if !unimplemented(err) {
			return info, err
		}
	}
	info, err := send(minio.PutObjectOptions{})
	if err == nil {
		b.unconditional.Store(true)
	}
	return info, err
}

// A pacedReader is the body of one attempt to upload.
type pacedReader struct {
	call *call
	pace Pace
	rest []byte
	fast bool // the last portion did not have to wait long
}

func (r *pacedReader) Read(p []byte) (int, error) {
	if len(r.rest) == 0 {
		return 0, io.EOF
	}
	n := min(len(p), len(r.rest), portionSize)
	// S3 gives up on a connection that is silent for 20 seconds. Under a low bandwidth limit, pay
	// for smaller portions, so that the pauses between them stay short.
	if !r.fast {
		n = min(n, portionSize/8)
	}
	began := time.Now()
	if err := r.call.pay(r.pace, n); err != nil {
		return 0, err
	}
	r.fast = time.Since(began) < time.Second/10
	copy(p, r.rest[:n])
	r.rest = r.rest[n:]
	return n, nil
}

func (b *bucket) Read(ctx context.Context, o Object) (data []byte, err error) {
	if err := checkName(b.location, o.Name); err != nil {
		return nil, err
	}
	err = b.do(ctx, "read "+b.location.URL(o.Name), func(ctx context.Context, s *session) (err error) {
		data, err = b.get(ctx, s, o)
		return err
	})
	return data, classifyRead(err)
}

func (b *bucket) Probe(ctx context.Context, o Object) error {
	if err := checkName(b.location, o.Name); err != nil {
		return err
	}
	err := b.do(ctx, "read "+b.location.URL(o.Name), func(ctx context.Context, s *session) error {
		op := operationOf(ctx)
		op.probe = true
		_, err := b.get(withOperation(ctx, op), s, o)
		if responseOf(err).StatusCode == http.StatusRequestedRangeNotSatisfiable { // the object is empty
			return nil
		}
		return err
	})
	return classifyRead(err)
}

// get downloads a listed object, or the current version if o has only a Name.
func (b *bucket) get(ctx context.Context, s *session, o Object) ([]byte, error) {
	data, _, err := b.getVersion(ctx, s, o)
	if o.Version != nullVersion || !refused(err) {
		return data, err
	}
	// The access policy of a bucket without versions may forbid any request that names a version.
	// Ask for the current version instead.
	o.Version = ""
	data, version, plainErr := b.getVersion(ctx, s, o)
	if plainErr == nil && cmp.Or(version, nullVersion) != nullVersion {
		return nil, err // the object was overwritten, and this is not the listed version
	}
	return data, plainErr
}

// getVersion returns the contents of an object, and the version that the server has sent.
func (b *bucket) getVersion(ctx context.Context, s *session, o Object) (data []byte, version string, _ error) {
	op := operationOf(ctx)
	options := minio.GetObjectOptions{VersionID: o.Version}
	if op.probe {
		_ = options.SetRange(0, 0) // the range is valid
	} else {
		op.checkLength = func(ctx context.Context, length int64, declared bool) error {
			return b.checkLength(ctx, o, length, declared)
		}
	}
	body, info, _, err := s.GetObject(withOperation(ctx, op), b.name, b.prefix+o.Name, options)
	if err != nil {
		return nil, "", err
	}
	return body.(wholeBody).data, info.VersionID, nil
}

// checkLength fails unless a download has as many bytes as its object. A reply without Content-Length
// ends with its connection, so a cut reply looks complete, and the object would seem damaged.
//
// If the listing does not confirm the length, checkLength asks the server, because the object may have been
// replaced since. It prefers a new listing to a HEAD request. A proxy that serves a page about its maintenance
// with the status 200 would confirm the length of that page, but cannot make the page pass for a listing.
func (b *bucket) checkLength(ctx context.Context, o Object, length int64, declared bool) error {
	if listed := o.Size > 0; listed && length == o.Size || !listed && declared {
		return nil
	}
	// The download is repeated if this request fails.
	once := *b
	once.policy = Policy{}
	current, err := Find(ctx, &once, o.Name)
	switch {
	case err != nil:
		return errs.New(errs.Unavailable, "cannot tell whether the reply is complete: %v", err)
	case current.Size >= 0 && current.Size != length:
		return errCut(length, current.Size)
	}
	return nil
}

func (b *bucket) Stat(ctx context.Context, name string) (o Object, err error) {
	if err := checkName(b.location, name); err != nil {
		return o, err
	}
	err = b.do(ctx, "look for "+b.location.URL(name), func(ctx context.Context, s *session) error {
		info, err := s.StatObject(ctx, b.name, b.prefix+name, minio.StatObjectOptions{})
		o = Object{Name: name, Size: info.Size, Written: info.LastModified}
		return err
	})
	return o, err
}

// A version is an entry of a listing: a version of an object, a delete marker, or a common prefix.
type version struct {
	Object
	marker bool
}

// isObject is false for delete markers, common prefixes and the folders that consoles create.
func (v version) isObject() bool { return !v.marker && validName(v.Name) }

// scan calls visit for the entries of a listing, until it returns false. Names and the prefix in options are
// relative to the Location.
func (b *bucket) scan(ctx context.Context, s *session, options minio.ListObjectsOptions, visit func(version) bool) error {
	options.Prefix = b.prefix + options.Prefix
	for e := range s.ListObjectsIter(ctx, b.name, options) {
		if e.Err != nil {
			return e.Err
		}
		if !strings.HasPrefix(e.Key, options.Prefix) {
			continue
		}
		o := Object{Name: e.Key[len(b.prefix):], Size: e.Size, Written: e.LastModified, Version: e.VersionID}
		if !visit(version{o, e.IsDeleteMarker}) {
			return nil
		}
	}
	// The iterator ends without an error if its context ends. A listing that was cut short must not
	// pass for complete, or the remaining objects would seem lost.
	return ctx.Err()
}

// withVersions calls list for a listing of versions. If the server refuses, withVersions calls list
// again for a plain listing.
func withVersions(list func(versions bool) error) error {
	if err := list(true); !refused(err) {
		return err
	}
	return list(false)
}

// sortVersions sorts by name, and the versions of a name from the newest to the oldest. The
// server's times are coarse, so two versions may have the same time. The sort is stable, and keeps
// such versions in the order of the server, which lists the newest first.
func sortVersions(versions []version) {
	slices.SortStableFunc(versions, func(a, b version) int {
		return cmp.Or(byName(a.Object, b.Object), b.Written.Compare(a.Written))
	})
}

// oldest returns the oldest version of each object among sorted versions.
func oldest(versions []version) []Object {
	var objects []Object
	for _, v := range versions {
		if !v.isObject() {
			continue
		}
		if last := len(objects) - 1; last >= 0 && objects[last].Name == v.Name {
			objects = objects[:last]
		}
		objects = append(objects, v.Object)
	}
	return objects
}

// versionsOf returns the sorted versions and delete markers of one name.
func (b *bucket) versionsOf(ctx context.Context, s *session, name string) ([]version, error) {
	var versions []version
	options := minio.ListObjectsOptions{Prefix: name, Recursive: true, WithVersions: true}
	err := b.scan(ctx, s, options, func(v version) bool {
		if v.Name == name {
			versions = append(versions, v)
		}
		return true
	})
	sortVersions(versions)
	return versions, err
}

// collect returns the entries of a listing, in no order and perhaps more than once.
//
// Between the pages of a listing of versions, SeaweedFS skips names such as a-b/x that have a
// sibling a/x. Those objects would seem lost. The server's plain listing has them, so after a
// listing of more than one page, collect adds the names that only the plain listing has.
func (b *bucket) collect(ctx context.Context, s *session, options minio.ListObjectsOptions) ([]version, error) {
	var all []version
	err := b.scan(ctx, s, options, func(v version) bool {
		all = append(all, v)
		return true
	})
	if err != nil || !options.WithVersions || len(all) < pageSize {
		return all, err
	}
	seen := make(map[string]bool, len(all))
	for _, v := range all {
		seen[v.Name] = true
	}
	options.WithVersions = false
	plain, err := b.collect(ctx, s, options)
	if refused(err) {
		return all, nil
	} else if err != nil {
		return nil, err
	}
	for _, v := range plain {
		switch {
		case seen[v.Name]:
		case v.isObject():
			versions, err := b.versionsOf(ctx, s, v.Name)
			if err != nil {
				return nil, err
			}
			all = append(all, versions...)
		default:
			all = append(all, v)
		}
	}
	return all, nil
}

func (b *bucket) List(ctx context.Context, prefix string) ([]Object, error) {
	var all []version
	err := b.do(ctx, "list "+b.location.URL(prefix), func(ctx context.Context, s *session) error {
		return withVersions(func(versions bool) (err error) {
			options := minio.ListObjectsOptions{Prefix: prefix, Recursive: true, WithVersions: versions}
			all, err = b.collect(ctx, s, options)
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	sortVersions(all)
	return oldest(all), nil
}

func (b *bucket) Dirs(ctx context.Context) (dirs []string, err error) {
	err = b.do(ctx, "list "+b.location.Target, func(ctx context.Context, s *session) error {
		return withVersions(func(versions bool) (err error) {
			dirs, err = b.dirs(ctx, s, versions)
			return err
		})
	})
	return dirs, err
}

func (b *bucket) dirs(ctx context.Context, s *session, versions bool) ([]string, error) {
	top, err := b.collect(ctx, s, minio.ListObjectsOptions{WithVersions: versions})
	if err != nil {
		return nil, err
	}
	var dirs []string
	for _, v := range top {
		if dir, _, ok := strings.Cut(v.Name, "/"); ok && validName(dir) {
			dirs = append(dirs, dir)
		}
	}
	slices.Sort(dirs)
	return slices.Compact(dirs), nil
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	if err := checkName(b.location, name); err != nil {
		return err
	}
	return b.do(ctx, "delete "+b.location.URL(name), func(ctx context.Context, s *session) error {
		versions, err := b.versionsOf(ctx, s, name)
		if refused(err) {
			return b.deleteUnlisted(ctx, s, name)
		} else if err != nil {
			return err
		}
		if len(versions) == 0 { // the listing may be stale
			info, err := s.StatObject(ctx, b.name, b.prefix+name, minio.StatObjectOptions{})
			// Find explains the denial, and findings/seaweedfs-prefix-is-object.sh the empty object.
			status := responseOf(err).StatusCode
			if status == http.StatusNotFound || status == http.StatusForbidden || err == nil && info.Size == 0 {
				return nil
			}
			if err != nil {
				return err
			}
			return b.deleteUnlisted(ctx, s, name)
		}
		// Delete the oldest version last. If it went first and the server refused the rest, readers
		// would take a later version, possibly an attacker's, for the object.
		for _, v := range versions {
			err := b.remove(ctx, s, name, v.Version)
			if len(versions) == 1 && v.Version == nullVersion && refused(err) {
				return b.deleteUnlisted(ctx, s, name)
			} else if err != nil {
				return err
			}
		}
		return nil
	})
}

// deleteUnlisted is Delete for a server that refuses to list or to name versions. It deletes the
// current version of a name until none is left. If the server reports a version ID, the request
// names that ID, because a plain request would add a delete marker and free nothing.
func (b *bucket) deleteUnlisted(ctx context.Context, s *session, name string) error {
	for previous := ""; ; {
		info, err := s.StatObject(ctx, b.name, b.prefix+name, minio.StatObjectOptions{})
		if responseOf(err).Code == "NoSuchKey" {
			return nil
		} else if err != nil {
			return err
		}
		if previous != "" && info.VersionID == previous {
			return errs.New(errs.NotSupported, "the server has kept a version that it claims to have deleted")
		}
		if err := b.remove(ctx, s, name, info.VersionID); err != nil || info.VersionID == "" {
			return err
		}
		previous = info.VersionID
	}
}

// remove deletes one version.
func (b *bucket) remove(ctx context.Context, s *session, name, id string) error {
	err := s.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{VersionID: id})
	switch code := responseOf(err).Code; {
	case code == "NoSuchKey" || code == "NoSuchVersion":
		return nil
	case locked(err):
		return ErrLocked
	case code == "AccessDenied" && id != "":
		// SeaweedFS answers AccessDenied both for object lock and for missing rights. A lock ends
		// by itself, whereas missing rights need the user. So ask whether the version is locked.
		header, statErr := s.StatObject(ctx, b.name, b.prefix+name, minio.StatObjectOptions{VersionID: id})
		until, _ := time.Parse(time.RFC3339, header.Metadata.Get("X-Amz-Object-Lock-Retain-Until-Date"))
		if statErr == nil && (time.Now().Before(until) || header.Metadata.Get("X-Amz-Object-Lock-Legal-Hold") == "ON") {
			return ErrLocked
		}
	}
	return err
}
