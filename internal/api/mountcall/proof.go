package mountcall

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/ids"
)

// The name of a probe is the reply to IoctlChallenge, which starts with ProbePrefix, then a dot, and then
// one of these kinds or a group ID. The probe of a group is a file that only its members may open.
const (
	ProbePrefix = "@t=probe@" // neither a file nor a snapshot can have such a name

	ProbeOwn    = "own"    // a file of the caller
	ProbeClosed = "closed" // a file of another user, without any permissions
	ProbeDir    = "dir"    // an empty directory in which everybody may create files
)

// The arguments of the system calls on probes. They are arbitrary, but unlike those of other programs.
const (
	ProbeFlags = unix.O_NOFOLLOW | unix.O_APPEND | unix.O_NONBLOCK | unix.O_DSYNC
	ProbeMode  = unix.S_ISGID | 0o123
	ProbeUID   = 0xdf5df5
	ProbeXattr = "trusted.dfs.probe"
)

// prove shows the mount the caller's rights, if it asks for that. Every system call on a probe fails; what
// counts is whether the kernel has passed it on.
func (c *conn) prove() error {
	n, err := c.ioctl(IoctlChallenge)
	if err == (transportError{unix.ENOTTY}) { // an older mount
		return nil
	} else if n == 0 {
		return err
	}
	token := string(c.page[:n])
	if !strings.HasPrefix(token, ProbePrefix) || strings.Contains(token, "/") {
		return transportError{unix.EPROTO}
	}
	probe := func(kind any) string { return fmt.Sprintf("/proc/self/fd/%d/%s.%v", c.fd, token, kind) }
	open := func(kind any, access int) error {
		fd, err := unix.Open(probe(kind), access|ProbeFlags|unix.O_CLOEXEC, 0)
		if err == nil {
			unix.Close(fd)
		}
		return err
	}
	access := unix.O_RDWR
	if open(ProbeOwn, access) == unix.EROFS {
		access = unix.O_RDONLY
	}
	groups, _ := unix.Getgroups()
	text, _ := os.ReadFile("/proc/self/gid_map")
	mapping := ids.ParseIDMap(string(text))
	for _, gid := range groups {
		_ = open(mapping.Outer(uint32(gid)), access)
	}
	_ = open(ProbeClosed, unix.O_RDONLY)
	_ = open(ProbeClosed, unix.O_RDWR)
	withProbe(probe(ProbeClosed), func(path string) {
		noCapabilities := [20]byte{3: 2} // struct vfs_cap_data of revision 2
		_ = unix.Chown(path, ProbeUID, -1)
		_ = unix.Chmod(path, ProbeMode)
		_, _ = unix.Getxattr(path, ProbeXattr, nil)
		_ = unix.Setxattr(path, "security.capability", noCapabilities[:], 0)
	})
	withProbe(probe(ProbeDir), func(path string) {
		_ = unix.Mknod(path+"/"+token, unix.S_IFCHR, int(unix.Mkdev(1, 3))) // as /dev/null
	})
	return nil
}

// withProbe calls fn with a path that leads to a probe itself, even if the mount, which another user may run,
// has made it a symbolic link.
func withProbe(name string, fn func(path string)) {
	if fd, err := unix.Open(name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0); err == nil {
		defer unix.Close(fd)
		fn(fmt.Sprint("/proc/self/fd/", fd))
	}
}
