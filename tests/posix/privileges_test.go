package posix

import (
	"testing"

	"golang.org/x/sys/unix"
)

const capabilityXattr = "security.capability"

// setcap gives a file the capability CAP_NET_RAW, as a struct vfs_cap_data of revision 2.
func (c *actor) setcap(path string) {
	c.w.Helper()
	c.call(0, request{Op: "setxattr", Path: path, Path2: capabilityXattr, Data: []byte{0: 1, 3: 2, 5: 0x20, 19: 0}})
}

// Every change of the contents by root clears the file's capabilities and keeps its set-ID bits.
func TestRootClearsCapabilities(t *testing.T) {
	runBothModes(t, func(w *workspace) {
		r := w.as(root)
		write := func(f *file) { f.call(0, request{Op: "write", Data: []byte("text")}) }
		for _, c := range []struct {
			name   string
			flags  int
			change func(*file)
		}{
			{"write", 0, write},
			{"append", unix.O_APPEND, write},
			{"direct", unix.O_DIRECT, write},
			{"ftruncate", 0, func(f *file) { f.call(0, req("ftruncate", "", 2)) }},
			{"O_TRUNC", 0, func(*file) { r.open("O_TRUNC", unix.O_WRONLY|unix.O_TRUNC, 0).close() }},
			{"fallocate", 0, func(f *file) { f.call(0, req("fallocate", "", 0, 100, 0)) }},
			{"copy_file_range", 0, func(f *file) {
				f.call(0, request{Op: "copy_file_range", A: int64(f.fd), C: 1, Data: make([]byte, 1)})
			}},
		} {
			r.create(c.name, 0o755)
			r.call(0, req("truncate", c.name, 4))
			r.call(0, req("chmod", c.name, 0o6755))
			r.setcap(c.name)
			f := r.open(c.name, unix.O_RDWR|c.flags, 0)
			for range 2 { // the second time, the file has got its capabilities while it was open
				f.call(0, request{Op: "getxattr", Path: c.name, Path2: capabilityXattr})
				c.change(f)
				r.call(unix.ENODATA, request{Op: "getxattr", Path: c.name, Path2: capabilityXattr})
				r.wantMode(c.name, 0o6755)
				c.change(f)
				r.setcap(c.name)
			}
			f.close()
		}
	})
}

// chown(2) with neither a user nor a group clears privileges like any other, if the caller may change the mode.
func TestEmptyChown(t *testing.T) {
	runBothModes(t, func(w *workspace) {
		r := w.as(root)
		w.as(alice).create("f", 0o644)
		for _, c := range []struct {
			caller        user
			before, after uint32
			want          unix.Errno
		}{
			{root, 0o6777, 0o777, 0},
			{alice, 0o6777, 0o777, 0},
			{alice, 0o6666, 0o2666, 0},
			{bob, 0o777, 0o777, 0},
			{bob, 0o4777, 0o4777, unix.EPERM},
			{bob, 0o2666, 0o2666, unix.EPERM},
		} {
			r.call(0, req("chmod", "f", int64(c.before)))
			w.as(c.caller).call(c.want, req("chown", "f", -1, -1))
			r.wantMode("f", c.after)

			r.call(0, req("chmod", "f", int64(c.before)))
			f := w.as(c.caller).open("f", unix.O_WRONLY, 0)
			f.call(c.want, req("fchown", "", -1, -1))
			f.close()
			r.wantMode("f", c.after)
		}
	})
}
