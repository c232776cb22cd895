package fusefs

import (
	"testing"

	"golang.org/x/sys/unix"
)

// The server's own system calls never use the programs' mount, which would make umount(2) fail now and then.
//
// The first umount with MNT_EXPIRE marks a mount, any use clears the mark, and the second umount succeeds
// only if the mark is still there. The program works on a bind mount meanwhile.
func TestServerLeavesMountUnused(t *testing.T) {
	m := mount(t)
	other := &testMount{dir: t.TempDir()}
	must(t, unix.Mount(m.dir, other.dir, "", unix.MS_BIND, ""))
	defer unix.Unmount(other.dir, unix.MNT_DETACH)
	// An unrelated process that looks at all mounts clears the mark too, so the test may need another round.
	eventually(t, "the mount stays unused while the server writes pages back", func() bool {
		eventually(t, "all handles are closed", func() bool { return m.Stats().Handles == 0 })
		_ = unix.Unmount(m.dir, unix.MNT_EXPIRE)
		other.sh(t, "exec 3<> file; echo text >&3; flock 3; flock -u 3")
		if unix.Unmount(m.dir, unix.MNT_EXPIRE) == nil {
			return true
		}
		m.sh(t, "true") // clears the new mark
		return false
	})
}
