package store_test

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"golang.org/x/sync/errgroup"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/tests/storetest"
)

var (
	program = flag.String("server", string(storetest.MinIO), "the S3 server to test with: minio or weed")
	pages   = flag.Bool("pages", false, "also test listings of several pages, which is slow")
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantKind(t *testing.T, err error, kind errs.Kind) {
	t.Helper()
	if errs.KindOf(err) != kind {
		t.Fatalf("got %v (%v), want %v", err, errs.KindOf(err), kind)
	}
}

func open(t *testing.T, l store.Location) store.Store {
	t.Helper()
	s, err := store.Open(l)
	check(t, err)
	store.SetSilence(s, time.Minute)
	return s
}

// create writes objects that contain their names.
func create(t *testing.T, s store.Store, names ...string) {
	t.Helper()
	for _, name := range names {
		check(t, s.Create(t.Context(), name, []byte(name), nil))
	}
}

// wantObjects checks that a listing has exactly these names, and that each object is as create wrote it.
func wantObjects(t *testing.T, s store.Store, prefix string, names ...string) {
	t.Helper()
	objects, err := s.List(t.Context(), prefix)
	check(t, err)
	if !slices.EqualFunc(objects, names, func(o store.Object, name string) bool { return o.Name == name }) {
		t.Fatalf("List(%q) = %d objects, want %d:\n%.500s\n%.500s", prefix, len(objects), len(names),
			fmt.Sprint(objects), fmt.Sprint(names))
	}
	for _, o := range objects {
		data, err := s.Read(t.Context(), o)
		if err != nil || string(data) != o.Name || o.Size != int64(len(data)) {
			t.Fatalf("Read(%v) = %q, %v", o, data, err)
		}
	}
}

func wantDirs(t *testing.T, s store.Store, want ...string) {
	t.Helper()
	got, err := s.Dirs(t.Context())
	if !s.Location().IsDir() { // a bucket may remember a prefix without objects
		got = slices.DeleteFunc(got, func(dir string) bool {
			objects, err := s.List(t.Context(), dir+"/")
			return err == nil && len(objects) == 0
		})
	}
	if err != nil || !slices.Equal(got, want) {
		t.Fatalf("Dirs = %q, %v, want %q", got, err, want)
	}
}

// wantFailure checks that every method fails with an error of the kind, which names the store, has a hint and
// has no credentials. It returns the errors.
func wantFailure(t *testing.T, s store.Store, kind errs.Kind) []error {
	t.Helper()
	ctx, all := t.Context(), make([]error, 5)
	var g errgroup.Group
	g.Go(func() error { all[0] = s.Create(ctx, "d/failed", []byte("d/failed"), nil); return nil })
	g.Go(func() error { _, all[1] = s.Read(ctx, store.Object{Name: "d/x"}); return nil })
	g.Go(func() error { _, all[2] = s.List(ctx, "d/"); return nil })
	g.Go(func() error { _, all[3] = s.Dirs(ctx); return nil })
	g.Go(func() error { all[4] = s.Delete(ctx, "d/x"); return nil })
	g.Wait()
	for _, err := range all {
		wantKind(t, err, kind)
		text := hint.Text(err)
		if !strings.Contains(err.Error(), s.Location().Target) || hint.Of(err) == "" ||
			strings.Contains(text, storetest.KeyID) || strings.Contains(text, storetest.Secret) {
			t.Errorf("bad message: %s", text)
		}
	}
	return all
}

func wantNoStore(t *testing.T, s store.Store) {
	t.Helper()
	for _, err := range wantFailure(t, s, errs.NotFound) {
		if !errors.Is(err, store.ErrNoStore) {
			t.Errorf("got %v, want ErrNoStore", err)
		}
	}
}

// conform tests what all stores have in common. empty returns a new one.
func conform(t *testing.T, empty func(*testing.T) store.Store) {
	run := func(name string, test func(*testing.T, context.Context, store.Store)) {
		t.Run(name, func(t *testing.T) { test(t, t.Context(), empty(t)) })
	}
	run("Sizes", func(t *testing.T, ctx context.Context, s store.Store) {
		for _, size := range []int{0, 1, 32<<10 + 1, 5<<20 + 1} {
			name, data := fmt.Sprint("d/", size), make([]byte, size)
			rand.NewChaCha8([32]byte{}).Read(data)
			var paid atomic.Int64
			check(t, s.Create(ctx, name, data, func(_ context.Context, n int) error {
				if paid.Add(int64(n)); n > 32<<10 {
					t.Errorf("paced %d bytes at once", n)
				}
				return nil
			}))
			got, err := s.Read(ctx, store.Object{Name: name})
			if err != nil || !bytes.Equal(got, data) || paid.Load() != int64(size) {
				t.Fatalf("%d bytes: paced %d, read %d, %v", size, paid.Load(), len(got), err)
			}
			wantKind(t, s.Create(ctx, name, data, nil), errs.Exists)
			if found, err := s.Stat(ctx, name); err != nil || found.Size != int64(size) || found.Written.IsZero() {
				t.Fatalf("Stat(%s) = %v, %v", name, found, err)
			}
			check(t, s.Probe(ctx, store.Object{Name: name}))
			_, err = s.Stat(ctx, name+"-absent")
			wantKind(t, err, errs.NotFound)
		}
	})
	run("List", func(t *testing.T, ctx context.Context, s store.Store) {
		wantObjects(t, s, "")
		wantDirs(t, s)
		all := []string{"a-b/x", "a.b", "a/b/c", "a/b0", "a/c +%2F&é", "a0/x", "top"}
		create(t, s, all[3:]...)
		create(t, s, all[:3]...)
		wantObjects(t, s, "", all...)
		wantObjects(t, s, "a", all[:6]...)
		wantObjects(t, s, "a/", all[2:5]...)
		wantObjects(t, s, "a/b", all[2:4]...)
		wantObjects(t, s, "top", "top")
		wantObjects(t, s, "top/")
		wantObjects(t, s, "none/")
		wantDirs(t, s, "a", "a-b", "a0")
	})
	run("Delete", func(t *testing.T, ctx context.Context, s store.Store) {
		create(t, s, "a/1", "a/10", "b/c/1")
		for _, name := range []string{"a/1", "a/1", "b/c/1", "none/1", "a"} {
			check(t, s.Delete(ctx, name))
		}
		wantObjects(t, s, "", "a/10")
		wantDirs(t, s, "a")
		_, err := s.Read(ctx, store.Object{Name: "a/1"})
		wantKind(t, err, errs.NotFound)
		if errors.Is(err, store.ErrNoStore) || !strings.Contains(err.Error(), s.Location().URL("a/1")) {
			t.Fatalf("bad error: %v", err)
		}
		create(t, s, "a/1")
		wantObjects(t, s, "", "a/1", "a/10")
	})
	run("OneWriterWins", func(t *testing.T, ctx context.Context, s store.Store) {
		results := make([]error, 6)
		var g errgroup.Group
		for i := range results {
			g.Go(func() error { results[i] = s.Create(ctx, "d/x", []byte{byte(i)}, nil); return nil })
		}
		g.Wait()
		objects, err := s.List(ctx, "")
		if err != nil || len(objects) != 1 {
			t.Fatal(objects, err, results)
		}
		data, err := s.Read(ctx, objects[0])
		check(t, err)
		for i, err := range results {
			if i == int(data[0]) {
				check(t, err)
			} else {
				wantKind(t, err, errs.Exists)
			}
		}
	})
	run("FailedUploadLeavesNothing", func(t *testing.T, ctx context.Context, s store.Store) {
		stop, calls := errs.New(errs.OverQuota, "stop"), 0
		err := s.Create(ctx, "d/x", make([]byte, 1<<20), func(context.Context, int) error {
			if calls++; calls == 3 {
				return stop
			}
			return nil
		})
		if !errors.Is(err, stop) {
			t.Fatalf("got %v, want the error of the pace", err)
		}
		ctx, cancel := context.WithCancel(ctx)
		wantKind(t, s.Create(ctx, "d/y", make([]byte, 1<<20), func(ctx context.Context, _ int) error {
			cancel()
			<-ctx.Done()
			return nil
		}), errs.Interrupted)
		_, err = s.List(ctx, "")
		wantKind(t, err, errs.Interrupted)
		wantObjects(t, s, "")
		wantDirs(t, s)
	})
	run("InvalidNames", func(t *testing.T, ctx context.Context, s store.Store) {
		for _, name := range []string{"", ".", "../x", "a/../../x", "/x", "a//b", "a/", "a/.b", "a\x00", "\xff"} {
			wantKind(t, s.Create(ctx, name, nil, nil), errs.Invalid)
			wantKind(t, s.Delete(ctx, name), errs.Invalid)
			_, err := s.Read(ctx, store.Object{Name: name})
			wantKind(t, err, errs.Invalid)
		}
	})
}

func TestS3Server(t *testing.T) {
	server, plain := storetest.New(t, storetest.Program(*program), storetest.BucketOptions{})
	ctx, client := t.Context(), server.Client
	versioned, err := server.MakeBucket(ctx, "versioned", storetest.BucketOptions{Versions: true})
	check(t, err)
	locked, err := server.MakeBucket(ctx, "locked", storetest.BucketOptions{LockDays: 1})
	check(t, err)

	// below returns a store at a prefix of its own.
	below := func(t *testing.T, l store.Location) store.Store {
		return open(t, store.Location{Target: l.URL(t.Name()), Endpoint: l.Endpoint})
	}
	split := func(s store.Store, name string) (bucket, key string) {
		bucket, key, _ = strings.Cut(strings.TrimPrefix(s.Location().URL(name), "s3://"), "/")
		return bucket, key
	}
	overwrite := func(t *testing.T, s store.Store, name string) {
		bucket, key := split(s, name)
		_, err := client.PutObject(ctx, bucket, key, strings.NewReader("forged"), 6,
			minio.PutObjectOptions{SendContentMd5: true})
		check(t, err)
	}
	hide := func(t *testing.T, s store.Store, name string) {
		bucket, key := split(s, name)
		check(t, client.RemoveObject(ctx, bucket, key, minio.RemoveObjectOptions{}))
	}
	versions := func(t *testing.T, s store.Store, prefix string) (all []minio.ObjectInfo) {
		bucket, key := split(s, prefix)
		for v := range client.ListObjectsIter(ctx, bucket,
			minio.ListObjectsOptions{Prefix: key, Recursive: true, WithVersions: true}) {
			check(t, v.Err)
			if !strings.HasSuffix(v.Key, "/") {
				all = append(all, v)
			}
		}
		return all
	}
	tamper := func(t *testing.T, s store.Store) {
		create(t, s, "a/replaced", "b/hidden", "c/both")
		overwrite(t, s, "a/replaced")
		overwrite(t, s, "a/replaced")
		hide(t, s, "b/hidden")
		hide(t, s, "c/both")
		wantKind(t, s.Create(ctx, "c/both", []byte("second"), nil), errs.Exists)
		wantObjects(t, s, "", "a/replaced", "b/hidden", "c/both")
		wantDirs(t, s, "a", "b", "c")
	}

	t.Run("Plain", func(t *testing.T) { conform(t, func(t *testing.T) store.Store { return below(t, plain) }) })
	t.Run("Versioned", func(t *testing.T) { conform(t, func(t *testing.T) store.Store { return below(t, versioned) }) })
	t.Run("OldestVersion", func(t *testing.T) {
		s := below(t, versioned)
		tamper(t, s)
		for _, name := range []string{"a/replaced", "b/hidden", "c/both"} {
			check(t, s.Delete(ctx, name))
		}
		if left := versions(t, s, ""); len(left) != 0 {
			t.Fatalf("Delete has left %v", left)
		}
	})
	t.Run("OnlyAMarker", func(t *testing.T) {
		s := below(t, versioned)
		create(t, s, "d/x")
		v := versions(t, s, "")[0]
		hide(t, s, "d/x")
		check(t, client.RemoveObject(ctx, "versioned", v.Key, minio.RemoveObjectOptions{VersionID: v.VersionID}))
		wantObjects(t, s, "")
		wantDirs(t, s)
		create(t, s, "d/x")
		wantObjects(t, s, "", "d/x")
	})
	t.Run("VersionsEnabledLater", func(t *testing.T) {
		l, err := server.MakeBucket(ctx, "later", storetest.BucketOptions{})
		check(t, err)
		s := open(t, store.Location{Target: "s3://later", Endpoint: l.Endpoint})
		create(t, s, "d/x")
		check(t, client.EnableVersioning(ctx, "later"))
		overwrite(t, s, "d/x")
		wantObjects(t, s, "", "d/x")
		check(t, s.Delete(ctx, "d/x"))
		wantObjects(t, s, "")
	})
	t.Run("ObjectLock", func(t *testing.T) {
		s := below(t, locked)
		tamper(t, s)
		create(t, s, "d/intact")
		for _, name := range []string{"a/replaced", "b/hidden", "c/both", "d/intact"} {
			if err := s.Delete(ctx, name); !errors.Is(err, store.ErrLocked) {
				t.Errorf("got %v, want ErrLocked", err)
			}
		}
		wantObjects(t, s, "", "a/replaced", "b/hidden", "c/both", "d/intact")
		if left := versions(t, s, "d/"); len(left) != 1 {
			t.Fatalf("a refused Delete has left %v", left)
		}
	})
	if *pages {
		t.Run("ManyPages", func(t *testing.T) {
			for _, l := range []store.Location{plain, versioned} {
				s := below(t, l)
				var names []string
				for i := range 2100 {
					names = append(names, fmt.Sprintf("%s/%04d", []string{"a", "a-b", "a/b", "c"}[i%4], i))
				}
				create(t, s, names...)
				if l == versioned {
					for _, name := range names[:1200] {
						overwrite(t, s, name)
					}
				}
				slices.Sort(names)
				wantObjects(t, s, "", names...)
				wantDirs(t, s, "a", "a-b", "c")
			}
		})
	}
	t.Run("WrongCredentials", func(t *testing.T) {
		for _, variable := range []string{"AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID"} {
			t.Setenv(variable, storetest.Secret+"-wrong")
			wantFailure(t, below(t, plain), errs.AccessDenied)
		}
	})
	t.Run("MissingBucket", func(t *testing.T) {
		for _, region := range []string{"us-east-1", ""} {
			t.Setenv("AWS_REGION", region)
			wantNoStore(t, open(t, store.Location{Target: "s3://missing/dfs", Endpoint: server.Endpoint}))
		}
	})
	t.Run("Outage", func(t *testing.T) {
		s := below(t, plain)
		create(t, s, "a/before")
		check(t, server.Freeze())
		impatient := below(t, plain)
		store.SetSilence(impatient, 100*time.Millisecond)
		wantFailure(t, impatient, errs.Unavailable)
		check(t, server.Thaw())
		wantObjects(t, s, "a/", "a/before")
		server.Stop()
		wantFailure(t, s, errs.Unavailable)
		check(t, server.Restart(ctx))
		create(t, s, "a/later")
		wantObjects(t, s, "a/", "a/before", "a/later")
	})
}
