package kcache

import (
	"context"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
)

// U25: the page-out of a shared page changes only the bytes that were stored here. The kernel sends
// the whole page, which would undo the write of another mount to the same page.
func TestPageOutKeepsRemoteBytes(t *testing.T) {
	k := newFakeKernel(t)
	n := k.fileWith("....")
	h := k.open(n, unix.O_RDWR)
	k.store.OnApply(k.OnApply)
	k.store.MustFrom(vfstest.Other, k.store.DataShard(n.Ino), contents.Write{Ino: n.Ino, Off: 3}.Encode(), []byte("R"))
	k.store.ReportAll()
	// The second page restores a byte. Only a comparison with the first page shows that as a change.
	for _, c := range []struct{ page, want string }{{"L...", "L..R"}, {".M..", ".M.R"}} {
		ctx := k.store.Caller(t, 0)
		w := vfs.Write{Handle: h.Handle, Data: []byte(c.page), PageOut: true}
		must(t, k.fs.Write(ctx, w, func(whole func() error) error { return k.submitPages(ctx, n, &w, whole) }))
		must(t, k.fs.Sync(ctx))
		if got := k.store.Text(n.Ino); got != c.want {
			t.Errorf("after the page-out of %q, the file has %q, want %q", c.page, got, c.want)
		}
	}
}

// collectingStore collects all history after the first read has chosen its state.
type collectingStore struct {
	*vfstest.Store
	once sync.Once
}

func (s *collectingStore) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	s.once.Do(func() {
		s.ExpireHistory()
		s.GC()
	})
	return s.Store.ReadFile(ctx, r, ino, off, p)
}

// A twin from collected extents would be all zeros, and the page-out would drop a store of zeros.
func TestCollectionOvertakesTwin(t *testing.T) {
	k := newFakeKernel(t)
	cfg := k.cfg
	cfg.FS = vfstest.NewFS(t, vfs.Config{Store: &collectingStore{Store: k.store}})
	k.Cache = New(t.Context(), cfg)
	n := k.fileWith("....")
	h := k.open(n, unix.O_RDWR)
	k.store.OnApply(k.OnApply)
	k.store.MustFrom(vfstest.Other, k.store.DataShard(n.Ino), contents.Write{Ino: n.Ino}.Encode(), []byte("RRRR"))
	k.store.ReportAll()
	ctx := k.store.Caller(t, 0)
	w := vfs.Write{Handle: h.Handle, Data: make([]byte, 4), PageOut: true}
	must(t, k.fs.Write(ctx, w, func(whole func() error) error { return k.submitPages(ctx, n, &w, whole) }))
	must(t, k.fs.Sync(ctx))
	got := k.store.Text(n.Ino)
	if got != string(w.Data) {
		t.Errorf("the file has %q, want zeros", got)
	}
}
