package vfs_test

import (
	"cmp"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// inodeOf returns the current inode of a file.
func inodeOf(fs *vfstest.Mount, f *vfs.File) namespace.Inode {
	fs.T.Helper()
	r, err := fs.Reads.Latest(fs.Caller(), ids.Namespace)
	must(fs.T, err)
	inode, err := namespace.Stat(r, f.Ino)
	must(fs.T, err)
	return inode
}

// attrOf returns the attributes of a file.
func attrOf(fs *vfstest.Mount, f *vfs.File) vfs.Attr {
	fs.T.Helper()
	a, err := fs.Attr(fs.Caller(), f, new(inodeOf(fs, f)))
	must(fs.T, err)
	return a
}

func at(nanos int64) contents.Time { return contents.Time{Kind: contents.TimeAt, At: nanos} }

// One change may need an operation on the namespace, a truncation and an operation for the times. Its
// outcome shows them all, on a replica and on a client.
func TestSetAttr(t *testing.T) {
	for _, remote := range []bool{false, true} {
		fs := vfstest.NewMountOn(t, vfstest.New(t, vfstest.Config{Remote: remote}))
		fs.Cluster.Run(t, "write f contents")
		f := &vfs.File{Ino: fs.Cluster.InoAt(t, "f")}
		want := attrOf(fs, f)
		for i, c := range []vfs.AttrChange{
			{},
			{SetMode: true, Mode: 0o600},
			{Mtime: at(7)},
			{SetUID: true, UID: 5, Mtime: at(8)},
			{SetSize: true, Size: 3, Mtime: at(9)},
			{SetMode: true, Mode: 0o400, SetSize: true, Size: 100, Mtime: at(10)},
		} {
			if c.SetMode {
				want.Mode = unix.S_IFREG | c.Mode
			}
			want.UID, want.Size = cmp.Or(c.UID, want.UID), cmp.Or(c.Size, want.Size)
			want.Mtime = cmp.Or(c.Mtime.At, want.Mtime)
			got := vfstest.Wait(fs, fs.SetAttr(fs.Caller(), f, c))
			if got != attrOf(fs, f) || got.Mode != want.Mode || got.UID != want.UID ||
				got.Size != want.Size || got.Mtime != want.Mtime {
				t.Errorf("remote %v, change %d: got %+v\nthen read %+v", remote, i, got, attrOf(fs, f))
			}
		}
	}
}

// U14: an atime that is set explicitly overrides the pending update of an earlier read, even if it restores
// the time from before that read, as tar does.
func TestExplicitAtimeOverridesRead(t *testing.T) {
	fs := vfstest.NewMount(t)
	fs.Cluster.Run(t, "write f text")
	h := fs.OpenFile(&vfs.File{Ino: fs.Cluster.InoAt(t, "f")}, unix.O_RDONLY)
	vfstest.Wait(fs, fs.SetAttr(fs.Caller(), h.File, vfs.AttrChange{Atime: at(77)}))
	if fs.Text(h); attrOf(fs, h.File).Atime == 77 {
		t.Error("a read has not updated the atime")
	}
	vfstest.Wait(fs, fs.SetAttr(fs.Caller(), h.File, vfs.AttrChange{Atime: at(77)}))
	if fs.FlushAtimes(t.Context()); attrOf(fs, h.File).Atime != 77 {
		t.Errorf("the atime is %d, want 77", attrOf(fs, h.File).Atime)
	}
}

// A request reads the inode first, and may then wait for the data shard. If the update of the atime is
// delivered meanwhile, the request still shows that update. A later explicit change overrides the update.
func TestAtimeDeliveredDuringRequest(t *testing.T) {
	for name, prepare := range map[string]string{"file": "write f text", "directory": "mkdir f"} {
		t.Run(name, func(t *testing.T) {
			fs := vfstest.NewMount(t)
			fs.Cluster.Run(t, prepare)
			f := &vfs.File{Ino: fs.Cluster.InoAt(t, "f")}
			before := inodeOf(fs, f)
			if before.Type() == namespace.Regular {
				fs.Text(fs.OpenFile(f, unix.O_RDONLY))
			} else {
				fs.Atimes.RecordRead(f, 0, &before)
			}
			want := attrOf(fs, f).Atime
			if want == before.Atime {
				t.Fatal("a read has not updated the atime")
			}

			fs.FlushAtimes(t.Context())
			a, err := fs.Attr(fs.Caller(), f, &before)
			must(t, err)
			if a.Atime != want {
				t.Errorf("the atime is %d, want %d", a.Atime, want)
			}

			vfstest.Wait(fs, fs.SetAttr(fs.Caller(), &vfs.File{Ino: f.Ino}, vfs.AttrChange{Atime: at(before.Atime)}))
			if got := attrOf(fs, f).Atime; got != before.Atime {
				t.Errorf("the restored atime is %d, want %d", got, before.Atime)
			}
		})
	}
}
