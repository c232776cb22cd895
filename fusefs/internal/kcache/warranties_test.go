package kcache

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// newTestAttrWarranties returns a warranty table whose fake kernel knows only inode 5. It records the
// inodes that are invalidated, and those that the kernel reports as unknown.
func newTestAttrWarranties() (g *attrWarranties, invalidated, unknown *[]ids.Ino) {
	invalidated, unknown = new([]ids.Ino), new([]ids.Ino)
	k := &fakeKernel{invalidateAttr: func(node uint64) bool {
		*invalidated = append(*invalidated, ids.Ino(node))
		return node == 5
	}}
	validFor := func(*vfs.File, bool) time.Duration { return time.Second }
	onUnknown := func(ino ids.Ino) { *unknown = append(*unknown, ino) }
	return newAttrWarranties(new(vfs.ChangeCounter), validFor, k, onUnknown), invalidated, unknown
}

// acknowledge does what the mount does when the Store acknowledges an operation.
func (l *attrWarranties) acknowledge(sub ids.Subgroup, op []byte) {
	l.counter.Advance(sub)
	l.onAcknowledge(sub, op)
}

// U13: no warranty is granted on attributes read before the last acknowledged operation, and no warranty
// outlasts the node's read lease.
func TestAttrWarrantyRefused(t *testing.T) {
	g, _, _ := newTestAttrWarranties()
	before := g.counter.Current()
	g.acknowledge(ids.Namespace, namespace.Unlink{Parent: 7, Name: "x"}.Encode())
	if d := g.grantDir(newInode(5), Name{}, 0, before); d != 0 {
		t.Errorf("possibly stale attributes warranted for %v", d)
	}
	if d := g.grantDir(newInode(5), Name{}, 0, g.counter.Current()); d != time.Second/2 {
		t.Errorf("warranted for %v, want half of the read lease", d)
	}
	g.validFor = func(*vfs.File, bool) time.Duration { return minAttrWarranty }
	if d := g.grantDir(newInode(6), Name{}, 0, g.counter.Current()); d != 0 {
		t.Errorf("warranted for %v although the read lease is about to expire", d)
	}
	g.validFor = func(*vfs.File, bool) time.Duration { return time.Hour }
	for ino := ids.Ino(10); ino < 10+2*maxDirWarranties; ino++ {
		g.grantDir(newInode(ino), Name{}, 0, g.counter.Current())
	}
	if len(g.granted) != maxDirWarranties {
		t.Errorf("%d warranties, want the limit of %d", len(g.granted), maxDirWarranties)
	}
	g.close()
	if d := g.grantDir(newInode(5), Name{}, 0, g.counter.Current()); d != 0 {
		t.Errorf("warranted for %v after close", d)
	}
}

// U13: a remotely moved directory has several node IDs, of which only one holds a warranty at a time.
func TestAttrWarrantyOfMovedDirectory(t *testing.T) {
	g, invalidated, _ := newTestAttrWarranties()
	moved := &Inode{File: vfs.File{Ino: 5, Node: 5 + 1<<48}}
	for _, n := range []*Inode{newInode(5), moved, moved} {
		if d := g.grantDir(n, Name{}, 0, g.counter.Current()); d == 0 {
			t.Errorf("no warranty for node ID %#x", n.Node)
		}
	}
	g.acknowledge(ids.Namespace, namespace.SetAttr{Ino: 5}.Encode())
	if !slices.Equal(*invalidated, []ids.Ino{5, 5 + 1<<48}) {
		t.Errorf("invalidated %#x", *invalidated)
	}
}

// nodeIDs is the part of Nodes that attrWarranties uses.
type nodeIDs struct {
	Nodes
	all []uint64
}

func (n nodeIDs) IDs(ids.Ino) []uint64 { return n.all }

// U13: a queued change leaves the warranty on its directory only if the kernel is sure to expire the right attributes itself.
func TestQueuedChangeKeepsWarranty(t *testing.T) {
	unlink := namespace.Unlink{Parent: 5, Name: "x"}
	for _, c := range []struct {
		name    string
		op      namespace.Op
		readers []uint32
		writer  uint32
		nodes   []uint64
		kept    bool
	}{
		{"one thread", unlink, []uint32{1, 1}, 1, []uint64{5}, true},
		{"a reply to another thread", unlink, []uint32{2, 1, 1}, 1, []uint64{5}, false},
		{"unknown threads", unlink, []uint32{0}, 0, []uint64{5}, false},
		{"a moved directory", unlink, []uint32{1}, 1, []uint64{5, 5 + 1<<48}, false},
		{"chmod", namespace.SetAttr{Ino: 5}, []uint32{1}, 1, []uint64{5}, false},
	} {
		g, invalidated, _ := newTestAttrWarranties()
		for _, thread := range c.readers {
			g.grantDir(newInode(5), Name{}, thread, g.counter.Current())
		}
		g.onQueued(ids.Namespace, c.op.Encode(), c.writer, nodeIDs{all: c.nodes})
		kept := len(*invalidated) == 0
		if g.recall(map[ids.Ino]bool{0: true}); kept != c.kept || len(*invalidated) != 1 {
			t.Errorf("%s: kept is %v, and a recall leaves the invalidations %v", c.name, kept, *invalidated)
		}
	}
}

// If the kernel does not know an invalidated inode, the reply that introduces it may still be in
// flight, so the invalidation is retried.
func TestRevokeUnknownInode(t *testing.T) {
	g, invalidated, unknown := newTestAttrWarranties()
	for _, ino := range []ids.Ino{5, 6, 7} {
		g.grantDir(newInode(ino), Name{Dir: ids.RootIno, Name: fmt.Sprint(ino)}, 0, g.counter.Current())
	}
	g.acknowledge(ids.Namespace, namespace.Unlink{Parent: 5, Name: "x"}.Encode())
	g.acknowledge(ids.Namespace, namespace.Unlink{Parent: 6, Name: "x"}.Encode())
	g.acknowledge(ids.Namespace, namespace.Unlink{Parent: 6, Name: "x"}.Encode())
	if !slices.Equal(*invalidated, []ids.Ino{5, 6}) || !slices.Equal(*unknown, []ids.Ino{6}) {
		t.Errorf("invalidated %v, unknown %v; want [5 6], [6]", *invalidated, *unknown)
	}
	g.acknowledge(ids.Namespace, nil)
	if len(g.granted) != 0 {
		t.Errorf("warranties left after revoking all: %v", g.granted)
	}
}

// Every unlink revokes all warranties on files whose name is unknown, so their number is limited.
func TestUnnamedWarrantiesAreBounded(t *testing.T) {
	g, invalidated, _ := newTestAttrWarranties()
	for ino := ids.Ino(10); ino < 10+2*maxUnnamedWarranties; ino++ {
		g.grantFile(newInode(ino), Name{}, g.counter.Current())
	}
	if g.grantFile(newInode(5), Name{Dir: ids.RootIno, Name: "f"}, g.counter.Current()) == 0 {
		t.Error("no warranty for a file with a known name")
	}
	g.acknowledge(ids.Namespace, namespace.Unlink{Parent: 7, Name: "x"}.Encode())
	if len(*invalidated) != maxUnnamedWarranties {
		t.Errorf("revoked %d warranties, want %d", len(*invalidated), maxUnnamedWarranties)
	}
}

// footprintOf reports every inode whose attributes an operation changes, except for orphans.
func TestChangedAttrs(t *testing.T) {
	s := vfstest.NewStore(t)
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
			names, err := s.ReadLatest(index.NewScope(ctx), ids.Namespace)
			must(t, err)
			state, err := s.ReadLatest(index.NewScope(ctx), s.DataShard(ino))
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
		{data, contents.Prune{}},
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
		{0, locks.SetLock{}}, {0, locks.Unlock{}}, {0, locks.TestLock{}}, {0, locks.CancelLock{}},
		{0, locks.ReleaseNode{Node: vfstest.Other}},
		{0, namespace.Announce{}}, {0, namespace.Waive{Node: vfstest.Self, Keep: []ids.Ino{sub}}},
		{0, namespace.Reap{Inos: []ids.Ino{sub, empty, over}}},
		{0, namespace.Dropped{Inos: []ids.Ino{over}}}, {data, contents.Drop{Inos: []ids.Ino{over}}},
		{0, namespace.Unlink{Parent: b, Name: "empty"}}, {0, namespace.Init{}},
	} {
		names, err := s.ReadLatest(index.NewScope(ctx), ids.Namespace)
		must(t, err)
		changed, _ := footprintOf(c.sub, c.op.Encode())
		invalidated := slices.Collect(changed.Changed())
		for _, at := range changed.Removed {
			if ino, _, err := namespace.Lookup(names, at.Dir, at.Name); err == nil {
				invalidated = append(invalidated, ino)
			}
		}
		before := attrs()
		var payload []byte
		if c.sub != ids.Namespace {
			payload = make([]byte, 10)
		}
		s.DoFrom(vfstest.Self, c.sub, c.op.Encode(), payload)
		for ino, is := range attrs() {
			if before[ino] != is && !slices.Contains(invalidated, ino) {
				t.Errorf("%T changed inode %d, but footprintOf reports %v", c.op, ino, invalidated)
			}
		}
	}
}

// U2: no warranty is granted while the page cache may be stale, so the kernel must revalidate first.
func TestNoAttrWarrantyWithStalePages(t *testing.T) {
	k := newFakeKernel(t)
	n := k.fileWith("text")
	a := &vfs.Attr{Inode: namespace.Inode{Mode: unix.S_IFREG, Nlink: 1, Flags: namespace.NoAtime}}
	k.MarkStale(n.Ino)
	if d := k.AttrTTL(n, a, true, 0, k.fs.Changes.Current()); d != 0 {
		t.Errorf("U2: file with stale pages warranted for %v", d)
	}
	k.pages.invalidateIfStale(t.Context(), n)
	if d := k.AttrTTL(n, a, true, 0, k.fs.Changes.Current()); d != minAttrWarranty {
		t.Errorf("warranted for %v after the invalidation", d)
	}
}

// U13: the recall of a directory's lease invalidates the directory and the files that were created in it.
func TestRecallInvalidatesAttrs(t *testing.T) {
	fs := newFakeKernel(t).fs
	g, invalidated, _ := newTestAttrWarranties()
	for ino, inode := range map[ids.Ino]namespace.Inode{
		5: {Mode: namespace.Directory.Mode()}, 6: {Mode: namespace.Directory.Mode(), Parent: 5}, 7: {Home: 5}, 8: {Home: 6},
	} {
		n := newInode(ino)
		fs.Merge(&n.File, &inode, contents.Attr{})
		g.grantFile(n, Name{}, g.counter.Current())
	}
	g.recall(map[ids.Ino]bool{5: true})
	if slices.Sort(*invalidated); !slices.Equal(*invalidated, []ids.Ino{5, 7}) {
		t.Errorf("invalidated %v", *invalidated)
	}
}
