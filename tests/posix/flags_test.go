package posix

import (
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// FS_IOC_GETFLAGS, FS_IOC_SETFLAGS and inode flags; see ioctl_iflags(2).
const (
	iocGetFlags = 0x80086601
	iocSetFlags = 0x40086602
	immutable   = 0x10
	appendOnly  = 0x20
	noAtime     = 0x80
)

// chattr sets the inode flags of path, expecting the result want. On success it reads them back.
func (c *actor) chattr(want syscall.Errno, path string, flags int64) {
	c.w.Helper()
	c.call(want, req("setflags", path, flags))
	if want == 0 {
		if got := c.call(0, req("getflags", path)); got.N != flags {
			c.w.Fatalf("%s has the flags %#x, want %#x", path, got.N, flags)
		}
	}
}

// The immutable and append-only flags of chattr(1) are enforced, even for root.
func TestFileFlags(t *testing.T) {
	runBothModes(t, func(w *workspace) {
		r := w.as(root)
		r.call(0, req("mkdir", "d", 0o777))
		for _, name := range []string{"d/f", "d/g", "d/other"} {
			r.create(name, 0o666)
		}
		before := r.open("d/f", unix.O_RDWR, 0)
		before.write(0, "text")
		before.call(0, req("fsync", "")) // make the write visible on other mounts
		w.as(alice).chattr(unix.EPERM, "d/f", immutable)
		r.chattr(unix.EOPNOTSUPP, "d/f", 0x4)
		refused := func(calls ...request) {
			w.Helper()
			for _, c := range calls {
				r.call(unix.EPERM, c)
			}
		}

		r.chattr(0, "d/f", immutable)
		refused(
			req("open", "d/f", unix.O_WRONLY), req("open", "d/f", unix.O_RDWR|unix.O_APPEND), req("truncate", "d/f", 1),
			req("unlink", "d/f"),
			request{Op: "rename", Path: "d/f", Path2: "d/h"}, request{Op: "rename", Path: "d/g", Path2: "d/f"},
			request{Op: "link", Path: "d/f", Path2: "d/l"}, req("chmod", "d/f", 0o600), req("chown", "d/f", 1, 1),
			req("utimes", "d/f", 1, 1), req("utimes", "d/f", unix.UTIME_NOW, unix.UTIME_NOW),
			request{Op: "setxattr", Path: "d/f", Path2: "user.a"})
		before.call(unix.EPERM, request{Op: "pwrite", Data: []byte("more")})
		before.call(unix.EPERM, req("fallocate", "", 0, 100, 0))
		before.want(0, "text")

		r.chattr(0, "d/f", appendOnly)
		refused(
			req("open", "d/f", unix.O_WRONLY), req("open", "d/f", unix.O_WRONLY|unix.O_APPEND|unix.O_TRUNC),
			req("truncate", "d/f", 1),
			req("unlink", "d/f"), req("chmod", "d/f", 0o600), req("utimes", "d/f", 1, 1))
		h := r.open("d/f", unix.O_WRONLY|unix.O_APPEND, 0)
		h.call(0, request{Op: "write", Data: []byte(" and more")})
		h.close()
		r.call(0, req("utimes", "d/f", unix.UTIME_NOW, unix.UTIME_NOW))
		before.want(0, "text and more")

		r.chattr(0, "d", appendOnly)
		for _, path := range []string{"d", "d/f"} {
			refused(req("utimes", path, unix.UTIME_NOW, unix.UTIME_OMIT))
			refused(req("utimes", path, unix.UTIME_OMIT, unix.UTIME_NOW))
			r.call(0, req("utimes", path, unix.UTIME_NOW, unix.UTIME_NOW))
		}
		refused(req("unlink", "d/g"), request{Op: "rename", Path: "d/g", Path2: "d/h"},
			request{Op: "rename", Path: "d/g", Path2: "d/other"})
		r.create("d/new", 0o600)
		r.chattr(0, "d", immutable)
		refused(req("unlink", "d/new"), req("mkdir", "d/dir", 0o700), req("chmod", "d", 0o700), req("rmdir", "d"),
			request{Op: "symlink", Path: "d/s", Path2: "x"}, req("open", "d/newer", unix.O_CREAT|unix.O_WRONLY, 0o600))
		r.open("d/new", unix.O_WRONLY, 0).close() // the flag does not cover the directory's files

		r.chattr(0, "d", 0)
		r.chattr(0, "d/f", noAtime)
		atime := r.stat("d/f").Atime
		before.want(0, "text and more")
		if got := r.stat("d/f").Atime; got != atime {
			t.Errorf("chattr +A: reading moved the atime from %v to %v", atime, got)
		}
		r.call(0, req("unlink", "d/f"))
		before.close()
	})
}

// RENAME_WHITEOUT, used by overlayfs, leaves a 0:0 character device behind and needs no privilege.
func TestWhiteout(t *testing.T) {
	runBothModes(t, func(w *workspace) {
		a := w.as(alice)
		a.create("f", 0o644)
		a.create("g", 0o644)
		a.call(0, request{Op: "rename", Path: "f", Path2: "g", A: unix.RENAME_WHITEOUT})
		if st := a.stat("f"); st.Mode != unix.S_IFCHR || st.Rdev_major != 0 || st.Rdev_minor != 0 ||
			st.Uid != uint32(alice.UID) {
			t.Errorf("old name is not a whiteout owned by alice: %+v", st)
		}
		a.call(unix.EEXIST, request{
			Op: "rename", Path: "g", Path2: "f", A: unix.RENAME_WHITEOUT | unix.RENAME_NOREPLACE,
		})
		a.call(0, request{Op: "rename", Path: "g", Path2: "f"})
		a.call(unix.ENOENT, req("stat", "g"))
	})
}
