package mountpoint

import (
	"golang.org/x/sys/unix"
)

// moveMountBeneath is MOVE_MOUNT_BENEATH (Linux 6.5), which inserts a mount under the topmost one.
const moveMountBeneath = 0x200

// Attach attaches a detached mount of source at path. tree is a descriptor from fsmount(2), and
// path must have passed Check. Attach requires root.
//
// If path has a stale mount of source, Attach inserts the new mount beneath it before detaching it,
// so that no application can write to the underlying directory in between.
func Attach(tree int, path, source string) error { return attach(tree, path, source, moveMountBeneath) }

func attach(tree int, path, source string, beneath int) error {
	move := func(flags int) error {
		return unix.MoveMount(tree, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH|flags)
	}
	old, _ := At(path)
	if !old.isStaleMountOf(source) {
		return move(0)
	}
	if move(beneath) == nil {
		return unmountOne(old.Path, unix.MNT_DETACH)
	}
	// Older kernels: mount on top of the stale mount. If two are already stacked, remove the upper
	// one first, so that they do not accumulate.
	if countMounts(old.Path) > 1 {
		if err := unmountOne(old.Path, unix.MNT_DETACH); err != nil {
			return err
		}
	}
	return move(0)
}

// countMounts returns the number of dfs mounts stacked on path.
func countMounts(path string) int {
	all, _ := List()
	n := 0
	for _, m := range all {
		if m.Path == path && m.Type == Type {
			n++
		}
	}
	return n
}
