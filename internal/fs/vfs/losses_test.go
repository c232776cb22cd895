package vfs_test

import (
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// U38: a buffered write that fails is a loss, although nobody uses its file afterwards.
func TestFailedWriteIsLoss(t *testing.T) {
	fs := newFS(t)
	h := fs.create("file", unix.O_WRONLY)
	fs.store.FailWrites(errs.NoSpace)
	must(t, fs.write(h, 0, "lost"))
	eventually(t, "the Ledger knows of the loss", func() bool { return fs.store.Losses().Summary().Count == 1 })
	if err := fs.BeginChange(fs.caller(), ids.RootIno, ""); errs.KindOf(err) != errs.IO {
		t.Errorf("the next change: %v", err)
	}
	if err := fs.CheckDir(fs.caller(), ids.RootIno); errs.KindOf(err) != errs.NoSpace {
		t.Errorf("the sync of the directory: %v", err)
	}
}
