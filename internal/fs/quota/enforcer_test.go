package quota_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// newQuotaFile returns a filesystem with a quota of limit bytes on the root, and an open file of used
// bytes.
func newQuotaFile(t *testing.T, limit, used int) (*vfstest.Mount, *vfs.Handle) {
	fs := vfstest.NewMount(t)
	fs.Cluster.Must(ids.Namespace,
		namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: uint64(limit)}}.Encode())
	h := fs.CreateFile("f", unix.O_RDWR)
	inode, err := namespace.Stat(fs.Cluster.Rows(ids.Namespace), h.File.Ino)
	must(t, err)
	op := contents.Write{Ino: h.File.Ino, Quota: inode.Quota}
	fs.Cluster.Must(fs.Cluster.DataShard(op.Ino), op.Encode(), make([]byte, used))
	return fs, h
}

// An append is charged in full whatever its offset, because the kernel's file size may be stale.
func TestAppendIsCharged(t *testing.T) {
	fs, h := newQuotaFile(t, 100, 90)
	text := strings.Repeat("x", 20)
	must(t, fs.WriteText(h, 0, text))
	if err := fs.WriteText(fs.OpenFile(h.File, unix.O_RDWR|unix.O_APPEND), 0, text); errs.KindOf(err) != errs.OverQuota {
		t.Errorf("appending 20 bytes to 90 of 100: %v", err)
	}
}

// A non-fatal signal does not interrupt the wait for deleted files to free quota.
func TestSignalDuringQuotaWait(t *testing.T) {
	fs, h := newQuotaFile(t, 100, 100)
	fs.CloseFile(h)
	fs.Cluster.Run(t, "rm f")
	looks := 0
	if freed, err := fs.Quotas.AwaitReclaim(index.NewScope(fs.Signaled(0)), quotaOf(fs), func() bool { looks++; return looks == 2 }); !freed {
		t.Errorf("gave up before the quota was freed: %v", err)
	}
}

// Writes in flight count against the quota. The pieces of one asynchronous write all arrive before
// any of them is applied.
func TestWritesInFlightAreCharged(t *testing.T) {
	const piece = 128 << 10
	for _, fit := range []int{2, 32} { // too small and large enough for a local share of the quota
		fs, _ := newQuotaFile(t, fit*piece, 0)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		fs.Cluster.Hold(true)
		admitted := 0
		var next func() error
		next = func() error {
			return fs.Quotas.Admit(index.NewScope(ctx), quotaOf(fs), piece, func() (int64, error) { return 0, nil }, func() error {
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
		fs.Cluster.Hold(false)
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
		fs := vfstest.NewMount(t)
		fs.Cluster.Run(t, "mkdir inner; mkdir plain; mkdir outer; quota outer 99; quota inner 9; mkdir outer/old; quota outer/old 9")
		outer := fs.Cluster.InoAt(t, "outer")
		fs.Cluster.Must(ids.Namespace, namespace.SetQuota{Dir: outer, Limits: namespace.Limits{Bytes: c.limit}}.Encode())
		create := namespace.Create{Parent: fs.Cluster.InoAt(t, "inner"), Name: "f", Mode: unix.S_IFREG}
		made := vfstest.Wait(fs, fs.Create(fs.Caller(), create))
		write := contents.Write{Ino: made.Ino, Quota: made.Inode.Quota}
		fs.Cluster.Must(fs.Cluster.DataShard(made.Ino), write.Encode(), make([]byte, 10))
		op := namespace.Rename{OldParent: ids.RootIno, OldName: c.name, NewParent: outer, NewName: "new"}
		if c.swap {
			op = namespace.Rename{
				OldParent: outer, OldName: "old", NewParent: ids.RootIno, NewName: c.name, Flags: namespace.RenameExchange,
			}
		}
		if _, err := fs.RenameQuota(fs.Caller(), op); errs.KindOf(err) != c.want {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// quotaOf returns the quota of the root.
func quotaOf(fs *vfstest.Mount) ids.Quota {
	root, err := namespace.Stat(fs.Cluster.Rows(ids.Namespace), ids.RootIno)
	must(fs.T, err)
	return root.Quota
}
