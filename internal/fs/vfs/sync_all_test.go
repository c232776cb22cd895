package vfs_test

import (
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// U38: sync -f stores the writes that are still in a batch, and reports a failed write to a file that is still open.
func TestSyncAllReportsFailedWrite(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_WRONLY)
	must(t, fs.WriteText(h, 0, "ke"))
	must(t, fs.WriteText(h, 2, "pt"))
	must(t, fs.SyncAll(fs.Caller()))
	must(t, fs.CheckDir(fs.Caller(), ids.RootIno))
	if text := fs.Cluster.Text(h.File.Ino); text != "kept" {
		t.Errorf("the file holds %q", text)
	}
	fs.Cluster.FailWith(func(sub ids.Subgroup, _ []byte) errs.Kind {
		if sub != ids.Namespace {
			return errs.NoSpace
		}
		return errs.OK
	})
	must(t, fs.WriteText(h, 4, "lost"))
	must(t, fs.SyncAll(fs.Caller()))
	if err := fs.CheckDir(fs.Caller(), ids.RootIno); errs.KindOf(err) != errs.NoSpace {
		t.Errorf("the sync after the failed write: %v", err)
	}
}
