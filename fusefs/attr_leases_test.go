package fusefs

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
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

// hasAttrLease reports whether the kernel may cache the attributes of ino.
func (m *testMount) hasAttrLease(ino ids.Ino) bool {
	m.f.attrLeases.mu.Lock()
	defer m.f.attrLeases.mu.Unlock()
	_, ok := m.f.attrLeases.granted[ino]
	return ok
}

// With attribute leases, path resolution needs no GETATTR for each directory.
func TestAttrLeaseSavesRequests(t *testing.T) {
	m := mount(t)
	dir := filepath.Join(m.dir, "d")
	must(t, os.Mkdir(dir, 0o755))
	eventually(t, "stat of a directory costs only a LOOKUP", func() bool {
		before := m.requests()
		stat(t, dir)
		return m.requests() == before+1
	})
}

// U13: every remote change to a directory is visible immediately, despite an attribute lease.
func TestDirAttrLeaseIsRevoked(t *testing.T) {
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
		eventually(t, "an attribute lease is granted", func() bool { shown(); return m.hasAttrLease(ino) })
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
	eventually(t, "an attribute lease is granted", func() bool { stat(t, dir); return m.hasAttrLease(ino) })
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

// newTestAttrLeases returns a lease table whose fake kernel knows only inode 5. It records the
// inodes that are invalidated, and those that the kernel reports as unknown.
func newTestAttrLeases() (g *attrLeases, invalidated, unknown *[]ids.Ino) {
	invalidated, unknown = new([]ids.Ino), new([]ids.Ino)
	g = newAttrLeases(func(ids.Ino, bool) time.Duration { return time.Second })
	g.invalidate = func(id nodeID) bool { *invalidated = append(*invalidated, ids.Ino(id)); return id == 5 }
	g.onUnknown = func(ino ids.Ino) { *unknown = append(*unknown, ino) }
	return g, invalidated, unknown
}

func dirNode(ino ids.Ino) *node { return &node{nodeKey: nodeKey{ino: ino}, id: nodeID(ino)} }

// U13: no lease is granted on attributes read before the last acknowledged operation, and no lease
// outlasts the node's read lease.
func TestAttrLeaseRefused(t *testing.T) {
	g, _, _ := newTestAttrLeases()
	before := g.epoch()
	g.onAcknowledge(ids.Namespace, namespace.Unlink{Parent: 7, Name: "x"}.Encode())
	if d := g.grantDir(dirNode(5), entryKey{}, before); d != 0 {
		t.Errorf("possibly stale attributes leased for %v", d)
	}
	if d := g.grantDir(dirNode(5), entryKey{}, g.epoch()); d != time.Second/2 {
		t.Errorf("leased for %v, want half of the read lease", d)
	}
	g.readLease = func(ids.Ino, bool) time.Duration { return minAttrLease }
	if d := g.grantDir(dirNode(6), entryKey{}, g.epoch()); d != 0 {
		t.Errorf("leased for %v although the read lease is about to expire", d)
	}
	g.readLease = func(ids.Ino, bool) time.Duration { return time.Hour }
	for ino := ids.Ino(10); ino < 10+2*maxDirLeases; ino++ {
		g.grantDir(dirNode(ino), entryKey{}, g.epoch())
	}
	if len(g.granted) != maxDirLeases {
		t.Errorf("%d leases, want the limit of %d", len(g.granted), maxDirLeases)
	}
	g.close()
	if d := g.grantDir(dirNode(5), entryKey{}, g.epoch()); d != 0 {
		t.Errorf("leased for %v after close", d)
	}
}

// U13: a remotely moved directory has several node IDs, of which only one holds a lease at a time.
func TestAttrLeaseOfMovedDirectory(t *testing.T) {
	g, invalidated, _ := newTestAttrLeases()
	moved := &node{nodeKey: nodeKey{ino: 5}, id: 5 + 1<<inoBits}
	for _, n := range []*node{dirNode(5), moved, moved} {
		if d := g.grantDir(n, entryKey{}, g.epoch()); d == 0 {
			t.Errorf("no lease for node ID %#x", n.id)
		}
	}
	g.onAcknowledge(ids.Namespace, namespace.SetAttr{Ino: 5}.Encode())
	if !slices.Equal(*invalidated, []ids.Ino{5, 5 + 1<<inoBits}) {
		t.Errorf("invalidated %#x", *invalidated)
	}
}

// If the kernel does not know an invalidated inode, the reply that introduces it may still be in
// flight, so the invalidation is retried.
func TestRevokeUnknownInode(t *testing.T) {
	g, invalidated, unknown := newTestAttrLeases()
	for _, ino := range []ids.Ino{5, 6, 7} {
		g.grantDir(dirNode(ino), entryKey{ids.RootIno, fmt.Sprint(ino)}, g.epoch())
	}
	g.onAcknowledge(ids.Namespace, namespace.Unlink{Parent: 5, Name: "x"}.Encode())
	g.onAcknowledge(ids.Namespace, namespace.Unlink{Parent: 6, Name: "x"}.Encode())
	g.onAcknowledge(ids.Namespace, namespace.Unlink{Parent: 6, Name: "x"}.Encode())
	if !slices.Equal(*invalidated, []ids.Ino{5, 6}) || !slices.Equal(*unknown, []ids.Ino{6}) {
		t.Errorf("invalidated %v, unknown %v; want [5 6], [6]", *invalidated, *unknown)
	}
	g.onAcknowledge(ids.Namespace, nil)
	if len(g.granted) != 0 {
		t.Errorf("leases left after revoking all: %v", g.granted)
	}
}

// U13: every remote change to a file is visible immediately, despite an attribute lease.
func TestFileAttrLeaseIsRevoked(t *testing.T) {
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
		eventually(t, "an attribute lease is granted", func() bool {
			stat(t, filepath.Join(m.dir, c.path))
			return m.hasAttrLease(ino)
		})
		before := shown()
		m.store.MustFrom(vfstest.Other, c.sub, c.op.Encode(), []byte(c.data))
		if after := shown(); !c.seen(before, after) {
			t.Errorf("U13: remote %s is not visible: %+v", c.what, after)
		}
	}
	stat(t, filepath.Join(m.dir, "g"))
	if m.hasAttrLease(ino) {
		t.Error("U13: leased a file with two links; unlinking the other would not revoke the lease")
	}
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Unlink{Parent: dir, Name: "h"}.Encode())
	eventually(t, "an attribute lease is granted", func() bool {
		stat(t, filepath.Join(m.dir, "g"))
		return m.hasAttrLease(ino)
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
func TestOpenFileAttrLeaseIsRevoked(t *testing.T) {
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
		eventually(t, "an attribute lease is granted", func() bool {
			m.wantContents(t, f, text)
			return m.hasAttrLease(ino)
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
	if m.hasAttrLease(ino) {
		t.Error("U13: leased an orphan; deleting it would not revoke the lease")
	}
}

// U2: no lease is granted while the page cache may be stale, so the kernel must revalidate first.
func TestNoAttrLeaseWithStalePages(t *testing.T) {
	m := mount(t)
	f := m.createAndOpen(t, "f", "text")
	m.wantContents(t, f, "text")
	st := stat(t, f.Name())
	n := m.f.nodes.findLive(ids.Ino(st.Ino))
	inode, attr := &namespace.Inode{Mode: st.Mode, Nlink: 1, Flags: namespace.NoAtime}, &fuse.Attr{}
	m.f.pages.mu.Lock()
	m.f.pages.stale[n.ino] = staleMark{due: time.Now().Add(time.Hour)}
	m.f.pages.count.Add(1)
	m.f.pages.mu.Unlock()
	if d := m.f.leaseOpenFileAttrs(n, inode, attr, m.f.attrLeases.epoch()); d != 0 {
		t.Errorf("U2: file with stale pages leased for %v", d)
	}
	m.f.pages.clearMark(n.ino, 0)
	eventually(t, "the file is leased", func() bool { // not while the report of its close arrives
		return m.f.leaseOpenFileAttrs(n, inode, attr, m.f.attrLeases.epoch()) == minAttrLease
	})
}

// Every unlink revokes all leases on files whose name is unknown, so their number is limited.
func TestUnnamedLeasesAreBounded(t *testing.T) {
	g, invalidated, _ := newTestAttrLeases()
	for ino := ids.Ino(10); ino < 10+2*maxUnnamedLeases; ino++ {
		g.grantFile(dirNode(ino), entryKey{}, g.epoch())
	}
	if g.grantFile(dirNode(5), entryKey{ids.RootIno, "f"}, g.epoch()) == 0 {
		t.Error("no lease for a file with a known name")
	}
	g.onAcknowledge(ids.Namespace, namespace.Unlink{Parent: 7, Name: "x"}.Encode())
	if len(*invalidated) != maxUnnamedLeases {
		t.Errorf("revoked %d leases, want %d", len(*invalidated), maxUnnamedLeases)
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

// U13: an open file has no lease until it is read, because its cached pages may be stale.
func TestOpenRevokesAttrLease(t *testing.T) {
	m := mount(t)
	path := filepath.Join(m.dir, "f")
	write(t, path, "x")
	ino := ids.Ino(stat(t, path).Ino)
	eventually(t, "an attribute lease is granted", func() bool { stat(t, path); return m.hasAttrLease(ino) })
	fd, err := unix.Open(path, unix.O_RDONLY, 0)
	must(t, err)
	if m.hasAttrLease(ino) {
		t.Error("open did not revoke the lease")
	}
	stat(t, path)
	if m.hasAttrLease(ino) {
		t.Error("stat leased an open file")
	}
	must(t, unix.Close(fd))
	eventually(t, "an attribute lease is granted", func() bool { stat(t, path); return m.hasAttrLease(ino) })
}

// changedAttrs reports every inode whose attributes an operation changes, except for orphans.
func TestChangedAttrs(t *testing.T) {
	s := vfstest.NewStore()
	defer s.Close()
	inos := []ids.Ino{ids.RootIno}
	made := func(parent ids.Ino, name string, mode uint32) ids.Ino {
		res := s.Must(ids.Namespace, namespace.Create{Parent: parent, Name: name, Mode: mode, Exclusive: true}.Encode())
		c, err := namespace.DecodeCreateResult(res.Body)
		must(t, err)
		inos = append(inos, c.Ino)
		return c.Ino
	}
	a, b := made(ids.RootIno, "a", unix.S_IFDIR|0o755), made(ids.RootIno, "b", unix.S_IFDIR|0o755)
	sub, empty := made(a, "sub", unix.S_IFDIR|0o755), made(b, "empty", unix.S_IFDIR|0o755)
	f, over := made(a, "f", unix.S_IFREG|0o644), made(b, "over", unix.S_IFREG|0o644)
	ctx, data := context.Background(), s.DataShard(f)
	attrs := func() map[ids.Ino]string {
		all := map[ids.Ino]string{}
		for _, ino := range inos {
			names, err := s.ReadLatest(ctx, ids.Namespace)
			must(t, err)
			state, err := s.ReadLatest(ctx, s.DataShard(ino))
			must(t, err)
			if inode, err := namespace.Stat(names, ino); err == nil {
				attr, _ := contents.Stat(state, ino)
				all[ino] = fmt.Sprintf("%x %+v", inode.Encode(), attr)
			}
		}
		return all
	}
	now := contents.Time{Kind: contents.TimeNow}
	for _, c := range []struct {
		sub ids.Subgroup
		op  interface{ Encode() []byte }
	}{
		{0, namespace.Create{Parent: a, Name: "new", Mode: unix.S_IFREG | 0o644}}, {0, namespace.Create{
			Parent: a, Name: "dir", Mode: unix.S_IFDIR | 0o755,
		}},
		{0, namespace.Tmpfile{Parent: a, Mode: 0o600}}, {0, namespace.Link{Ino: f, Parent: b, Name: "g"}},
		{0, namespace.Unlink{Parent: b, Name: "g"}},
		{data, contents.Write{Ino: f}}, {data, contents.Append{Ino: f}}, {data, contents.Truncate{Ino: f, Size: 9}},
		{data, contents.SetTimes{Ino: f, Atime: now, KeepCtime: true}}, {data, contents.Touch{
			Files: []contents.Access{{Ino: f, At: 1 << 60}},
		}}, {data, contents.PunchHole{Ino: f, Len: 1}}, {data, contents.ZeroRange{Ino: f, Len: 50}},
		{data, contents.Allocate{Ino: f, Len: 99}}, {data, contents.Clone{Src: f, Dst: f, DstOff: 200, Len: 9}},
		{data, contents.Purge{}},
		{0, namespace.Rename{OldParent: a, OldName: "f", NewParent: b, NewName: "over"}},
		{0, namespace.Rename{OldParent: b, OldName: "over", NewParent: a, NewName: "f"}},
		{0, namespace.Rename{OldParent: a, OldName: "sub", NewParent: b, NewName: "sub"}},
		{0, namespace.Rename{OldParent: b, OldName: "sub", NewParent: b, NewName: "empty"}},
		{0, namespace.Rename{
			OldParent: b, OldName: "empty", NewParent: a, NewName: "f", Flags: namespace.RenameExchange,
		}},
		{0, namespace.SetAttr{Ino: a, Valid: namespace.AttrMode, Mode: 0o711}},
		{0, namespace.SetXattr{Ino: f, Name: "user.x", Value: []byte("y")}},
		{0, namespace.RemoveXattr{Ino: f, Name: "user.x"}}, {0, namespace.SetFlags{Ino: f, Flags: namespace.NoAtime}},
		{0, namespace.Touch{Inodes: []namespace.Access{{Ino: a, At: 1 << 60}, {Ino: f, At: 1 << 60}}}},
		{0, namespace.Rmdir{Parent: a, Name: "f"}},
		{0, namespace.SetLock{}}, {0, namespace.Unlock{}}, {0, namespace.TestLock{}}, {0, namespace.CancelLock{}},
		{0, namespace.ReleaseNode{Node: vfstest.Other}},
		{0, namespace.Release{Node: vfstest.Self, Members: []ids.NodeID{vfstest.Self}, Inos: []ids.Ino{sub, empty, over}}},
		{0, namespace.Dropped{Inos: []ids.Ino{over}}}, {data, contents.Drop{Inos: []ids.Ino{over}}},
		{0, namespace.Unlink{Parent: b, Name: "empty"}}, {0, namespace.Init{}},
	} {
		names, err := s.ReadLatest(ctx, ids.Namespace)
		must(t, err)
		changed := changedAttrs(c.sub, c.op.Encode())
		invalidated := slices.Clone(changed.inos)
		for _, at := range changed.removed {
			if ino, _, err := namespace.Lookup(names, at.parent, at.name); err == nil {
				invalidated = append(invalidated, ino)
			}
		}
		before := attrs()
		call := s.SubmitFrom(vfstest.Self, c.sub, c.op.Encode(), make([]byte, 10))
		_, err = call.Wait(ctx)
		must(t, err)
		for ino, is := range attrs() {
			if before[ino] != is && !changed.all && !slices.Contains(invalidated, ino) {
				t.Errorf("%T changed inode %d, but changedAttrs reports %v", c.op, ino, invalidated)
			}
		}
	}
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

// U13: no lease is granted before the mount is able to revoke it.
func TestNoAttrLeaseBeforeCallbacks(t *testing.T) {
	var s *startupProbeStore
	mount(t, func(cfg *Config) {
		s = &startupProbeStore{Store: cfg.Store.(*vfstest.Store), dir: cfg.MountPoint}
		cfg.Store = s
	})
	if s.answered {
		t.Error("U13: a request was served before OnAcknowledge was registered")
	}
}
