package fusefs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/kernel"
	"dfs/namespace"
	"dfs/tests/testenv"
)

// cached enables kernel caching with a timeout that outlasts any test.
func cached(c *Config) { c.Cache = time.Hour }

// standalone is the configuration of dfs up.
func standalone(c *Config) { c.Cache, c.Standalone = time.Hour, true }

func absent(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// With Config.Cache, the kernel caches both positive and negative lookups.
func TestCacheSavesRequests(t *testing.T) {
	m := mount(t, cached)
	m.sh(t, "mkdir -p a/b; echo x > a/b/f")
	look := func() {
		stat(t, filepath.Join(m.dir, "a/b/f"))
		if !absent(filepath.Join(m.dir, "a/b/none")) {
			t.Error("lookup of a missing file did not return ENOENT")
		}
	}
	// The shell's RELEASE is asynchronous, so it can be counted after the shell has exited.
	eventually(t, "repeated lookups cost no request", func() bool {
		before := m.requests()
		look()
		return m.requests() == before
	})
}

// With Config.Cache, READDIRPLUS returns the attributes with the listing.
func TestCachedListingSavesRequests(t *testing.T) {
	testenv.NeedKernel(t, kernel.LongListings)
	store := vfstest.NewStore(t)
	const files = 300
	for i := range files {
		store.MustFrom(vfstest.Other, ids.Namespace, namespace.Create{
			Parent: ids.RootIno, Name: fmt.Sprint(i), Mode: unix.S_IFREG | 0o644,
		}.Encode())
	}
	m := remount(t, store, cached)
	store.TakeLease(namespace.Claim{Dir: ids.RootIno, Parts: namespace.Listing})
	before := m.requests()
	m.sh(t, "test $(du -a . | wc -l) = 301")
	if n := m.requests() - before; n > files/5 {
		t.Errorf("stat of %d files cost %d requests", files, n)
	}
}

// U16: every remote change invalidates the kernel's caches.
func TestRemoteChangesInvalidateCache(t *testing.T) {
	m := mount(t, cached)
	at := func(name string) string { return filepath.Join(m.dir, name) }
	m.sh(t, "mkdir d; echo x > f; echo y > g; echo z > h")
	root, ino := ids.RootIno, ids.Ino(stat(t, at("f")).Ino)
	fd, err := unix.Open(at("f"), unix.O_RDONLY, 0)
	must(t, err)
	defer unix.Close(fd)
	for _, c := range []struct {
		what string
		sub  ids.Subgroup
		op   interface{ Encode() []byte }
		data string
		seen func() bool
	}{
		{"chmod", ids.Namespace, namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o600}, "", func() bool {
			return stat(t, at("f")).Mode&0o777 == 0o600
		}},
		{"write", m.store.DataShard(ino), contents.Write{Ino: ino}, "longer", func() bool {
			return stat(t, at("f")).Size == 6
		}},
		{"write to an open file", m.store.DataShard(ino), contents.Write{Ino: ino}, "LONGER", func() bool {
			var b [6]byte
			_, err := unix.Pread(fd, b[:], 0)
			return err == nil && string(b[:]) == "LONGER"
		}},
		{"create", ids.Namespace, namespace.Create{Parent: root, Name: "new", Mode: unix.S_IFREG | 0o644}, "",
			func() bool { return !absent(at("new")) }},
		{"link", ids.Namespace, namespace.Link{Ino: ino, Parent: root, Name: "link"}, "", func() bool {
			return !absent(at("link")) && stat(t, at("f")).Nlink == 2
		}},
		{"unlink", ids.Namespace, namespace.Unlink{Parent: root, Name: "g"}, "", func() bool {
			return absent(at("g"))
		}},
		{"rename over another", ids.Namespace, namespace.Rename{
			OldParent: root, OldName: "f", NewParent: root, NewName: "h",
		}, "", func() bool {
			return absent(at("f")) && ids.Ino(stat(t, at("h")).Ino) == ino
		}},
		{"rmdir", ids.Namespace, namespace.Rmdir{Parent: root, Name: "d"}, "", func() bool { return absent(at("d")) }},
	} {
		m.store.TakeLease(namespace.Claim{Dir: root, Parts: namespace.Listing})
		if first := c.seen(); first || c.seen() { // the second look is served from the cache
			t.Errorf("%s: visible before the operation", c.what)
		}
		m.store.MustFrom(vfstest.Other, c.sub, c.op.Encode(), []byte(c.data))
		eventually(t, "U16: "+c.what+" on another node is visible", c.seen)
	}
}

// U16: invalidations reach a remotely moved directory that the kernel knows only by its old node
// ID, for example as a working directory.
func TestMovedDirectoryIsInvalidated(t *testing.T) {
	w := newWire(t, cached)
	before := w.f.nodes.refDir(9, &namespace.Inode{}, kcache.Dentry{Parent: 1, Name: "before"})
	w.f.Forget(uint64(w.f.nodes.refDir(9, &namespace.Inode{}, kcache.Dentry{Parent: 1, Name: "after"}).id), 1)
	var invalidated []uint64
	w.conn.onInvalidateEntry = func(parent uint64) { invalidated = append(invalidated, parent) }
	w.f.cache.Bypassed(ids.Namespace, 1, namespace.Create{Parent: 9, Name: "new", Mode: unix.S_IFREG}.Encode())
	if w.f.cache.FlushNames(); !slices.Equal(invalidated, []uint64{uint64(before.id)}) {
		t.Errorf("U16: invalidated the nodes %d, want %d", invalidated, before.id)
	}
}

// U16: opening or locking a file makes all earlier writes visible.
func TestOpenAndLockRevalidateCache(t *testing.T) {
	m := mount(t, cached, func(c *Config) { c.NoAtime = true }) // atime tracking would force a GETATTR
	m.store.TakeLease(namespace.Claim{Dir: ids.RootIno, Parts: namespace.Listing})
	path := filepath.Join(m.dir, "f")
	write(t, path, "first ...")
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	ino := ids.Ino(cachedIno(t, f))
	m.store.OnApply(func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
		if m.f.fs.OnApply(sub, origin, at, op); sub != ids.Namespace && origin != vfstest.Self {
			m.f.cache.MarkStale(ino)
		}
	})
	m.store.OnAcknowledge(func(ids.Subgroup, []byte) {}) // as if the mount had lost its leases unawares
	for i := range 300 {
		text := fmt.Sprintf("write %03d%s", i, strings.Repeat("+", i))
		eventually(t, "the attributes are cached", func() bool {
			before := m.requests()
			stat(t, path)
			return m.requests() == before
		})
		m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), contents.Write{Ino: ino}.Encode(), []byte(text))
		if i%2 == 0 {
			if got := read(t, path); got != text {
				t.Fatalf("U16: opened after %q was written, read %q", text, got)
			}
			continue
		}
		must(t, unix.Flock(int(f.Fd()), unix.LOCK_EX))
		buf := make([]byte, len(text))
		if _, err := f.ReadAt(buf, 0); err != nil || string(buf) != text {
			t.Fatalf("U16: locked after %q was written, read %q, %v", text, buf, err)
		}
		must(t, unix.Flock(int(f.Fd()), unix.LOCK_UN))
	}
}

// The POSIX suite also passes with Config.Cache.
func TestPosixCached(t *testing.T) {
	mount(t, cached).client(t, "^TestClientPosix$")
	mount(t, standalone).client(t, "^TestClientPosix$")
}

// U16: the kernel caches nothing without a lease.
func TestCacheNeedsLease(t *testing.T) {
	s := vfstest.New(t, vfstest.Config{Remote: true, NoLeases: true})
	m := remount(t, s, cached)
	m.sh(t, "echo >f; ls -l; test ! -e g")
	before := stat(t, m.dir).Mtim
	op := namespace.Link{Ino: s.InoAt(t, "f"), Parent: ids.RootIno, Name: "g"}
	s.MustFrom(vfstest.Other, ids.Namespace, op.Encode())
	if stat(t, m.dir).Mtim == before {
		t.Error("the directory has its old mtime")
	}
	m.sh(t, "test $(stat -c %h f) = 2 && test -e g && ls | grep -q g")
}

// U16: a name does not take its term along to a directory without a lease.
func TestRenameEndsTerm(t *testing.T) {
	m := mount(t, cached)
	m.store.TakeLease(namespace.Claim{Dir: ids.RootIno, Parts: namespace.Listing})
	m.sh(t, "mkdir d; echo >f; stat f f")
	to := filepath.Join(m.dir, "d/g")
	must(t, unix.Rename(filepath.Join(m.dir, "f"), to))
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Rename{
		OldParent: m.store.InoAt(t, "d"), OldName: "g", NewParent: ids.RootIno, NewName: "h",
	}.Encode())
	if m.f.cache.FlushNames(); !absent(to) {
		t.Error("the old name is cached")
	}
}
