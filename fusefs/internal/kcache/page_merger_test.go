package kcache

import (
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
)

// U25: the writeback of a shared page changes only the bytes that were stored here. The kernel sends
// the whole page, which would undo the write of another mount to the same page.
func TestWritebackKeepsRemoteBytes(t *testing.T) {
	k := newFakeKernel(t)
	n := k.fileWith("....")
	h := k.open(n, unix.O_RDWR)
	k.store.OnApply(k.OnApply)
	k.store.MustFrom(vfstest.Other, k.store.DataShard(n.Ino), contents.Write{Ino: n.Ino, Off: 3}.Encode(), []byte("R"))
	k.store.ReportAll()
	// The second page restores a byte. Only a comparison with the first page shows that as a change.
	for _, c := range []struct{ page, want string }{{"L...", "L..R"}, {".M..", ".M.R"}} {
		ctx := k.store.Caller(t, 0)
		w := vfs.Write{Handle: h.Handle, Data: []byte(c.page), Writeback: true}
		must(t, k.fs.Write(ctx, w, func(whole func() error) error { return k.submitPages(ctx, n, &w, whole) }))
		must(t, k.fs.Sync(ctx))
		if got := k.store.Text(n.Ino); got != c.want {
			t.Errorf("after the writeback of %q, the file has %q, want %q", c.page, got, c.want)
		}
	}
}
