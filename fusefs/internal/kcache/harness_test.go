package kcache

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually polls ok for up to a minute. It is for background work that signals no completion.
func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	deadline := time.After(time.Minute)
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-deadline:
			t.Fatalf("timed out waiting until %s", what)
		case <-tick.C:
		}
	}
}

// fakeKernel is a Kernel and a table of Nodes, with a Cache above a vfstest.Store. The cache gets no events.
type fakeKernel struct {
	*Cache
	Nodes // the methods for directories are missing
	t     *testing.T
	store *vfstest.Store

	mu     sync.Mutex
	inodes map[ids.Ino]*Inode

	invalidateAttr  func(node uint64) bool
	invalidatePages func(node uint64, from int64)
	invalidateEntry func(parent uint64, name string, moved bool)
	extendSize      func(size int64)
}

func newFakeKernel(t *testing.T, change ...func(*Config)) *fakeKernel {
	k := &fakeKernel{
		t: t, store: vfstest.NewStore(t), inodes: map[ids.Ino]*Inode{},
		invalidateAttr: func(uint64) bool { return true }, invalidatePages: func(uint64, int64) {},
		extendSize: func(int64) {},
	}
	fs := vfstest.NewFS(t, vfs.Config{Store: k.store})
	cfg := Config{Store: k.store, FS: fs, Kernel: k, Nodes: k, Logger: slog.New(slog.DiscardHandler)}
	for _, fn := range change {
		fn(&cfg)
	}
	k.Cache = New(t.Context(), cfg)
	return k
}

func newInode(ino ids.Ino) *Inode { return &Inode{File: vfs.File{Ino: ino, Node: uint64(ino)}} }

// lookup makes the kernel reference an inode.
func (k *fakeKernel) lookup(ino ids.Ino) *Inode {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.inodes[ino] = newInode(ino)
	k.fs.Merge(&k.inodes[ino].File, &namespace.Inode{Home: ids.RootIno}, contents.Attr{}) // as for the reply
	return k.inodes[ino]
}

// fileWith creates a file that the kernel references.
func (k *fakeKernel) fileWith(text string) *Inode {
	k.store.Run(k.t, "write f x")
	ino := k.store.InoAt(k.t, "f")
	k.store.Must(k.store.DataShard(ino), contents.Write{Ino: ino}.Encode(), []byte(text))
	return k.lookup(ino)
}

func (k *fakeKernel) open(n *Inode, flags uint32) *Handle {
	h := new(Handle)
	_, err := k.Open(k.store.Caller(k.t, 0), h, n, flags, false)
	must(k.t, err)
	return h
}

func (k *fakeKernel) Inode(ino ids.Ino) *Inode {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.inodes[ino]
}

func (k *fakeKernel) OpenFiles() []*Inode {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(k.inodes)), func(n *Inode) bool { return !n.IsOpen() })
}

func (k *fakeKernel) InvalidateAttr(node uint64) bool { return k.invalidateAttr(node) }

func (k *fakeKernel) InvalidateEntry(parent uint64, name string, moved bool) {
	k.invalidateEntry(parent, name, moved)
}

func (k *fakeKernel) IDs(ino ids.Ino) []uint64 { return []uint64{uint64(ino)} }

func (k *fakeKernel) InvalidatePages(node uint64, from, _ int64) error {
	k.invalidatePages(node, from)
	return nil
}

func (k *fakeKernel) ExtendSize(_ uint64, size int64) error {
	k.extendSize(size)
	return nil
}
