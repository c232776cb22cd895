package vfs_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// newQuotaFile returns a filesystem with a quota of limit bytes on the root, and an open file of used
// bytes.
func newQuotaFile(t *testing.T, limit, used int) (*testFS, *vfs.Handle) {
	fs := newFS(t)
	fs.store.Must(ids.Namespace,
		namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: uint64(limit)}}.Encode())
	h := fs.create("f", unix.O_RDWR)
	inode, err := namespace.Stat(fs.store.Rows(ids.Namespace), h.File.Ino)
	must(t, err)
	op := contents.Write{Ino: h.File.Ino, Quota: inode.Quota}
	fs.store.Must(fs.store.DataShard(op.Ino), op.Encode(), make([]byte, used))
	return fs, h
}

// An append is charged in full whatever its offset, because the kernel's file size may be stale.
func TestAppendIsCharged(t *testing.T) {
	fs, h := newQuotaFile(t, 100, 90)
	text := strings.Repeat("x", 20)
	must(t, fs.write(h, 0, text))
	if err := fs.write(fs.open(h.File, unix.O_RDWR|unix.O_APPEND), 0, text); errs.KindOf(err) != errs.OverQuota {
		t.Errorf("appending 20 bytes to 90 of 100: %v", err)
	}
}

// A non-fatal signal does not interrupt the wait for deleted files to free quota.
func TestSignalDuringQuotaWait(t *testing.T) {
	fs, h := newQuotaFile(t, 100, 100)
	fs.release(h)
	fs.store.Run(t, "rm f")
	looks := 0
	if freed, err := fs.AwaitReclaim(fs.signaled(0), h.File, func() bool { looks++; return looks == 2 }); !freed {
		t.Errorf("gave up before the quota was freed: %v", err)
	}
}

// Writes in flight count against the quota. The pieces of one asynchronous write all arrive before
// any of them is applied.
func TestWritesInFlightAreCharged(t *testing.T) {
	const piece = 128 << 10
	for _, fit := range []int{2, 32} { // too small and large enough for a local share of the quota
		fs, h := newQuotaFile(t, fit*piece, 0)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		fs.store.Hold(true)
		admitted := 0
		var next func() error
		next = func() error {
			return fs.AdmitWrite(ctx, h.File, piece, func() error {
				admitted++
				if admitted > fit {
					return nil
				}
				return next()
			})
		}
		if err := next(); err == nil || admitted == 0 {
			t.Errorf("%d pieces were admitted where %d fit: %v", admitted, fit, err)
		}
		cancel()
		fs.store.Hold(false)
	}
}

// A directory with a quota of its own enters another quota only if its bytes fit there, also as the
// second name of an exchange. Other files do not cross the boundary at all.
func TestRenameIntoQuota(t *testing.T) {
	for _, c := range []struct {
		limit uint64
		name  string
		swap  bool
		want  errs.Kind
	}{
		{10, "inner", false, errs.OK}, {9, "inner", false, errs.OverQuota}, {9, "inner", true, errs.OverQuota},
		{10, "plain", false, errs.CrossDevice},
	} {
		fs := newFS(t)
		fs.store.Run(t, "mkdir inner; mkdir plain; mkdir outer; quota outer 99; quota inner 9; mkdir outer/old; quota outer/old 9")
		outer := fs.store.InoAt(t, "outer")
		fs.store.Must(ids.Namespace, namespace.SetQuota{Dir: outer, Limits: namespace.Limits{Bytes: c.limit}}.Encode())
		create := namespace.Create{Parent: fs.store.InoAt(t, "inner"), Name: "f", Mode: unix.S_IFREG}
		made := wait(fs, fs.Create(fs.caller(), create))
		write := contents.Write{Ino: made.Ino, Quota: made.Inode.Quota}
		fs.store.Must(fs.store.DataShard(made.Ino), write.Encode(), make([]byte, 10))
		op := namespace.Rename{OldParent: ids.RootIno, OldName: c.name, NewParent: outer, NewName: "new"}
		if c.swap {
			op = namespace.Rename{
				OldParent: outer, OldName: "old", NewParent: ids.RootIno, NewName: c.name, Flags: namespace.RenameExchange,
			}
		}
		if _, err := fs.RenameQuota(fs.caller(), op); errs.KindOf(err) != c.want {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
