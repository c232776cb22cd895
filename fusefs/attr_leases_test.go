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

	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// requests is how many requests the kernel has sent.
func (m *mounted) requests() uint64 {
	s := m.Stats()
	return s.Inline + s.Detached
}

// granted reports whether the kernel may use the attributes of an inode without asking.
func (m *mounted) granted(ino ids.Ino) bool {
	m.f.attrLeases.mu.Lock()
	defer m.f.attrLeases.mu.Unlock()
	_, ok := m.f.attrLeases.granted[ino]
	return ok
}

// The kernel asks for a directory's attributes once, not at each step of a path.
func TestGrantSavesRequests(t *testing.T) {
	m := mount(t)
	dir := filepath.Join(m.dir, "d")
	must(t, os.Mkdir(dir, 0o755))
	eventually(t, "a path to a directory takes one request, the lookup", func() bool {
		before := m.requests()
		stat(t, dir)
		return m.requests() == before+1
	})
}

// U13: whatever another node does to a directory, this kernel shows it at once, though it had the attributes.
func TestGrantIsTakenBack(t *testing.T) {
	m := mount(t)
	dir := filepath.Join(m.dir, "d")
	must(t, os.Mkdir(dir, 0o755))
	ino := ids.Ino(stat(t, dir).Ino)
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	must(t, err)
	defer unix.Close(fd)
	fstat := func() (s unix.Stat_t) { must(t, unix.Fstat(fd, &s)); return s }
	shown := func() (s unix.Stat_t) {
		// By the descriptor the kernel looks nothing up: it has the attributes or asks for them.
		s = fstat()
		s.Atim = unix.Timespec{}
		return s
	}
	for _, c := range []struct {
		what string
		op   namespace.Op
		seen func(before, after unix.Stat_t) bool
	}{
		{"chmod", namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o700}, func(_, s unix.Stat_t) bool { return s.Mode&0o777 == 0o700 }},
		{"a new file", namespace.Create{Parent: ino, Name: "f", Mode: unix.S_IFREG | 0o644, Exclusive: true}, func(b, s unix.Stat_t) bool { return s.Mtim != b.Mtim }},
		{"a new directory", namespace.Create{Parent: ino, Name: "sub", Mode: unix.S_IFDIR | 0o755, Exclusive: true}, func(b, s unix.Stat_t) bool { return s.Nlink == b.Nlink+1 }},
		{"unlink", namespace.Unlink{Parent: ino, Name: "f"}, func(b, s unix.Stat_t) bool { return s.Mtim != b.Mtim }},
		{"rmdir in it", namespace.Rmdir{Parent: ino, Name: "sub"}, func(b, s unix.Stat_t) bool { return s.Nlink == b.Nlink-1 }},
		{"an attribute", namespace.SetXattr{Ino: ino, Name: "user.a", Value: []byte("b")}, func(b, s unix.Stat_t) bool { return s.Ctim != b.Ctim }},
		{"rename", namespace.Rename{OldParent: ids.RootIno, OldName: "d", NewParent: ids.RootIno, NewName: "e"}, func(b, s unix.Stat_t) bool { return s.Ctim != b.Ctim }},
		{"rmdir of it", namespace.Rmdir{Parent: ids.RootIno, Name: "e"}, func(_, s unix.Stat_t) bool { return s.Nlink == 0 }},
	} {
		eventually(t, "the kernel may keep the attributes", func() bool { shown(); return m.granted(ino) })
		before := shown()
		m.store.as(fakeOther, ids.Namespace, c.op.Encode())
		if after := shown(); !c.seen(before, after) {
			t.Errorf("U13: %s at another node is not seen: %+v", c.what, after)
		}
	}
}

// U13: an access control list that another node sets is in force at once.
func TestGrantHoldsPermissions(t *testing.T) {
	m := mount(t)
	dir := filepath.Join(m.dir, "d")
	must(t, os.Mkdir(dir, 0o777))
	ino := ids.Ino(stat(t, dir).Ino)
	write(t, filepath.Join(dir, "f"), "x")
	eventually(t, "the kernel may keep the attributes", func() bool { stat(t, dir); return m.granted(ino) })
	if out, err := m.run("setpriv --reuid 65534 --clear-groups cat d/f"); err != nil || out != "x" {
		t.Fatalf("%q, %v", out, err)
	}
	m.store.as(fakeOther, ids.Namespace, namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o700}.Encode())
	if out, err := m.run("setpriv --reuid 65534 --clear-groups cat d/f"); err == nil {
		t.Errorf("U13: a directory that was closed at another node was entered: %q", out)
	}
}

// newTestGrants returns grants and what the kernel and the doubter were told; the kernel knows only inode 5.
func newTestGrants() (g *attrLeases, told, doubted *[]ids.Ino) {
	told, doubted = new([]ids.Ino), new([]ids.Ino)
	g = newAttrLeases(func() time.Duration { return time.Second })
	g.invalidate = func(id nodeID) bool { *told = append(*told, ids.Ino(id)); return id == 5 }
	g.onUnknown = func(ino ids.Ino) { *doubted = append(*doubted, ino) }
	return g, told, doubted
}

func dirNode(ino ids.Ino) *node { return &node{nodeKey: nodeKey{ino: ino}, id: nodeID(ino)} }

// U13: what was read before an operation was acknowledged is not granted after that, and nothing is granted that would
// be kept for longer than the node vouches.
func TestGrantRefused(t *testing.T) {
	g, _, _ := newTestGrants()
	before := g.epoch()
	g.onAcknowledge(ids.Namespace, namespace.Unlink{Parent: 7, Name: "x"}.Encode())
	if d := g.grantDir(dirNode(5), entryKey{}, before); d != 0 {
		t.Errorf("what may be out of date is granted for %v", d)
	}
	if d := g.grantDir(dirNode(5), entryKey{}, g.epoch()); d != time.Second/2 {
		t.Errorf("granted for %v, want half of what the node vouches for", d)
	}
	g.readLease = func() time.Duration { return minAttrLease }
	if d := g.grantDir(dirNode(6), entryKey{}, g.epoch()); d != 0 {
		t.Errorf("granted for %v though the lease ends", d)
	}
	g.readLease = func() time.Duration { return time.Hour }
	for ino := ids.Ino(10); ino < 10+2*maxDirLeases; ino++ {
		g.grantDir(dirNode(ino), entryKey{}, g.epoch())
	}
	if len(g.granted) != maxDirLeases {
		t.Errorf("%d grants, want no more than %d", len(g.granted), maxDirLeases)
	}
	g.close()
	if d := g.grantDir(dirNode(5), entryKey{}, g.epoch()); d != 0 {
		t.Errorf("granted for %v at the end", d)
	}
}

// U13: a directory that was moved elsewhere has another number here, and is granted under one at a time.
func TestGrantOfMoved(t *testing.T) {
	g, told, _ := newTestGrants()
	moved := &node{nodeKey: nodeKey{ino: 5}, id: 5 + 1<<inoBits}
	for _, n := range []*node{dirNode(5), moved, moved} {
		if d := g.grantDir(n, entryKey{}, g.epoch()); d == 0 {
			t.Errorf("not granted as %#x", n.id)
		}
	}
	g.onAcknowledge(ids.Namespace, namespace.SetAttr{Ino: 5}.Encode())
	if !slices.Equal(*told, []ids.Ino{5, 5 + 1<<inoBits}) {
		t.Errorf("told to forget %#x", *told)
	}
}

// What the kernel does not know when it is to forget it may be on its way to it: it is told again.
func TestGrantUnknown(t *testing.T) {
	g, told, doubted := newTestGrants()
	for _, ino := range []ids.Ino{5, 6, 7} {
		g.grantDir(dirNode(ino), entryKey{ids.RootIno, fmt.Sprint(ino)}, g.epoch())
	}
	g.onAcknowledge(ids.Namespace, namespace.Unlink{Parent: 5, Name: "x"}.Encode())
	g.onAcknowledge(ids.Namespace, namespace.Unlink{Parent: 6, Name: "x"}.Encode())
	g.onAcknowledge(ids.Namespace, namespace.Unlink{Parent: 6, Name: "x"}.Encode())
	if !slices.Equal(*told, []ids.Ino{5, 6}) || !slices.Equal(*doubted, []ids.Ino{6}) {
		t.Errorf("told of %v, doubted %v", *told, *doubted)
	}
	g.onAcknowledge(ids.Namespace, nil)
	if len(g.granted) != 0 {
		t.Errorf("left after anything may have changed: %v", g.granted)
	}
}

// U13: of a file, too, this kernel shows at once what another node does, though it had the attributes.
func TestFileGrantIsTakenBack(t *testing.T) {
	m := mount(t)
	dir, path := ids.RootIno, filepath.Join(m.dir, "f")
	write(t, path, "x")
	ino := ids.Ino(stat(t, path).Ino)
	fd, err := unix.Open(path, unix.O_PATH, 0) // which the filesystem does not hear of: the file is not open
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
		{"chmod", "f", ids.Namespace, namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o600}, "", func(_, s unix.Stat_t) bool { return s.Mode&0o777 == 0o600 }},
		{"write", "f", data, objects.Write{Ino: ino}, "longer", func(_, s unix.Stat_t) bool { return s.Size == 6 }},
		{"truncate", "f", data, objects.Truncate{Ino: ino, Size: 3}, "", func(_, s unix.Stat_t) bool { return s.Size == 3 }},
		{"utimensat", "f", data, objects.SetTimes{Ino: ino, Mtime: objects.Time{Kind: objects.TimeAt, At: 5e9}}, "", func(_, s unix.Stat_t) bool { return s.Mtim.Sec == 5 }},
		{"rename", "f", ids.Namespace, namespace.Rename{OldParent: dir, OldName: "f", NewParent: dir, NewName: "g"}, "", func(b, s unix.Stat_t) bool { return s.Ctim != b.Ctim }},
		{"link", "g", ids.Namespace, namespace.Link{Ino: ino, Parent: dir, Name: "h"}, "", func(_, s unix.Stat_t) bool { return s.Nlink == 2 }},
	} {
		eventually(t, "the kernel may keep the attributes", func() bool { stat(t, filepath.Join(m.dir, c.path)); return m.granted(ino) })
		before := shown()
		m.store.as(fakeOther, c.sub, c.op.Encode(), []byte(c.data))
		if after := shown(); !c.seen(before, after) {
			t.Errorf("U13: %s at another node is not seen: %+v", c.what, after)
		}
	}
	if stat(t, filepath.Join(m.dir, "g")); m.granted(ino) {
		t.Error("U13: a file with two names is granted: removing the other one would not take that back")
	}
	m.store.as(fakeOther, ids.Namespace, namespace.Unlink{Parent: dir, Name: "h"}.Encode())
	eventually(t, "the kernel may keep the attributes", func() bool { stat(t, filepath.Join(m.dir, "g")); return m.granted(ino) })
	m.store.as(fakeOther, ids.Namespace, namespace.Unlink{Parent: dir, Name: "g"}.Encode())
	if s := shown(); s.Nlink != 0 {
		t.Errorf("U13: unlink at another node is not seen: %+v", s)
	}
}

// A program that reads an open file in small pieces has the kernel ask now and then, not each time.
func TestReadingOnSavesRequests(t *testing.T) {
	m := mount(t)
	f := m.opened(t, "f", "text")
	eventually(t, "the kernel asks once for ten reads", func() bool {
		before := m.requests()
		for range 10 {
			m.reads(t, f, "text")
		}
		return m.requests() <= before+1
	})
}

// opened returns a new file that is open for reading.
func (m *mounted) opened(t *testing.T, name, text string) *os.File {
	t.Helper()
	write(t, filepath.Join(m.dir, name), text)
	f, err := os.Open(filepath.Join(m.dir, name))
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

func (m *mounted) reads(t *testing.T, f *os.File, want string) {
	t.Helper()
	got := make([]byte, len(want)+1)
	if n, _ := f.ReadAt(got, 0); string(got[:n]) != want {
		t.Errorf("U2: read %q, want %q", got[:n], want)
	}
}

// U2, U13: whatever another node does to an open file, who reads on or asks for its attributes sees it at once.
func TestOpenFileGrantIsTakenBack(t *testing.T) {
	m := mount(t)
	f := m.opened(t, "f", "text")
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
		{"write", data, objects.Write{Ino: ino}, "next", "next"},
		{"append", data, objects.Append{Ino: ino}, "s", "nexts"},
		{"truncate", data, objects.Truncate{Ino: ino, Size: 2}, "", "ne"},
		{"chmod", ids.Namespace, namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o600}, "", "ne"},
		{"link", ids.Namespace, namespace.Link{Ino: ino, Parent: dir, Name: "g"}, "", "ne"},
		{"rename", ids.Namespace, namespace.Rename{OldParent: dir, OldName: "f", NewParent: dir, NewName: "h"}, "", "ne"},
		{"unlink", ids.Namespace, namespace.Unlink{Parent: dir, Name: "g"}, "", "ne"},
		{"unlink of the last name", ids.Namespace, namespace.Unlink{Parent: dir, Name: "h"}, "", "ne"},
	} {
		eventually(t, "the kernel may keep the attributes", func() bool { m.reads(t, f, text); return m.granted(ino) })
		before := fstat()
		m.store.as(fakeOther, c.sub, c.op.Encode(), []byte(c.data))
		text = c.text
		m.reads(t, f, text)
		if after := fstat(); after.Ctim == before.Ctim || after.Size != int64(len(text)) {
			t.Errorf("U13: %s at another node is not seen: %+v", c.what, after)
		}
	}
	if m.reads(t, f, text); m.granted(ino) {
		t.Error("U13: an orphan is granted: who deletes it takes nothing back")
	}
}

// U2: as long as the kernel may have old pages of a file, it must ask before it reads them.
func TestNoGrantOfOldPages(t *testing.T) {
	m := mount(t)
	f := m.opened(t, "f", "text")
	m.reads(t, f, "text")
	st := stat(t, f.Name())
	n := m.f.nodes.findLive(ids.Ino(st.Ino))
	inode, attr := &namespace.Inode{Mode: st.Mode, Nlink: 1, Flags: namespace.NoAtime}, &fuse.Attr{}
	m.f.pages.mu.Lock()
	m.f.pages.stale[n.ino] = staleMark{due: time.Now().Add(time.Hour)}
	m.f.pages.count.Add(1)
	m.f.pages.mu.Unlock()
	if d := m.f.leaseOpenFileAttrs(n, inode, attr, m.f.attrLeases.epoch()); d != 0 {
		t.Errorf("U2: granted for %v with a note that the file was changed", d)
	}
	m.f.pages.clearMark(n.ino, 0)
	if d := m.f.leaseOpenFileAttrs(n, inode, attr, m.f.attrLeases.epoch()); d != minAttrLease {
		t.Errorf("granted for %v, want %v", d, minAttrLease)
	}
}

// What is granted without a name is taken back by each operation that takes one away, so there is little of it.
func TestFewFilesWithoutNameAreGranted(t *testing.T) {
	g, told, _ := newTestGrants()
	for ino := ids.Ino(10); ino < 10+2*maxUnnamedLeases; ino++ {
		g.grantFile(dirNode(ino), entryKey{}, g.epoch())
	}
	if g.grantFile(dirNode(5), entryKey{ids.RootIno, "f"}, g.epoch()) == 0 {
		t.Error("a file whose name is known is not granted")
	}
	if g.onAcknowledge(ids.Namespace, namespace.Unlink{Parent: 7, Name: "x"}.Encode()); len(*told) != maxUnnamedLeases {
		t.Errorf("%d inodes were taken back, want %d", len(*told), maxUnnamedLeases)
	}
}

// The atime that a read has moved shows at once, also by the descriptor, and though somebody has read before who moves none.
func TestReadingShowsAtime(t *testing.T) {
	m := mount(t)
	f := m.opened(t, "f", "text")
	quiet, err := os.OpenFile(f.Name(), os.O_RDONLY|unix.O_NOATIME, 0)
	must(t, err)
	defer quiet.Close()
	for range 3 {
		must(t, unix.Fsetxattr(int(f.Fd()), "trusted.x", nil, 0)) // changes it
		m.reads(t, quiet, "text")
		m.reads(t, f, "text")
		var st unix.Stat_t
		must(t, unix.Fstat(int(f.Fd()), &st))
		if st.Atim.Nano() <= st.Ctim.Nano() {
			t.Errorf("read after %v, but the atime is %v", st.Ctim, st.Atim)
		}
		m.reads(t, f, "text")
	}
}

// U13: a file that is open has no grant before it is read: the kernel may have old pages of it.
func TestNoGrantOfOpenFile(t *testing.T) {
	m := mount(t)
	path := filepath.Join(m.dir, "f")
	write(t, path, "x")
	ino := ids.Ino(stat(t, path).Ino)
	eventually(t, "the kernel may keep the attributes", func() bool { stat(t, path); return m.granted(ino) })
	fd, err := unix.Open(path, unix.O_RDONLY, 0)
	must(t, err)
	if m.granted(ino) {
		t.Error("opening a file does not end its grant")
	}
	if stat(t, path); m.granted(ino) {
		t.Error("an open file is granted")
	}
	must(t, unix.Close(fd))
	eventually(t, "the kernel may keep the attributes", func() bool { stat(t, path); return m.granted(ino) })
}

// changedAttrs names every inode whose attributes an operation changes, unless it is an orphan.
func TestChangedAttrs(t *testing.T) {
	s := newFake()
	defer s.close()
	inos := []ids.Ino{ids.RootIno}
	made := func(parent ids.Ino, name string, mode uint32) ids.Ino {
		res := s.must(ids.Namespace, namespace.Create{Parent: parent, Name: name, Mode: mode, Exclusive: true}.Encode())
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
			names, err := s.Now(ctx, ids.Namespace)
			must(t, err)
			contents, err := s.Now(ctx, s.DataShard(ino))
			must(t, err)
			if inode, err := namespace.Stat(names, ino); err == nil {
				attr, _ := objects.Stat(contents, ino)
				all[ino] = fmt.Sprintf("%x %+v", inode.Encode(), attr)
			}
		}
		return all
	}
	now := objects.Time{Kind: objects.TimeNow}
	for _, c := range []struct {
		sub ids.Subgroup
		op  interface{ Encode() []byte }
	}{
		{0, namespace.Create{Parent: a, Name: "new", Mode: unix.S_IFREG | 0o644}}, {0, namespace.Create{Parent: a, Name: "dir", Mode: unix.S_IFDIR | 0o755}},
		{0, namespace.Tmpfile{Parent: a, Mode: 0o600}}, {0, namespace.Link{Ino: f, Parent: b, Name: "g"}}, {0, namespace.Unlink{Parent: b, Name: "g"}},
		{data, objects.Write{Ino: f}}, {data, objects.Append{Ino: f}}, {data, objects.Truncate{Ino: f, Size: 9}},
		{data, objects.SetTimes{Ino: f, Atime: now, KeepCtime: true}}, {data, objects.Touch{Files: []objects.Access{{Ino: f, At: 1 << 60}}}}, {data, objects.PunchHole{Ino: f, Len: 1}}, {data, objects.ZeroRange{Ino: f, Len: 50}},
		{data, objects.Allocate{Ino: f, Len: 99}}, {data, objects.Clone{Src: f, Dst: f, DstOff: 200, Len: 9}}, {data, objects.Purge{}},
		{0, namespace.Rename{OldParent: a, OldName: "f", NewParent: b, NewName: "over"}},
		{0, namespace.Rename{OldParent: b, OldName: "over", NewParent: a, NewName: "f"}},
		{0, namespace.Rename{OldParent: a, OldName: "sub", NewParent: b, NewName: "sub"}},
		{0, namespace.Rename{OldParent: b, OldName: "sub", NewParent: b, NewName: "empty"}},
		{0, namespace.Rename{OldParent: b, OldName: "empty", NewParent: a, NewName: "f", Flags: namespace.RenameExchange}},
		{0, namespace.SetAttr{Ino: a, Valid: namespace.AttrMode, Mode: 0o711}}, {0, namespace.SetXattr{Ino: f, Name: "user.x", Value: []byte("y")}},
		{0, namespace.RemoveXattr{Ino: f, Name: "user.x"}}, {0, namespace.SetFlags{Ino: f, Flags: namespace.NoAtime}},
		{0, namespace.Touch{Inodes: []namespace.Access{{Ino: a, At: 1 << 60}, {Ino: f, At: 1 << 60}}}}, {0, namespace.Rmdir{Parent: a, Name: "f"}},
		{0, namespace.SetLock{}}, {0, namespace.Unlock{}}, {0, namespace.TestLock{}}, {0, namespace.CancelLock{}}, {0, namespace.ReleaseNode{Node: fakeOther}},
		{0, namespace.Release{Node: fakeSelf, Members: []ids.NodeID{fakeSelf}, Inos: []ids.Ino{sub, empty, over}}},
		{0, namespace.Dropped{Inos: []ids.Ino{over}}}, {data, objects.Drop{Inos: []ids.Ino{over}}}, {0, namespace.Unlink{Parent: b, Name: "empty"}}, {0, namespace.Init{}},
	} {
		names, err := s.Now(ctx, ids.Namespace)
		must(t, err)
		said := changedAttrs(c.sub, c.op.Encode())
		told := slices.Clone(said.inos)
		for _, at := range said.removed {
			if ino, _, err := namespace.Lookup(names, at.parent, at.name); err == nil {
				told = append(told, ino)
			}
		}
		before := attrs()
		call := s.submit(fakeSelf, c.sub, c.op.Encode(), make([]byte, 10))
		_, err = call.Wait(ctx)
		must(t, err)
		for ino, is := range attrs() {
			if before[ino] != is && !said.all && !slices.Contains(told, ino) {
				t.Errorf("%T changed inode %d, told are %v", c.op, ino, told)
			}
		}
	}
}

// early is a Store that finds out whether the kernel is answered before it is known whom to tell of what is acknowledged.
type early struct {
	*fake
	dir      string
	answered bool
}

func (s *early) OnAcknowledge(fn func(sub ids.Subgroup, op []byte)) {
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
	s.fake.OnAcknowledge(fn)
}

// U13: nothing is granted that could not be taken back.
func TestNoGrantBeforeItCanBeTakenBack(t *testing.T) {
	var s *early
	mount(t, func(cfg *Config) {
		s = &early{fake: cfg.Store.(*fake), dir: cfg.MountPoint}
		cfg.Store = s
	})
	if s.answered {
		t.Error("U13: the kernel was answered before the mount heard of what is acknowledged")
	}
}
