package vfs_test

import (
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/losses"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// U38: a removal has a file's pages written out, and so empties its cache, only if those pages may find no room.
func TestWhichPagesPrecedeRemoval(t *testing.T) {
	const quota = 1 << 20
	for name, tt := range map[string]struct {
		quota              uint64
		data, holes        int64 // of each of two files
		scarce, overBudget bool
		want               int64
	}{
		"no quota":                   {holes: 4 * quota},
		"holes that fit":             {quota: quota, holes: quota / 8},
		"a database near a quota":    {quota: quota, data: quota / 2},
		"holes that exceed it":       {quota: quota, holes: 4 * quota, want: 2},
		"holes that do so jointly":   {quota: quota, holes: quota * 3 / 8, want: 2},
		"nearly full disks":          {data: 1, scarce: true, want: 2},
		"an exceeded history budget": {data: 1, overBudget: true, want: 2},
	} {
		fs := vfstest.NewMount(t)
		limit := namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: tt.quota}}
		if tt.quota > 0 {
			fs.Cluster.Must(ids.Namespace, limit.Encode())
		}
		for _, file := range []string{"a", "b"} {
			h := fs.CreateFile(file, unix.O_RDWR)
			must(t, fs.Write(fs.Caller(), vfs.Write{Handle: h, Data: make([]byte, tt.data), Sync: true}, nil))
			resize(t, fs, h, tt.data+tt.holes)
			fs.Kernel.Mapped = append(fs.Kernel.Mapped, h)
		}
		fs.Cluster.LowOnSpace.Store(tt.scarce)
		if tt.overBudget {
			fs.Cluster.Must(ids.Namespace, retain.Refuse{Refused: true}.Encode())
		}
		must(t, fs.BeginRemoval(fs.Caller(), losses.Removal{Ino: ids.RootIno, Name: "source"}))
		if got := fs.Kernel.PageOuts.Load(); got != tt.want {
			t.Errorf("%s: %d files are written out, want %d", name, got, tt.want)
		}
	}
}

// U38: a file that had no holes at one removal is examined again once the kernel has read from it.
func TestHolesAppearBetweenRemovals(t *testing.T) {
	fs := vfstest.NewMount(t)
	fs.Cluster.Must(ids.Namespace, namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: 4096}}.Encode())
	h := fs.CreateFile("f", unix.O_RDWR)
	fs.Kernel.Mapped = []*vfs.Handle{h}
	remove := func(want int64) {
		t.Helper()
		must(t, fs.BeginRemoval(fs.Caller(), losses.Removal{Ino: ids.RootIno, Name: "source"}))
		if got := fs.Kernel.PageOuts.Load(); got != want {
			t.Errorf("%d files are written out, want %d", got, want)
		}
	}
	remove(0)
	resize(t, fs, h, 1<<20)
	remove(0)
	_, err := fs.Read(fs.Caller(), h, 0, make([]byte, 4096), nil)
	must(t, err)
	remove(1)
}

// A file that is too large for its quota costs the files of other quotas nothing.
func TestHolesOfSeparateQuotas(t *testing.T) {
	fs := vfstest.NewMount(t)
	for dir, holes := range map[string]int64{"images": 1 << 30, "database": 4096} {
		fs.Cluster.Run(t, "mkdir "+dir)
		quota := namespace.SetQuota{Dir: fs.Cluster.InoAt(t, dir), Limits: namespace.Limits{Bytes: 1 << 20}}
		fs.Cluster.Must(ids.Namespace, quota.Encode())
		fs.Cluster.Run(t, "write "+dir+"/f x")
		h := fs.NewHandle(&vfs.File{Ino: fs.Cluster.InoAt(t, dir+"/f")}, unix.O_RDWR)
		_, err := fs.Open(fs.Caller(), h, false)
		must(t, err)
		resize(t, fs, h, holes)
		fs.Kernel.Mapped = append(fs.Kernel.Mapped, h)
	}
	must(t, fs.BeginRemoval(fs.Caller(), losses.Removal{Ino: ids.RootIno, Name: "source"}))
	if got := fs.Kernel.PageOuts.Load(); got != 1 {
		t.Errorf("%d files are written out, want 1", got)
	}
}

func resize(t *testing.T, fs *vfstest.Mount, h *vfs.Handle, size int64) {
	t.Helper()
	must(t, <-vfstest.Then(fs.SetAttr(fs.Caller(), h.File, vfs.AttrChange{SetSize: true, Size: size, Handle: h}), true))
}
