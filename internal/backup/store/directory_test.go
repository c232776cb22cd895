package store_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
)

func emptyDirectory(t *testing.T) store.Store { return open(t, store.Location{Target: t.TempDir()}) }

// wantTree checks the paths and modes of everything in a store's directory.
func wantTree(t *testing.T, s store.Store, want ...string) {
	t.Helper()
	var got []string
	root := os.DirFS(s.Location().Target)
	check(t, fs.WalkDir(root, ".", func(name string, _ fs.DirEntry, err error) error {
		check(t, err)
		info, err := fs.Lstat(root, name)
		check(t, err)
		got = append(got, fmt.Sprintf("%s %o", name, info.Mode().Perm()))
		return nil
	}))
	if !slices.Equal(got[1:], want) {
		t.Fatalf("the directory has %q, want %q", got[1:], want)
	}
}

// publishWith replaces the first n ways to name a file.
func publishWith(t *testing.T, n int, fn func(context.Context, *os.Root, string, string) error) {
	saved := slices.Clone(*store.Publishers)
	t.Cleanup(func() { *store.Publishers = saved })
	for i := range n {
		(*store.Publishers)[i] = fn
	}
}

func TestDirectory(t *testing.T) {
	for i, name := range []string{"Local", "NoRenameFlags", "NoLinksEither"} {
		t.Run(name, func(t *testing.T) {
			publishWith(t, i, func(context.Context, *os.Root, string, string) error { return unix.EINVAL })
			conform(t, emptyDirectory)
			s := emptyDirectory(t)
			create(t, s, "a/b/c")
			wantKind(t, s.Create(t.Context(), "a/b/c", nil, nil), errs.Exists)
			wantTree(t, s, "a 700", "a/b 700", "a/b/c 600")
			check(t, s.Delete(t.Context(), "a/b/c"))
			wantTree(t, s)
		})
	}
}

func TestOnlyPrepareMakesTheRoot(t *testing.T) {
	l := store.Location{Target: filepath.Join(t.TempDir(), "share", "backup")}
	s := open(t, l)
	wantNoStore(t, s)
	check(t, s.Prepare(t.Context()))
	create(t, s, "x")
	check(t, s.Prepare(t.Context()))
	wantObjects(t, s, "", "x")
	if open(t, store.Location{Target: l.URL("x")}).Prepare(t.Context()) == nil {
		t.Fatal("Prepare has accepted a file")
	}
}

func TestTemporaryFiles(t *testing.T) {
	s := emptyDirectory(t)
	create(t, s, "d/x")
	stale, recent := s.Location().URL("d/.dfs-tmp-stale"), s.Location().URL("d/.dfs-tmp-recent")
	check(t, os.WriteFile(stale, nil, 0o600))
	check(t, os.WriteFile(recent, nil, 0o600))
	check(t, os.Chtimes(stale, time.Time{}, time.Now().Add(-48*time.Hour)))
	lock := s.Location().URL("d/.dfs-tmp-y.lock") // a server whose clock is behind makes it look older than it is
	check(t, os.WriteFile(lock, nil, 0o600))
	check(t, os.Chtimes(lock, time.Time{}, time.Now().Add(-time.Hour)))
	wantObjects(t, s, "", "d/x")
	check(t, s.Delete(t.Context(), "d/x"))
	wantTree(t, s, "d 700", "d/.dfs-tmp-recent 600", "d/.dfs-tmp-y.lock 600")
	wantDirs(t, s)
}

// Renaming the root stands in for unmounting it.
func TestCreateRequiresMarker(t *testing.T) {
	s := emptyDirectory(t)
	ctx, root := t.Context(), s.Location().Target
	marked := s.Require(store.Marker{Names: []string{"first", "second"}, Contents: []byte("id")})
	check(t, s.Create(ctx, "first", []byte("damaged"), nil))
	check(t, s.Create(ctx, "second", []byte("id"), nil))
	share := open(t, store.Location{Target: filepath.Join(t.TempDir(), "share")})
	check(t, marked.Create(ctx, "d/x", []byte("d/x"), func(context.Context, int) error {
		return errors.Join(os.Rename(root, share.Location().Target), os.Mkdir(root, 0o700))
	}))
	wantObjects(t, share, "d/", "d/x")
	check(t, s.Create(ctx, "second", []byte("another"), nil))
	if err := marked.Create(ctx, "d/y", nil, nil); !errors.Is(err, store.ErrNoMarker) {
		t.Errorf("Create without the marker: %v", err)
	}
	wantDirs(t, s)
}

func TestForeignFiles(t *testing.T) {
	s, outside := emptyDirectory(t), emptyDirectory(t)
	ctx, at := t.Context(), s.Location().URL
	create(t, outside, "secret")
	check(t, os.Symlink(outside.Location().Target, at("link")))
	check(t, unix.Mkfifo(at("fifo"), 0o600))
	wantObjects(t, s, "")
	wantObjects(t, s, "../")
	wantDirs(t, s)
	if data, err := s.Read(ctx, store.Object{Name: "link/secret"}); err == nil {
		t.Errorf("read %q outside the root", data)
	}
	wantKind(t, s.Create(ctx, "link/new", nil, nil), errs.IO)
	wantKind(t, s.Delete(ctx, "link/secret"), errs.IO)
	wantObjects(t, outside, "", "secret")
	_, err := s.Read(ctx, store.Object{Name: "fifo"})
	wantKind(t, err, errs.NotFound)

	create(t, s, "huge")
	if err := s.Create(ctx, "huge/x", nil, nil); err == nil || errs.KindOf(err) == errs.Exists {
		t.Errorf("Create below a file: %v", err)
	}
	check(t, os.Truncate(at("huge"), store.MaxSize+1))
	_, err = s.Read(ctx, store.Object{Name: "huge"})
	wantKind(t, err, errs.TooLarge)
}

// Delete removes empty directories, also those in which another call is about to create a file.
func TestCreateWhileDirectoriesAreRemoved(t *testing.T) {
	s := emptyDirectory(t)
	var g errgroup.Group
	for i := range 3 {
		g.Go(func() (err error) {
			name := fmt.Sprint("a/b/", i)
			for n := 0; n < 30 && err == nil; n++ {
				if err = s.Create(t.Context(), name, nil, nil); err == nil {
					err = s.Delete(t.Context(), name)
				}
			}
			return err
		})
	}
	check(t, g.Wait())
}

func TestFullDirectory(t *testing.T) {
	publishWith(t, 1, func(context.Context, *os.Root, string, string) error { return unix.EDQUOT })
	s := emptyDirectory(t)
	wantKind(t, s.Create(t.Context(), "d/x", nil, nil), errs.NoSpace)
	wantTree(t, s)
}

// A Pace that ignores its context stands in for a system call that does not return.
func TestHungFilesystem(t *testing.T) {
	s, release := emptyDirectory(t), make(chan struct{})
	for range 16 {
		ctx, cancel := context.WithCancel(t.Context())
		wantKind(t, s.Create(ctx, "x", []byte("late"), func(context.Context, int) error {
			cancel()
			<-release
			return nil
		}), errs.Interrupted)
	}
	store.SetSilence(s, 10*time.Millisecond)
	wantFailure(t, s, errs.Unavailable) // no further thread is risked
	close(release)
	store.SetSilence(s, time.Minute)
	create(t, s, "x")
	wantObjects(t, s, "", "x")
}
