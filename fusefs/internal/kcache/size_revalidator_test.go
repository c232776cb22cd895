package kcache

import (
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// U2: a truncation that follows the revalidator's reply leaves the kernel's size stale, and a read gets
// the state that has the larger of the sizes which the kernel may hold.
func TestTruncateDuringRevalidation(t *testing.T) {
	k := newFakeKernel(t)
	p, n, sub := k.pages, k.lookup(7), k.store.DataShard(7)
	p.revalidator.start()
	emptied := k.store.MustFrom(vfstest.Other, sub, contents.Truncate{Ino: 7}.Encode()).Timestamp
	written := k.store.MustFrom(vfstest.Other, sub, contents.Write{Ino: 7}.Encode(), []byte("written")).Timestamp
	again := k.store.MustFrom(vfstest.Other, sub, contents.Truncate{Ino: 7}.Encode()).Timestamp
	c := &n.mutableFile().remote
	c.sizeKnownAt.Store(int64(emptied))
	c.last.Store(int64(again))
	c.lastTruncate.Store(int64(again))

	p.giveSize(t.Context(), n, contents.Attr{Size: 7, Ctime: int64(written)})
	p.giveSize(t.Context(), n, contents.Attr{Ctime: int64(again)}) // the kernel may not have taken this reply yet
	if a, _ := contents.Stat(p.preTruncateState(index.NewScope(t.Context()), n), 7); a.Size != 7 {
		t.Errorf("U2: a read sees %d bytes, but the kernel may have the size 7", a.Size)
	}
}

// U2, U19: while the revalidator is stopped, as during a pause, the cached size stays marked stale.
func TestSizeStaysStaleWithoutRevalidator(t *testing.T) {
	k := newFakeKernel(t)
	n := k.lookup(7)
	n.mutableFile().remote.lastTruncate.Store(1)
	k.pages.revalidateSize(t.Context(), n)
	if !k.pages.isStale(n) {
		t.Error("U19: size considered fresh without revalidation")
	}
}

// A truncation between the lookup of a file and its open is not missed. A write needs no revalidation, nor
// does a file that has grown back to the kernel's size.
func TestTruncateBeforeOpen(t *testing.T) {
	for _, c := range []struct {
		kernelSize      int64
		truncated, want bool
	}{{4, false, false}, {5, true, true}, {4, true, false}} {
		k := newFakeKernel(t)
		n := k.fileWith("text")
		n.NoteSize(c.kernelSize)
		k.pages.recordRemoteChange(n, 1, c.truncated)
		k.pages.markStale(n.Ino)
		k.open(n, unix.O_RDONLY)
		if got := n.file().remote.sizeMayBeStale(); got != c.want {
			t.Errorf("%+v: the size counts as stale: %v", c, got)
		}
	}
}

// A gateway repeats its reports when a client reads a file that keeps changing. READs still get the state that
// has the kernel's size.
func TestRepeatedTruncation(t *testing.T) {
	k, n := followedFile(t)
	at := k.store.MustFrom(vfstest.Other, k.store.DataShard(n.Ino), contents.Truncate{Ino: n.Ino}.Encode()).Timestamp
	k.pages.recordRemoteChange(n, at, true)
	k.pages.recordRemoteChange(n, at, true)
	length, err := k.Read(index.NewScope(t.Context()), k.open(n, unix.O_RDONLY), 0, make([]byte, 4096), true)
	if length != 3 {
		t.Errorf("a READ gets %d bytes, but the kernel has the size 3: %v", length, err)
	}
}

// The truncation of a closed file is not missed if the open comes before the file is marked as stale.
func TestTruncateDuringOpen(t *testing.T) {
	k := newFakeKernel(t)
	n := k.fileWith("text")
	n.NoteSize(5)
	k.pages.recordRemoteChange(n, 1, true)
	k.open(n, unix.O_RDONLY)
	k.pages.markStale(n.Ino)
	if k.pages.invalidateIfStale(t.Context(), n); !n.SizeMayBeStale() {
		t.Error("no revalidation is due")
	}
}

// After `echo line >>log` the kernel's size exceeds that of the state before the truncation, although no
// writer has the file open any longer.
func TestAppendAndCloseAfterTruncation(t *testing.T) {
	k, n := followedFile(t)
	apply := func(origin ids.NodeID, op contents.Op, data string) {
		sub := k.store.DataShard(n.Ino)
		k.OnApply(sub, origin, k.store.MustFrom(origin, sub, op.Encode(), []byte(data)).Timestamp, op.Encode())
	}
	apply(vfstest.Other, contents.Truncate{Ino: n.Ino}, "")
	if n.writtenAfterTruncate() {
		t.Error("the truncation alone interrupts reads")
	}
	apply(vfstest.Self, contents.Append{Ino: n.Ino}, "line")
	if !n.writtenAfterTruncate() {
		t.Error("a READ would get the earlier state, and the kernel would pad it")
	}
}

// U41: a write that holds the inode's lock may bring the old size back after a revalidation without that lock.
func TestRevalidationWithoutLockNeedsAnother(t *testing.T) {
	shrink := func(_ *fakeKernel, n *Inode) { n.NoteSize(100) }
	for _, tt := range []struct {
		name      string
		change    func(*fakeKernel, *Inode)
		inodeHeld bool
		wantDue   bool
	}{
		{"shrunk, and the revalidation has the lock", shrink, false, false},
		{"shrunk", shrink, true, true},
		{"grown", (*fakeKernel).appendRemotely, true, false},
		{"an append has landed short", func(_ *fakeKernel, n *Inode) { n.Size.expect(6) }, true, true},
		{"a write has no outcome yet", func(_ *fakeKernel, n *Inode) { n.mutableFile().writing.Add(1) }, true, true},
		{"truncated to the kernel's size", func(k *fakeKernel, n *Inode) {
			op := contents.Truncate{Ino: n.Ino, Size: 3}.Encode()
			k.pages.recordRemoteChange(n, k.store.MustFrom(vfstest.Other, k.store.DataShard(n.Ino), op).Timestamp, true)
		}, true, true},
	} {
		k, n := followedFile(t)
		tt.change(k, n)
		k.pages.askForRevalidation(n)
		r := &revalidation{n: n, inodeHeld: tt.inodeHeld, done: make(chan struct{})}
		r.hasInodeLock.Store(!tt.inodeHeld)
		must(t, r.lock(t.Context()))
		_, err := k.revalidatedAttr(k.store.Caller(t, 1), r, &namespace.Inode{Mode: unix.S_IFREG})
		must(t, err)
		r.end(true)
		if isDue := n.SizeMayBeStale(); isDue != tt.wantDue {
			t.Errorf("%s: a revalidation is due: %v", tt.name, isDue)
		}
	}
}

// U41: a truncation that the mount has missed may follow a write, and a READ may follow the truncation. The
// reply to the write must not find the page of that READ.
func TestWriteDropsPaddedPage(t *testing.T) {
	for _, missed := range []bool{false, true} {
		k := newFakeKernel(t)
		k.store.TakeRights(ids.RootIno)
		n := k.fileWith("old")
		_, err := k.Read(index.NewScope(t.Context()), k.open(n, unix.O_RDONLY), 0, make([]byte, pageSize), true)
		must(t, err)
		if missed {
			k.pages.askForRevalidation(n)
		}
		dropped := false
		k.invalidatePages = func(_ uint64, from int64) { dropped = dropped || from == 0 }
		w := vfs.Write{Off: 2 * int64(pageSize), Data: []byte("new")}
		must(t, k.Write(k.store.Caller(t, 0), k.open(n, unix.O_WRONLY), w, false))
		if dropped != missed {
			t.Errorf("missed changes: %v; the page was dropped: %v", missed, dropped)
		}
	}
}

// U19 U41: a successor that cannot revalidate refuses the end of a file that has shrunk, and only that.
func TestShrinkingDuringUpgrade(t *testing.T) {
	for _, tt := range []struct {
		name       string
		kernelSize int64
		savesSize  bool
		wantErr    bool
	}{{"intact", 3, true, false}, {"shrunk", 100, true, true}, {"shrunk under release 0.2.0", 100, false, true}} {
		k := newFakeKernel(t) // without a revalidator
		old := k.fileWith("old")
		old.NoteSize(tt.kernelSize)
		h := k.open(old, unix.O_RDONLY)
		saved := h.Save()
		if !tt.savesSize {
			saved.Size = nil
		}
		n := k.lookup(old.Ino)
		n.RestoreMinSize(0)
		k.RestoreHandle(h, n, saved)
		if _, err := k.Read(k.store.Caller(t, 1), h, 0, make([]byte, pageSize), true); (err != nil) != tt.wantErr {
			t.Errorf("%s: the READ returns %v", tt.name, err)
		}
	}
}
