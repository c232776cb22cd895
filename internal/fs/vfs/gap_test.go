package vfs_test

import (
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/losses"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
)

// afterLostWrite runs a test on a handle that has written "kept " and has lost "lost " at offset 5. The program
// has had its errors. The file had size bytes before.
func afterLostWrite(t *testing.T, flags uint32, size int64, test func(*testing.T, *vfstest.Mount, *vfs.Handle)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // as in twoMounts
		fs := vfstest.NewMount(t)
		h := fs.CreateFile("f", flags)
		must(t, truncate(fs, h, size))
		must(t, fs.WriteText(h, 0, "kept "))
		fs.Text(h)
		fs.Cluster.FailWrites(errs.NoSpace)
		must(t, fs.WriteText(h, 5, "lost "))
		fs.Text(h)
		fs.Cluster.FailWrites(errs.OK)
		for range 2 {
			if err := fs.WriteText(h, 10, "next"); errs.KindOf(err) != errs.NoSpace {
				t.Fatalf("the write after the lost one returns %v", err)
			}
			time.Sleep(losses.RefusalTime)
		}
		test(t, fs, h)
	})
}

func truncate(fs *vfstest.Mount, h *vfs.Handle, size int64) error {
	ctx := fs.Caller()
	pending := fs.SetAttr(ctx, h.File, vfs.AttrChange{SetSize: true, Size: size, Handle: h})
	_, err := pending.Wait(ctx)
	return err
}

func wantRefused(t *testing.T, what string, err error) {
	t.Helper()
	if errs.KindOf(err) != errs.IO {
		t.Errorf("%s returns %v", what, err)
	}
}

// OX2: a program that repeats the call for which it got the error would leave a hole.
func TestWriteDoesNotContinueLostOne(t *testing.T) {
	afterLostWrite(t, unix.O_RDWR, 0, func(t *testing.T, fs *vfstest.Mount, h *vfs.Handle) {
		wantRefused(t, "the repeated write", fs.WriteText(h, 10, "next"))
		wantRefused(t, "a write that has skipped zeros", fs.WriteText(h, 4096, "next"))
		wantRefused(t, "a truncation to the program's idea of the size", truncate(fs, h, 10))
		_, err := fs.Clone(fs.Caller(), h.File, 0, h, 10, 5)
		wantRefused(t, "a copy", err)
		wantRefused(t, "an allocation", fs.Fallocate(fs.Caller(), h, 0, 10, 10))
		must(t, fs.WriteText(h, 0, "K"))
		wantRefused(t, "the repeated write after a change of the header", fs.WriteText(h, 10, "next"))
		must(t, fs.WriteText(h, 5, "aga"))
		wantRefused(t, "the repeated write after a part of the gap", fs.WriteText(h, 10, "next"))
		must(t, fs.WriteText(h, 8, "in"))
		must(t, fs.WriteText(h, 10, "next"))
		if got := fs.Text(h); got != "Kept againnext" {
			t.Errorf("the file has %q", got)
		}
	})
}

// OX2: the size says nothing if the program has set it in advance.
func TestWriteDoesNotContinueLostOverwrite(t *testing.T) {
	afterLostWrite(t, unix.O_RDWR, 100, func(t *testing.T, fs *vfstest.Mount, h *vfs.Handle) {
		wantRefused(t, "the repeated write", fs.WriteText(h, 10, "next"))
		wantRefused(t, "a write that may have entered with the lost one", fs.WriteText(h, 7, "next"))
		must(t, fs.WriteText(h, 50, "elsewhere"))
		wantRefused(t, "the repeated write after one elsewhere", fs.WriteText(h, 10, "next"))
		must(t, truncate(fs, h, 40))
		wantRefused(t, "the repeated write after a truncation behind the gap", fs.WriteText(h, 10, "next"))
	})
}

// OX2: a repeated append would leave the file without a piece in its middle.
func TestAppendDoesNotContinueLostOne(t *testing.T) {
	const flags = unix.O_RDWR | unix.O_APPEND
	resumptions := map[string]func(*testing.T, *vfstest.Mount, *vfs.Handle) *vfs.Handle{
		"open": func(_ *testing.T, fs *vfstest.Mount, h *vfs.Handle) *vfs.Handle { return fs.OpenFile(h.File, flags) },
		"truncate": func(t *testing.T, fs *vfstest.Mount, h *vfs.Handle) *vfs.Handle {
			must(t, truncate(fs, h, 5))
			return h
		},
	}
	for name, resume := range resumptions {
		afterLostWrite(t, flags, 0, func(t *testing.T, fs *vfstest.Mount, h *vfs.Handle) {
			wantRefused(t, "the repeated append", fs.WriteText(h, 10, "next"))
			wantRefused(t, "an append after the kernel has learned the size", fs.WriteText(h, 5, "next"))
			must(t, fs.WriteText(resume(t, fs, h), 5, "again"))
			if got := fs.Text(h); got != "kept again" {
				t.Errorf("%s: the file has %q", name, got)
			}
		})
	}
}

// OX2: the disk may still be full when the program tries to fill the gap.
func TestFailedCallLeavesGap(t *testing.T) {
	afterLostWrite(t, unix.O_RDWR, 0, func(t *testing.T, fs *vfstest.Mount, h *vfs.Handle) {
		fs.Cluster.FailWrites(errs.NoSpace)
		if err := fs.WriteText(h, 5, "again"); errs.KindOf(err) != errs.NoSpace {
			t.Errorf("the write into the gap returns %v", err)
		}
		fs.Cluster.FailWrites(errs.OK)
		wantRefused(t, "the write after a failed write", fs.WriteText(h, 10, "next"))

		fs.Cluster.NoQuorum.Store(true)
		if truncate(fs, h, 5) == nil {
			t.Error("a truncation succeeds without a quorum")
		}
		fs.Cluster.NoQuorum.Store(false)
		wantRefused(t, "the write after a failed truncation", fs.WriteText(h, 10, "next"))
	})
}
