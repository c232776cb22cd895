package vfs_test

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// U38: a buffered write that fails is a loss, although nobody uses its file afterwards.
func TestFailedWriteIsLoss(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("file", unix.O_WRONLY)
	fs.Cluster.FailWrites(errs.NoSpace)
	must(t, fs.WriteText(h, 0, "lost"))
	vfstest.Eventually(t, "the Ledger knows of the loss", func() bool {
		return fs.Cluster.Losses().Summary().Count == 1
	})
	if err := fs.BeginChange(fs.Caller(), ids.RootIno); errs.KindOf(err) != errs.IO {
		t.Errorf("the next change: %v", err)
	}
	if err := fs.CheckDir(fs.Caller(), ids.RootIno); errs.KindOf(err) != errs.NoSpace {
		t.Errorf("the sync of the directory: %v", err)
	}
}

// U38: after a job has lost a write, its fsync fails on any file. "cp a b; sync c; rm a" must stop at
// the sync. For the file of the write, the error is the write's own.
func TestFsyncReportsLoss(t *testing.T) {
	for name, want := range map[string]errs.Kind{"written": errs.NoSpace, "other": errs.IO} {
		fs := vfstest.NewMount(t)
		files := map[string]*vfs.Handle{
			"written": fs.CreateFile("f", unix.O_WRONLY),
			"other":   fs.CreateFile("g", unix.O_WRONLY),
		}
		must(t, fs.CheckFsync(fs.Caller(), files[name]))
		fs.Cluster.FailWrites(errs.NoSpace)
		must(t, fs.WriteText(files["written"], 0, "lost"))
		vfstest.Eventually(t, "the Ledger knows of the loss", func() bool {
			return fs.Cluster.Losses().Summary().Count == 1
		})
		if err := fs.CheckFsync(fs.Caller(), files[name]); errs.KindOf(err) != want {
			t.Errorf("the fsync of the %s file: %v, want %v", name, err, want)
		}
	}
}

// An open that relies on the contents of a lost file fails, so that cp does not copy an empty file
// over a good one. An open that may replace the contents succeeds.
func TestOpenOfLostFile(t *testing.T) {
	fs := vfstest.NewMount(t)
	f := fs.CreateFile("f", unix.O_RDONLY).File
	fs.Cluster.LoseEmptyFiles(t, "f")
	for _, c := range []struct {
		flags uint32
		fails bool
	}{
		{unix.O_RDONLY, true}, {unix.O_RDWR, true}, {unix.O_WRONLY | unix.O_APPEND, true},
		{unix.O_WRONLY, false}, {unix.O_RDWR | unix.O_TRUNC, false}, {unix.O_RDONLY, false},
	} {
		h := fs.NewHandle(f, c.flags)
		_, err := fs.Open(fs.Caller(), h, false)
		if errors.Is(err, contents.ErrLost) != c.fails {
			t.Fatalf("open with the flags %#o: %v", c.flags, err)
		}
		if c.flags == unix.O_WRONLY && !errors.Is(fs.WriteText(h, 1, "x"), contents.ErrLost) {
			t.Error("a write into the lost contents has returned no error")
		}
	}
}
