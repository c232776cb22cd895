package vfs_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// unpack makes the calls that tar makes for a file, and takes a millisecond.
func unpack(fs *vfstest.Mount, name string) ids.Ino {
	h := fs.CreateFile(name, unix.O_WRONLY)
	must(fs.T, fs.WriteText(h, 0, name))
	vfstest.Wait(fs, fs.SetAttr(fs.Caller(), h.File, vfs.AttrChange{Mtime: contents.Time{Kind: contents.TimeAt, At: 7}}))
	vfstest.Wait(fs, fs.SetAttr(fs.Caller(), h.File, vfs.AttrChange{SetMode: true, Mode: 0o640}))
	vfstest.Wait(fs, fs.Flush(fs.Caller(), h, 0))
	fs.CloseFile(h)
	time.Sleep(time.Millisecond)
	return h.File.Ino
}

// U32: once an untar is a burst, none of its calls drains the queue or syncs, and many files share
// each operation on the namespace. TestRoundsShareSyncs of package lease counts the syncs that the
// replicas then make.
func TestFilesShareBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const files, filesPerBatch = 400, 20
		t.Cleanup(func() { time.Sleep(time.Minute) }) // as in twoMounts
		store := vfstest.New(t, vfstest.Config{WriteBack: true})
		store.StartClock()
		fs := vfstest.NewMountOn(t, store, func(cfg *vfs.Config) { cfg.Threads = oneProcess{} })
		for i := range vfs.BurstChanges {
			unpack(fs, fmt.Sprint("early", i))
		}
		var batches atomic.Int64
		store.FailWith(func(sub ids.Subgroup, _ []byte) errs.Kind {
			if sub == ids.Namespace {
				batches.Add(1)
			}
			return errs.OK
		})
		fs.FlushCloses(t.Context())
		drains, syncs := store.LeaseStats().Drains, store.Syncs.Load()
		var inos []ids.Ino
		for i := range files {
			inos = append(inos, unpack(fs, fmt.Sprint(i)))
			fs.FlushCloses(t.Context()) // as Run may at any time
		}
		drains, syncs = store.LeaseStats().Drains-drains, store.Syncs.Load()-syncs
		must(t, fs.Sync(fs.Caller()))
		if n := batches.Load(); n > files/filesPerBatch || drains > 0 || syncs > 0 {
			t.Errorf("%d files took %d operations on the namespace, %d drains and %d syncs", files, n, drains, syncs)
		}
		for i, ino := range inos {
			inode, _ := namespace.Stat(store.Rows(ids.Namespace), ino)
			attr, _ := contents.Stat(store.Rows(store.DataShard(ino)), ino)
			if text := store.Text(ino); text != fmt.Sprint(i) || inode.Mode&0o777 != 0o640 || attr.Mtime != 7 {
				t.Fatalf("file %d holds %q, with the mode %o and the mtime %d", i, text, inode.Mode, attr.Mtime)
			}
		}
	})
}
