package vfs_test

import (
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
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
	fs := newFS(t)
	var ino ids.Ino
	fs.proxy.Store = scanStore{fs.store, sync.OnceFunc(func() {
		fs.TrackCreate()
		ino = wait(fs, fs.Tmpfile(fs.caller(), namespace.Tmpfile{Parent: ids.RootIno, Mode: 0o600})).Ino
	})}
	must(t, fs.Reap(t.Context()))
	if ino == 0 || fs.IsReleased(ino) {
		t.Errorf("U9: inode %d was released before it was opened", ino)
	}
}

// U9: an orphan is not released while it is open here, and can be opened until then but not afterwards.
func TestOrphanLivesWhileOpen(t *testing.T) {
	fs := newFS(t)
	h := fs.create("f", unix.O_RDWR)
	must(t, fs.write(h, 0, "open"))
	fs.store.Run(t, "rm f")
	must(t, fs.Reap(t.Context()))
	again := fs.open(h.File, unix.O_RDONLY)
	fs.release(h)
	must(t, fs.Reap(t.Context()))
	if got := fs.contents(again); got != "open" || fs.IsReleased(h.File.Ino) {
		t.Errorf("an open file holds %q, or was released", got)
	}
	fs.release(again)
	fs.proxy.Store = twoMembers{fs.store} // so that the inode stays
	must(t, fs.Reap(t.Context()))
	if _, err := fs.Open(fs.caller(), fs.NewHandle(h.File, unix.O_RDONLY), false); errs.KindOf(err) != errs.Stale {
		t.Errorf("opening a released orphan: %v", err)
	}
	fs.proxy.Store = fs.store
	must(t, fs.Reap(t.Context()))
	if h.File.IsOpen() || fs.store.HasContents(h.File.Ino) {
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
	eventually(t, "the file is deleted", func() bool { return !store.HasContents(ino) && len(store.Orphans()) == 0 })
}

type noMembers struct{ *vfstest.Store }

func (noMembers) Members() []ids.NodeID { return nil }

// A member prunes the rows that a truncation has left. The mount of a backup is no member, and must not try.
func TestOnlyMembersPrune(t *testing.T) {
	fs := newFS(t)
	ino := fs.create("f", unix.O_RDWR).File.Ino
	sub := fs.store.DataShard(ino)
	for i := range int64(2 * contents.StepLimit) {
		fs.store.Must(sub, contents.Write{Ino: ino, Off: 2 * i}.Encode(), []byte("x"))
	}
	fs.store.Must(sub, contents.Truncate{Ino: ino}.Encode())
	for _, store := range []vfs.Store{noMembers{fs.store}, fs.store} {
		fs.store.Drain()
		fs.proxy.Store = store
		fs.ReapAndPrune(t.Context())
		fs.store.Drain()
		if left := contents.HasGarbage(fs.store.Rows(sub)); left != (store.Members() == nil) {
			t.Errorf("with the members %v, garbage is left: %v", store.Members(), left)
		}
	}
}
