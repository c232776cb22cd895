package store

import (
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"io"
	"net/url"
	"slices"
	"strings"
	"sync"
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
	prefix   string // of all keys; empty, or with a slash at its end
	patience time.Duration
	backoff  time.Duration // before the second attempt
	threads  threads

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
		location: l,
		server:   server,
		patience: 30 * time.Second,
		backoff:  250 * time.Millisecond,
		threads:  newThreads(),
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
	// Object lock requires the header Content-MD5. The request's signature covers that header, so
	// the data needs no SHA-256 as well.
	sum := md5.Sum(data)
	digest := base64.StdEncoding.EncodeToString(sum[:])
	options := minio.PutObjectOptions{DisableContentSha256: true}
	options.SetMatchETagExcept("*")

	var written *minio.UploadInfo
	return b.do(ctx, "write "+b.location.URL(name), func(c *call, s *session) error {
		if written == nil {
			// Check that the bucket exists, because SeaweedFS would create a missing bucket on
			// upload, without object lock. The access policy may forbid this check, so a 4xx error
			// does not stop the upload.
			if exists, err := s.BucketExists(c, b.name); err == nil && !exists {
				return b.missing()
			} else if err != nil && responseOf(err).StatusCode/100 != 4 {
				return err
			}
			body := &pacedReader{call: c, pace: pace, rest: data}
			info, err := s.PutObject(c, b.name, b.prefix+name, body, int64(len(data)), digest, "", options)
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
		versions, err := b.versionsOf(c, s, name)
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
	err = b.do(ctx, "read "+b.location.URL(o.Name), func(c *call, s *session) error {
		body, info, _, err := s.GetObject(c, b.name, b.prefix+o.Name, minio.GetObjectOptions{VersionID: o.Version})
		if o.Version == nullVersion && refused(err) {
			// The access policy of a bucket without versions may forbid any request that names a
			// version. Ask for the current version instead.
			plain, current, _, plainErr := s.GetObject(c, b.name, b.prefix+o.Name, minio.GetObjectOptions{})
			if plainErr == nil && cmp.Or(current.VersionID, nullVersion) != nullVersion {
				plain.Close() // the object was overwritten, and this is not the listed version
				return err
			}
			body = plain
			info = current
			err = plainErr
		}
		if err != nil {
			return err
		}
		defer body.Close()
		data, err = readBody(body, info.Size)
		return err
	})
	if err != nil {
		return nil, err
	}
	return data, nil
}

func (b *bucket) Size(ctx context.Context, name string) (size int64, err error) {
	if err := checkName(b.location, name); err != nil {
		return 0, err
	}
	err = b.do(ctx, "look for "+b.location.URL(name), func(c *call, s *session) error {
		info, err := s.StatObject(c, b.name, b.prefix+name, minio.StatObjectOptions{})
		size = info.Size
		return err
	})
	return size, err
}

// readBody reads a response of size bytes. A negative size means that the length is unknown. The
// limit is MaxSize in both cases.
func readBody(body io.Reader, size int64) ([]byte, error) {
	if size > MaxSize {
		return nil, errTooLarge
	}
	if size >= 0 {
		data := make([]byte, size)
		_, err := io.ReadFull(body, data)
		return data, err
	}
	data, err := io.ReadAll(io.LimitReader(body, MaxSize+1))
	if len(data) > MaxSize {
		return nil, errTooLarge
	}
	return data, err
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
func (b *bucket) scan(c *call, s *session, options minio.ListObjectsOptions, visit func(version) bool) error {
	options.Prefix = b.prefix + options.Prefix
	for e := range s.ListObjectsIter(c, b.name, options) {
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
	return c.Err()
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
func (b *bucket) versionsOf(c *call, s *session, name string) ([]version, error) {
	var versions []version
	options := minio.ListObjectsOptions{Prefix: name, Recursive: true, WithVersions: true}
	err := b.scan(c, s, options, func(v version) bool {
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
func (b *bucket) collect(c *call, s *session, options minio.ListObjectsOptions) ([]version, error) {
	var all []version
	err := b.scan(c, s, options, func(v version) bool {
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
	plain, err := b.collect(c, s, options)
	if refused(err) {
		return all, nil
	} else if err != nil {
		return nil, err
	}
	for _, v := range plain {
		switch {
		case seen[v.Name]:
		case v.isObject():
			versions, err := b.versionsOf(c, s, v.Name)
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
	err := b.do(ctx, "list "+b.location.URL(prefix), func(c *call, s *session) error {
		return withVersions(func(versions bool) (err error) {
			options := minio.ListObjectsOptions{Prefix: prefix, Recursive: true, WithVersions: versions}
			all, err = b.collect(c, s, options)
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
	err = b.do(ctx, "list "+b.location.Target, func(c *call, s *session) error {
		return withVersions(func(versions bool) (err error) {
			dirs, err = b.dirs(c, s, versions)
			return err
		})
	})
	return dirs, err
}

func (b *bucket) dirs(c *call, s *session, versions bool) ([]string, error) {
	top, err := b.collect(c, s, minio.ListObjectsOptions{WithVersions: versions})
	if err != nil {
		return nil, err
	}
	var candidates, dirs []string
	for _, v := range top {
		if dir, _, ok := strings.Cut(v.Name, "/"); ok && validName(dir) {
			candidates = append(candidates, dir)
		}
	}
	slices.Sort(candidates)
	// Report only the prefixes that have an object. The server also lists a prefix that has only
	// delete markers, and SeaweedFS even an empty prefix.
	for _, dir := range slices.Compact(candidates) {
		options := minio.ListObjectsOptions{Prefix: dir + "/", Recursive: true, WithVersions: versions, MaxKeys: 100}
		err := b.scan(c, s, options, func(v version) bool {
			if v.isObject() {
				dirs = append(dirs, dir)
			}
			return !v.isObject()
		})
		if err != nil {
			return nil, err
		}
	}
	return dirs, nil
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	if err := checkName(b.location, name); err != nil {
		return err
	}
	return b.do(ctx, "delete "+b.location.URL(name), func(c *call, s *session) error {
		versions, err := b.versionsOf(c, s, name)
		if refused(err) {
			return b.deleteUnlisted(c, s, name)
		} else if err != nil {
			return err
		}
		// Delete the oldest version last. If it went first and the server refused the rest, readers
		// would take a later version, possibly an attacker's, for the object.
		for _, v := range versions {
			err := b.remove(c, s, name, v.Version)
			if len(versions) == 1 && v.Version == nullVersion && refused(err) {
				return b.deleteUnlisted(c, s, name)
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
func (b *bucket) deleteUnlisted(c *call, s *session, name string) error {
	for previous := ""; ; {
		info, err := s.StatObject(c, b.name, b.prefix+name, minio.StatObjectOptions{})
		if responseOf(err).Code == "NoSuchKey" {
			return nil
		} else if err != nil {
			return err
		}
		if previous != "" && info.VersionID == previous {
			return errs.New(errs.NotSupported, "the server has kept a version that it claims to have deleted")
		}
		if err := b.remove(c, s, name, info.VersionID); err != nil || info.VersionID == "" {
			return err
		}
		previous = info.VersionID
	}
}

// remove deletes one version.
func (b *bucket) remove(c *call, s *session, name, id string) error {
	err := s.RemoveObject(c, b.name, b.prefix+name, minio.RemoveObjectOptions{VersionID: id})
	switch code := responseOf(err).Code; {
	case code == "NoSuchKey" || code == "NoSuchVersion":
		return nil
	case locked(err):
		return ErrLocked
	case code == "AccessDenied" && id != "":
		// SeaweedFS answers AccessDenied both for object lock and for missing rights. A lock ends
		// by itself, whereas missing rights need the user. So ask whether the version is locked.
		header, statErr := s.StatObject(c, b.name, b.prefix+name, minio.StatObjectOptions{VersionID: id})
		until, _ := time.Parse(time.RFC3339, header.Metadata.Get("X-Amz-Object-Lock-Retain-Until-Date"))
		if statErr == nil && (time.Now().Before(until) || header.Metadata.Get("X-Amz-Object-Lock-Legal-Hold") == "ON") {
			return ErrLocked
		}
	}
	return err
}
