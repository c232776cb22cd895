package fusefs

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// requests returns the number of requests received from the kernel.
func (m *testMount) requests() uint64 {
	s := m.Stats()
	return s.Inline + s.Detached
}

// hasAttrWarranty reports whether the kernel may cache the attributes of ino.
func (m *testMount) hasAttrWarranty(ino ids.Ino) bool { return m.f.cache.Probe().HasAttrWarranty(ino) }

// With attribute warranties, path resolution needs no GETATTR for each directory.
func TestAttrWarrantySavesRequests(t *testing.T) {
	m := mount(t)
	dir := filepath.Join(m.dir, "d")
	must(t, os.Mkdir(dir, 0o755))
	eventually(t, "stat of a directory costs only a LOOKUP", func() bool {
		before := m.requests()
		stat(t, dir)
		return m.requests() == before+1
	})
}

// U13: every remote change to a directory is visible immediately, despite an attribute warranty.
func TestDirAttrWarrantyIsRevoked(t *testing.T) {
	m := mount(t)
	dir := filepath.Join(m.dir, "d")
	must(t, os.Mkdir(dir, 0o755))
	ino := ids.Ino(stat(t, dir).Ino)
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	must(t, err)
	defer unix.Close(fd)
	fstat := func() (s unix.Stat_t) { must(t, unix.Fstat(fd, &s)); return s }
	shown := func() (s unix.Stat_t) {
		// fstat sends no LOOKUP, which would refresh the attributes and hide a stale cache.
		s = fstat()
		s.Atim = unix.Timespec{}
		return s
	}
	for _, c := range []struct {
		what string
		op   namespace.Op
		seen func(before, after unix.Stat_t) bool
	}{
		{"chmod", namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o700}, func(_, s unix.Stat_t) bool {
			return s.Mode&0o777 == 0o700
		}},
		{"create", namespace.Create{Parent: ino, Name: "f", Mode: unix.S_IFREG | 0o644, Exclusive: true},
			func(b, s unix.Stat_t) bool { return s.Mtim != b.Mtim }},
		{"mkdir", namespace.Create{Parent: ino, Name: "sub", Mode: unix.S_IFDIR | 0o755, Exclusive: true},
			func(b, s unix.Stat_t) bool { return s.Nlink == b.Nlink+1 }},
		{"unlink", namespace.Unlink{Parent: ino, Name: "f"}, func(b, s unix.Stat_t) bool { return s.Mtim != b.Mtim }},
		{"rmdir of a child", namespace.Rmdir{Parent: ino, Name: "sub"}, func(b, s unix.Stat_t) bool {
			return s.Nlink == b.Nlink-1
		}},
		{"setxattr", namespace.SetXattr{Ino: ino, Name: "user.a", Value: []byte("b")}, func(b, s unix.Stat_t) bool {
			return s.Ctim != b.Ctim
		}},
		{"rename", namespace.Rename{
			OldParent: ids.RootIno, OldName: "d", NewParent: ids.RootIno, NewName: "e",
		}, func(b, s unix.Stat_t) bool { return s.Ctim != b.Ctim }},
		{"rmdir", namespace.Rmdir{Parent: ids.RootIno, Name: "e"}, func(_, s unix.Stat_t) bool { return s.Nlink == 0 }},
	} {
		eventually(t, "an attribute warranty is granted", func() bool { shown(); return m.hasAttrWarranty(ino) })
		before := shown()
		m.store.MustFrom(vfstest.Other, ids.Namespace, c.op.Encode())
		if after := shown(); !c.seen(before, after) {
			t.Errorf("U13: remote %s is not visible: %+v", c.what, after)
		}
	}
}

// U13: a remote permission change takes effect immediately.
func TestRemoteChmodIsEnforced(t *testing.T) {
	m := mount(t)
	dir := filepath.Join(m.dir, "d")
	must(t, os.Mkdir(dir, 0o777))
	ino := ids.Ino(stat(t, dir).Ino)
	write(t, filepath.Join(dir, "f"), "x")
	eventually(t, "an attribute warranty is granted", func() bool { stat(t, dir); return m.hasAttrWarranty(ino) })
	if out, err := m.run("setpriv --reuid 65534 --clear-groups cat d/f"); err != nil || out != "x" {
		t.Fatalf("%q, %v", out, err)
	}
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.SetAttr{
		Ino: ino, Valid: namespace.AttrMode, Mode: 0o700,
	}.Encode())
	if out, err := m.run("setpriv --reuid 65534 --clear-groups cat d/f"); err == nil {
		t.Errorf("U13: directory is still accessible after a remote chmod: %q", out)
	}
}

// U13: every remote change to a file is visible immediately, despite an attribute warranty.
func TestFileAttrWarrantyIsRevoked(t *testing.T) {
	m := mount(t)
	dir, path := ids.RootIno, filepath.Join(m.dir, "f")
	write(t, path, "x")
	ino := ids.Ino(stat(t, path).Ino)
	fd, err := unix.Open(path, unix.O_PATH, 0) // O_PATH sends no OPEN
	must(t, err)
	defer unix.Close(fd)
	shown := func() (s unix.Stat_t) { must(t, unix.Fstat(fd, &s)); return s }
	data := m.store.DataShard(ino)
	for _, c := range []struct {
		what, path string
		sub        ids.Subgroup
		op         interface{ Encode() []byte }
		data       string
		seen       func(before, after unix.Stat_t) bool
	}{
		{"chmod", "f", ids.Namespace, namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o600}, "",
			func(_, s unix.Stat_t) bool { return s.Mode&0o777 == 0o600 }},
		{"write", "f", data, contents.Write{Ino: ino}, "longer", func(_, s unix.Stat_t) bool { return s.Size == 6 }},
		{"truncate", "f", data, contents.Truncate{Ino: ino, Size: 3}, "", func(_, s unix.Stat_t) bool {
			return s.Size == 3
		}},
		{"utimensat", "f", data, contents.SetTimes{
			Ino: ino, Mtime: contents.Time{Kind: contents.TimeAt, At: 5e9},
		}, "", func(_, s unix.Stat_t) bool { return s.Mtim.Sec == 5 }},
		{"rename", "f", ids.Namespace, namespace.Rename{
			OldParent: dir, OldName: "f", NewParent: dir, NewName: "g",
		}, "", func(b, s unix.Stat_t) bool { return s.Ctim != b.Ctim }},
		{"link", "g", ids.Namespace, namespace.Link{Ino: ino, Parent: dir, Name: "h"}, "", func(_, s unix.Stat_t) bool {
			return s.Nlink == 2
		}},
	} {
		eventually(t, "an attribute warranty is granted", func() bool {
			stat(t, filepath.Join(m.dir, c.path))
			return m.hasAttrWarranty(ino)
		})
		before := shown()
		m.store.MustFrom(vfstest.Other, c.sub, c.op.Encode(), []byte(c.data))
		if after := shown(); !c.seen(before, after) {
			t.Errorf("U13: remote %s is not visible: %+v", c.what, after)
		}
	}
	stat(t, filepath.Join(m.dir, "g"))
	if m.hasAttrWarranty(ino) {
		t.Error("U13: warranted a file with two links; unlinking the other would not revoke the warranty")
	}
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Unlink{Parent: dir, Name: "h"}.Encode())
	eventually(t, "an attribute warranty is granted", func() bool {
		stat(t, filepath.Join(m.dir, "g"))
		return m.hasAttrWarranty(ino)
	})
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Unlink{Parent: dir, Name: "g"}.Encode())
	if s := shown(); s.Nlink != 0 {
		t.Errorf("U13: remote unlink is not visible: %+v", s)
	}
}

// Repeated small reads of an open file do not each cost a GETATTR.
func TestRepeatedReadsSaveRequests(t *testing.T) {
	m := mount(t)
	f := m.createAndOpen(t, "f", "text")
	eventually(t, "ten reads cost at most one request", func() bool {
		before := m.requests()
		for range 10 {
			m.wantContents(t, f, "text")
		}
		return m.requests() <= before+1
	})
}

// createAndOpen writes a file and opens it read-only.
func (m *testMount) createAndOpen(t *testing.T, name, text string) *os.File {
	t.Helper()
	write(t, filepath.Join(m.dir, name), text)
	f, err := os.Open(filepath.Join(m.dir, name))
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

func (m *testMount) wantContents(t *testing.T, f *os.File, want string) {
	t.Helper()
	got := make([]byte, len(want)+1)
	if n, _ := f.ReadAt(got, 0); string(got[:n]) != want {
		t.Errorf("U2: read %q, want %q", got[:n], want)
	}
}

// U2, U13: read and fstat on an open file see every remote change immediately.
func TestOpenFileAttrWarrantyIsRevoked(t *testing.T) {
	m := mount(t)
	f := m.createAndOpen(t, "f", "text")
	fstat := func() (s unix.Stat_t) { must(t, unix.Fstat(int(f.Fd()), &s)); return s }
	dir, ino := ids.RootIno, ids.Ino(fstat().Ino)
	data := m.store.DataShard(ino)
	text := "text"
	for _, c := range []struct {
		what string
		sub  ids.Subgroup
		op   interface{ Encode() []byte }
		data string
		text string
	}{
		{"write", data, contents.Write{Ino: ino}, "next", "next"},
		{"append", data, contents.Append{Ino: ino}, "s", "nexts"},
		{"truncate", data, contents.Truncate{Ino: ino, Size: 2}, "", "ne"},
		{"chmod", ids.Namespace, namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o600}, "", "ne"},
		{"link", ids.Namespace, namespace.Link{Ino: ino, Parent: dir, Name: "g"}, "", "ne"},
		{"rename", ids.Namespace, namespace.Rename{
			OldParent: dir, OldName: "f", NewParent: dir, NewName: "h",
		}, "", "ne"},
		{"unlink", ids.Namespace, namespace.Unlink{Parent: dir, Name: "g"}, "", "ne"},
		{"unlink of the last name", ids.Namespace, namespace.Unlink{Parent: dir, Name: "h"}, "", "ne"},
	} {
		eventually(t, "an attribute warranty is granted", func() bool {
			m.wantContents(t, f, text)
			return m.hasAttrWarranty(ino)
		})
		before := fstat()
		m.store.MustFrom(vfstest.Other, c.sub, c.op.Encode(), []byte(c.data))
		text = c.text
		m.wantContents(t, f, text)
		if after := fstat(); after.Ctim == before.Ctim || after.Size != int64(len(text)) {
			t.Errorf("U13: remote %s is not visible: %+v", c.what, after)
		}
	}
	m.wantContents(t, f, text)
	if m.hasAttrWarranty(ino) {
		t.Error("U13: warranted an orphan; deleting it would not revoke the warranty")
	}
}

// fstat shows a read's atime update immediately, even if an O_NOATIME read came first.
func TestReadingShowsAtime(t *testing.T) {
	m := mount(t)
	f := m.createAndOpen(t, "f", "text")
	quiet, err := os.OpenFile(f.Name(), os.O_RDONLY|unix.O_NOATIME, 0)
	must(t, err)
	defer quiet.Close()
	for range 3 {
		must(t, unix.Fsetxattr(int(f.Fd()), "trusted.x", nil, 0)) // changes it
		m.wantContents(t, quiet, "text")
		m.wantContents(t, f, "text")
		var st unix.Stat_t
		must(t, unix.Fstat(int(f.Fd()), &st))
		if st.Atim.Nano() <= st.Ctim.Nano() {
			t.Errorf("read after %v, but the atime is %v", st.Ctim, st.Atim)
		}
		m.wantContents(t, f, "text")
	}
}

// U13: an open file has no warranty until it is read, because its cached pages may be stale. Only the first open here, which
// drops them all, leaves the warranty and so saves a request.
func TestOpenRevokesAttrWarranty(t *testing.T) {
	m := mount(t)
	path := filepath.Join(m.dir, "f")
	write(t, path, "x")
	ino := ids.Ino(stat(t, path).Ino)
	for _, first := range []bool{true, false} {
		eventually(t, "an attribute warranty is granted", func() bool { stat(t, path); return m.hasAttrWarranty(ino) })
		fd, err := unix.Open(path, unix.O_RDONLY, 0)
		must(t, err)
		if kept := m.hasAttrWarranty(ino); kept != first {
			t.Errorf("the open has kept the warranty: %v, want %v", kept, first)
		}
		if stat(t, path); !first && m.hasAttrWarranty(ino) {
			t.Error("stat warranted an open file")
		}
		must(t, unix.Close(fd))
	}
	eventually(t, "an attribute warranty is granted", func() bool { stat(t, path); return m.hasAttrWarranty(ino) })
}

// startupProbeStore detects whether the mount serves requests before it has registered its
// OnAcknowledge callback.
type startupProbeStore struct {
	*vfstest.Store
	dir      string
	answered bool
}

func (s *startupProbeStore) OnAcknowledge(fn func(sub ids.Subgroup, op []byte)) {
	asked := make(chan struct{})
	go func() {
		defer close(asked)
		_, _ = os.Lstat(filepath.Join(s.dir, "f"))
	}()
	select {
	case <-asked:
		s.answered = true
	case <-time.After(100 * time.Millisecond):
	}
	s.Store.OnAcknowledge(fn)
}

// U13: no warranty is granted before the mount is able to revoke it.
func TestNoAttrWarrantyBeforeCallbacks(t *testing.T) {
	var s *startupProbeStore
	mount(t, func(cfg *Config) {
		s = &startupProbeStore{Store: cfg.Store.(*vfstest.Store), dir: cfg.MountPoint}
		cfg.Store = s
	})
	if s.answered {
		t.Error("U13: a request was served before OnAcknowledge was registered")
	}
}
