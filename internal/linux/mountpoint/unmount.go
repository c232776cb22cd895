package mountpoint

import (
	"os"
	"os/exec"
	"strings"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"golang.org/x/sys/unix"
)

// Unmount unmounts dfs from path. It returns errs.Busy if the mount is in use.
func Unmount(path string) error { return unmount(path, 0) }

// Detach lazily unmounts dfs from path (MNT_DETACH, see umount(2)): the mount disappears at once,
// but existing references remain valid. Use it for stale mounts. It does nothing if dfs is not
// mounted on path.
func Detach(path string) error { return unmount(path, unix.MNT_DETACH) }

// DetachStale is like Detach, but only if path has a stale mount of source.
func DetachStale(path, source string) error {
	if !HasStale(path, source) {
		return nil
	}
	return Detach(path)
}

// Abort is like Detach, but also aborts the FUSE connection, so that calls on open files fail.
// Without root privileges it is the same as Detach.
func Abort(path string) error { return unmount(path, unix.MNT_DETACH|unix.MNT_FORCE) }

func unmount(path string, flags int) error {
	for {
		m, mounted := At(path)
		if !mounted || m.Type != Type {
			return nil
		}
		if err := unmountOne(m.Path, flags); err != nil {
			return err
		}
		// Repeat: mounts may be stacked, and each call removes only the topmost.
	}
}

func unmountOne(path string, flags int) error {
	if os.Geteuid() == 0 {
		err := unix.Unmount(path, flags|unix.UMOUNT_NOFOLLOW)
		if err == unix.EBUSY {
			err := errs.New(errs.Busy, "%s is in use", path)
			return hint.Add(err, "list the processes using it: fuser -vm %s", hint.Quote(path))
		}
		if err == unix.EINVAL { // already unmounted, or unreachable
			if m, _ := At(path); m.Type == Type {
				err := errs.New(errs.Busy,
					"unmount %s: it is hidden by another mount or belongs to the container's host", path)
				return hint.Add(err, "see what is mounted: findmnt")
			}
			return nil
		}
		if err != nil {
			return errs.Wrap(errs.IO, err, "unmount %s", path)
		}
		return nil
	}
	args := []string{"-u", path}
	if flags&unix.MNT_DETACH != 0 {
		args = []string{"-u", "-z", path}
	}
	out, err := exec.Command("fusermount3", args...).CombinedOutput()
	if m, _ := At(path); err != nil && m.Type == Type {
		err := errs.New(errs.Busy, "unmount %s: %s", path, strings.TrimSpace(string(out)))
		return hint.Add(err, "list the processes using it: fuser -vm %s", hint.Quote(path))
	}
	return nil
}

// detachCommand returns the shell command with which the current user can detach a stale mount.
func detachCommand(path string) string {
	if os.Geteuid() == 0 {
		return "umount -l " + hint.Quote(path)
	}
	return "fusermount3 -u -z " + hint.Quote(path)
}
