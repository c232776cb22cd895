package reclaim_test

import (
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// scanStore calls a hook before each scan of the applied state.
type scanStore struct {
	*vfstest.Store
	before func()
}

func (s scanStore) Applied(_ index.Scope, sub ids.Subgroup) index.Reader {
	return scanReader{s.Store.Rows(sub), s.before}
}

type scanReader struct {
	index.Reader
	before func()
}

func (r scanReader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	r.before()
	r.Reader.Scan(from, to, fn)
}

// U9: the applied state advances during a scan, which may therefore find an orphan whose creation
// started after the reaper's pass did.
func TestCreateDuringReaperScan(t *testing.T) {
	fs := vfstest.NewMount(t)
	var ino ids.Ino
	fs.Proxy.Store = scanStore{fs.Cluster, sync.OnceFunc(func() {
		fs.Reaper.Mount.TrackCreate()
		ino = vfstest.Wait(fs, fs.Tmpfile(fs.Caller(), namespace.Tmpfile{Parent: ids.RootIno, Mode: 0o600})).Ino
	})}
	must(t, fs.Reaper.Reap(t.Context()))
	if ino == 0 || isWaived(fs, ino) {
		t.Errorf("U9: inode %d was waived before it was opened", ino)
	}
}

// U9: an orphan is not waived while it is open here, and can be opened until then but not afterwards.
func TestOrphanLivesWhileOpen(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	must(t, fs.WriteText(h, 0, "open"))
	fs.Cluster.Run(t, "rm f")
	must(t, fs.Reaper.Reap(t.Context()))
	again := fs.OpenFile(h.File, unix.O_RDONLY)
	fs.CloseFile(h)
	must(t, fs.Reaper.Reap(t.Context()))
	if got := fs.Text(again); got != "open" || isWaived(fs, h.File.Ino) {
		t.Errorf("an open file holds %q, or was waived", got)
	}
	fs.CloseFile(again)
	fs.Proxy.Store = twoMembers{fs.Cluster} // so that the inode stays
	must(t, fs.Reaper.Reap(t.Context()))
	if _, err := fs.Open(fs.Caller(), fs.NewHandle(h.File, unix.O_RDONLY), false); errs.KindOf(err) != errs.Stale {
		t.Errorf("opening a waived orphan: %v", err)
	}
	fs.Proxy.Store = fs.Cluster
	must(t, fs.Reaper.Reap(t.Context()))
	if h.File.IsOpen() || fs.Cluster.HasContents(h.File.Ino) {
		t.Error("the file is still open, or has contents")
	}
}

type twoMembers struct{ *vfstest.Store }

func (twoMembers) Members() []ids.NodeID { return []ids.NodeID{vfstest.Self, vfstest.Other} }

// U9: only the first member deletes removed files, so a node must do that even if it has no mount.
func TestNodeWithoutMountFreesSpace(t *testing.T) {
	store := vfstest.NewStore(t)
	ino := store.Orphan(t, "f")
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { vfs.RunUnmounted(t.Context(), store, nil) })
	vfstest.Eventually(t, "the file is deleted", func() bool { return !store.HasContents(ino) && len(store.Orphans()) == 0 })
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// isWaived reports whether an orphan can no longer be opened.
func isWaived(fs *vfstest.Mount, ino ids.Ino) bool {
	return !fs.Reaper.Mount.MayOpen(index.NewScope(fs.T.Context()), ino)
}
