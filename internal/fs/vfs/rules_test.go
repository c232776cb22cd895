package vfs_test

import (
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// changeElsewhere applies an operation of another mount, and waits until this mount has heard of it.
func changeElsewhere(fs *vfstest.Mount, op namespace.Op) {
	fs.Cluster.MustFrom(vfstest.Other, ids.Namespace, op.Encode())
	fs.Cluster.ReportAll()
}

// A handle caches its permission to write, but only until the flags change. Otherwise chattr +i on one
// mount would not stop a writer on another mount.
func TestImmutableFlagStopsOpenHandle(t *testing.T) {
	for _, remote := range []bool{false, true} {
		fs := vfstest.NewMountOn(t, vfstest.New(t, vfstest.Config{Remote: remote}))
		h := fs.CreateFile("f", unix.O_RDWR)
		must(t, fs.WriteText(h, 0, "old"))
		changeElsewhere(fs, namespace.SetFlags{Ino: h.File.Ino, Flags: namespace.Immutable})
		err := fs.WriteText(h, 0, "new")
		if errs.KindOf(err) != errs.NotPermitted || fs.Text(h) != "old" {
			t.Errorf("remote %v: the write returns %v, and the file has %q", remote, err, fs.Text(h))
		}
	}
}

// The mount refuses every way to overwrite an append-only file. The kernel does not know the flag, so
// a program could otherwise erase its traces from an audit log.
func TestAppendOnlyFileKeepsItsBytes(t *testing.T) {
	fs := vfstest.NewMount(t)
	fs.Cluster.Run(t, "write log entry")
	f := &vfs.File{Ino: fs.Cluster.InoAt(t, "log")}
	changeElsewhere(fs, namespace.SetFlags{Ino: f.Ino, Flags: namespace.AppendOnly})
	h := fs.OpenFile(f, unix.O_RDWR|unix.O_APPEND)
	results := map[string]error{
		"write after fcntl has cleared O_APPEND": fs.Write(fs.Caller(), vfs.Write{Handle: h, Data: []byte("x")}, nil),

		"punch":    fs.Fallocate(fs.Caller(), h, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, 2),
		"truncate": <-vfstest.Then(fs.SetAttr(fs.Caller(), f, vfs.AttrChange{SetSize: true}), true),
	}
	_, results["open"] = fs.Open(fs.Caller(), fs.NewHandle(f, unix.O_WRONLY), false)
	_, results["O_TRUNC"] = fs.Open(fs.Caller(), fs.NewHandle(f, unix.O_WRONLY|unix.O_APPEND|unix.O_TRUNC), false)
	_, results["copy"] = fs.Clone(fs.Caller(), f, 3, h, 0, 1)
	for call, err := range results {
		if errs.KindOf(err) != errs.NotPermitted {
			t.Errorf("%s: %v", call, err)
		}
	}
	must(t, fs.WriteText(h, 5, "+"))
	if got := fs.Text(h); got != "entry+" {
		t.Errorf("the file has %q", got)
	}
}

// A write clears a set-user-ID bit that another mount has set since the previous write. The writer
// could otherwise put code of its own into a program that runs as root.
func TestWriteClearsNewSetuidBit(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	write := vfs.Write{Handle: h, Data: []byte("x"), KillPrivileges: true}
	must(t, fs.Write(fs.CallerAs(1000, nil), write, nil))
	changeElsewhere(fs, namespace.SetAttr{Ino: h.File.Ino, Valid: namespace.AttrMode, Mode: 0o4777})
	must(t, fs.Write(fs.CallerAs(1000, nil), write, nil))
	if mode := attrOf(fs, h.File).Mode &^ unix.S_IFMT; mode != 0o777 {
		t.Errorf("the mode is %o", mode)
	}
}

// A copy shares data only within a group. An extent points into its group's log, and would show other
// bytes in another group. errs.CrossDevice makes the kernel copy the bytes instead.
func TestCloneStaysInItsGroup(t *testing.T) {
	for remote, want := range map[bool]errs.Kind{false: errs.OK, true: errs.CrossDevice} {
		fs := vfstest.NewMountOn(t, vfstest.New(t, vfstest.Config{Remote: remote}))
		src := fs.CreateFile("src", unix.O_RDWR)
		dst := fs.CreateFile("dst", unix.O_RDWR) // in another shard
		must(t, fs.WriteText(src, 0, "text"))
		_, err := fs.Clone(fs.Caller(), src.File, 0, dst, 0, 4)
		if errs.KindOf(err) != want || err == nil && fs.Text(dst) != "text" {
			t.Errorf("remote %v: %v, and the copy has %q", remote, err, fs.Text(dst))
		}
	}
}

// A write clears a file's capabilities, even if root makes it, and even if another mount has added the
// capabilities since the previous write. The new code would otherwise run with them.
func TestWriteClearsNewCapabilities(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	must(t, fs.WriteText(h, 0, "x"))
	changeElsewhere(fs, namespace.SetXattr{Ino: h.File.Ino, Name: namespace.CapabilityXattr, Value: []byte("all")})
	must(t, fs.WriteText(h, 0, "y"))
	if left := attrOf(fs, h.File).XattrBytes; left != 0 {
		t.Errorf("the file still has %d bytes of extended attributes", left)
	}
}
