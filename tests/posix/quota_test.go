package posix

import (
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/linux/kernel"
	"dfs/tests/testenv"
)

// A directory quota limits bytes and inodes across all mounts (EDQUOT). At the limit, files can
// still be overwritten, renamed within the directory and deleted. Deleting frees quota immediately.
func TestQuota(t *testing.T) {
	runBothModes(t, func(w *workspace) {
		r, a := w.as(root), w.as(alice)
		top := filepath.Join(cluster.nodeMount(0), w.dir, "d")
		quota := func(args ...string) {
			w.Helper()
			if err := cluster.dfs(append([]string{"quota"}, args...)...); err != nil {
				w.Fatal(err)
			}
		}
		write := func(want unix.Errno, path string, off int64, size int) {
			w.Helper()
			f := a.open(path, unix.O_CREAT|unix.O_RDWR, 0o666)
			f.call(want, request{Op: "pwrite", A: off, Data: make([]byte, size)})
			f.close()
		}
		const kib = 1 << 10
		r.call(0, req("mkdir", "d", 0o777))
		r.call(0, req("chmod", "d", 0o777))
		a.call(0, req("mkdir", "d/sub", 0o777))
		write(0, "d/sub/old", 0, 100*kib)
		write(0, "outside", 0, 100*kib)

		quota("set", top, "--size", "400KiB", "--files", "8") // d, sub and old already count
		write(0, "d/a", 0, 200*kib)
		write(unix.EDQUOT, "d/b", 0, 101*kib)
		write(0, "d/b", 0, 100*kib)
		write(0, "d/a", 50*kib, 150*kib) // overwrites use no quota
		write(unix.EDQUOT, "d/a", 200*kib, 1)
		a.call(0, req("truncate", "d/a", 1<<30)) // holes use no quota
		write(unix.EDQUOT, "d/a", 1<<20, 1)
		f := a.open("d/a", unix.O_RDWR, 0)
		f.call(unix.EDQUOT, req("fallocate", "", 1<<20, 10, 0))
		f.call(unix.EDQUOT, request{Op: "write", Data: make([]byte, 300*kib)}) // 100 KiB are new
		f.close()
		if w.spread { // another mount's kernel has the file cached, and must give it up
			testenv.NeedKernel(w, kernel.Prune)
		}
		a.call(0, req("unlink", "d/b"))
		write(0, "d/c", 0, 100*kib)

		a.create("d/sub/6", 0o666)
		a.create("d/sub/7", 0o666)
		a.call(0, request{Op: "symlink", Path: "d/8", Path2: "x"})
		a.call(unix.EDQUOT, req("open", "d/9", unix.O_CREAT|unix.O_WRONLY, 0o600))
		a.call(unix.EDQUOT, req("mkdir", "d/sub/9", 0o700))
		a.call(unix.EDQUOT, request{Op: "symlink", Path: "d/9", Path2: "x"})
		a.call(unix.EDQUOT, req("mknod", "d/9", unix.S_IFIFO|0o600, 0))
		a.call(0, request{Op: "link", Path: "d/c", Path2: "d/sub/9"})
		a.call(0, request{Op: "rename", Path: "d/sub/9", Path2: "d/9"})
		a.call(0, req("unlink", "d/9"))

		a.call(unix.EXDEV, request{Op: "rename", Path: "d/c", Path2: "c"})
		a.call(unix.EXDEV, request{Op: "link", Path: "outside", Path2: "d/sub/9"})
		a.call(unix.EXDEV, request{Op: "rename", Path: "outside", Path2: "d/sub/7"})
		r.call(0, request{Op: "rename", Path: "d", Path2: "e"})
		r.call(0, request{Op: "rename", Path: "e", Path2: "d"})

		var st unix.Statfs_t
		if err := unix.Statfs(filepath.Join(top, "sub"), &st); err != nil {
			w.Fatal(err)
		}
		if size := st.Blocks * uint64(st.Bsize); size != 400*kib || st.Bavail != 0 || st.Files != 8 || st.Ffree != 0 {
			w.Errorf("statfs: %+v", st)
		}
		quota("set", top, "--size", "0") // the inode limit remains
		write(0, "d/c", 0, 1000*kib)
		a.call(unix.EDQUOT, req("mkdir", "d/9", 0o700))
		quota("remove", top)
		a.call(0, req("mkdir", "d/9", 0o700))
		a.call(0, request{Op: "rename", Path: "d/c", Path2: "c"})
	})
}

// An outer quota limits all that is below it, whatever the inner quotas allow, and however they come and go.
func TestNestedQuotas(t *testing.T) {
	runBothModes(t, func(w *workspace) {
		const kib = 1 << 10
		r := w.as(root)
		path := func(name string) string { return filepath.Join(cluster.nodeMount(0), w.dir, name) }
		quota := func(verb, dir string, flags ...string) {
			w.Helper()
			if err := cluster.dfs(append([]string{"quota", verb, path(dir)}, flags...)...); err != nil {
				w.Fatal(err)
			}
		}
		write := func(want unix.Errno, name string, size int) {
			w.Helper()
			f := r.open(name, unix.O_CREAT|unix.O_RDWR, 0o666)
			f.call(want, request{Op: "pwrite", Data: make([]byte, size)})
			f.close()
		}
		for _, dir := range []string{"team", "team/files", "team/large", "team/large/equal", "other"} {
			r.call(0, req("mkdir", dir, 0o777))
		}
		write(0, "team/files/old", 100*kib)
		write(0, "team/large/equal/old", 100*kib)
		write(0, "other/old", 100*kib)
		quota("set", "team/files", "--files", "100") // before the outer one
		quota("set", "team", "--size", "400KiB")
		quota("set", "team/large/equal", "--size", "400KiB")
		quota("set", "team/large", "--size", "1GiB") // between two
		quota("set", "other", "--history", "1GiB")

		for _, dir := range []string{"team", "team/files", "team/large", "team/large/equal"} {
			write(unix.EDQUOT, dir+"/new", 201*kib)
		}
		write(0, "team/large/new", 150*kib)
		for _, dir := range []string{"team", "team/files", "team/large", "team/large/equal"} {
			var st unix.Statfs_t
			w.require(unix.Statfs(path(dir), &st))
			if size, free := st.Blocks*uint64(st.Bsize), st.Bavail*uint64(st.Bsize); size != 400*kib || free != 48*kib {
				w.Errorf("%s has %d bytes, and %d are available", dir, size, free)
			}
		}

		// A directory with a quota enters only if it fits.
		r.call(unix.EDQUOT, request{Op: "rename", Path: "other", Path2: "team/files/other"})
		r.call(0, req("unlink", "team/large/new"))
		if w.spread { // as in TestQuota
			testenv.NeedKernel(w, kernel.Prune)
		}
		r.call(0, request{Op: "rename", Path: "other", Path2: "team/files/other"})
		write(unix.EDQUOT, "team/files/other/new", 101*kib)

		quota("remove", "team/large/equal")
		write(unix.EDQUOT, "team/large/equal/new", 101*kib)
		write(0, "team/large/equal/new", 100*kib)

		r.call(0, request{Op: "rename", Path: "team/files", Path2: "files"})
		write(0, "team/new", 200*kib)
		write(0, "files/other/new", 1000*kib)
	})
}
