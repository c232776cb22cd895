package proc

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
)

// FUSE does not say through which mount a request came. That matters where the server checks
// permissions itself: the kernel lets an ioctl pass a read-only bind mount, and through an idmapped
// mount the IDs in /proc are not those that are stored. So the server looks at the caller's mounts,
// and refuses if it cannot.

// mountsOf returns the mounts of a device that a thread sees. It fails if they cannot be read.
func mountsOf(thread uint32, device string) ([]mountpoint.Mount, error) {
	all, err := mountpoint.ListOf(strconv.FormatUint(uint64(thread), 10))
	return slices.DeleteFunc(all, func(m mountpoint.Mount) bool { return m.Device != device }), err
}

// MayBeIdmapped reports whether a request of a thread may have come through an idmapped mount. A thread
// that sees no mount of the device has used one that is detached or outside its root, which may be any.
func MayBeIdmapped(thread uint32, device string) bool {
	mounts, err := mountsOf(thread, device)
	return err != nil || len(mounts) == 0 ||
		slices.ContainsFunc(mounts, func(m mountpoint.Mount) bool { return m.Idmapped })
}

// MountsOfOpenDir returns the mounts through which a thread has a directory open. That need not
// include the one of its request, since another thread may have closed that descriptor; but the
// caller could have used any of them. It fails if the descriptors cannot be read.
func MountsOfOpenDir(thread uint32, device string, dir ids.Ino) (open []mountpoint.Mount, _ error) {
	mounts, err := mountsOf(thread, device)
	if err != nil {
		return nil, err
	}
	fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fdinfo", thread))
	readable := false
	for _, fd := range fds {
		info := procFile(thread, "fdinfo/"+fd.Name()) // see proc_pid_fdinfo(5)
		readable = readable || info != ""
		// Before Linux 5.14 there is no inode number.
		if strings.Contains(info, "\nino:") && !strings.Contains(info, fmt.Sprintf("\nino:\t%d\n", dir)) {
			continue
		}
		for _, m := range mounts {
			if strings.Contains(info, "\nmnt_id:\t"+m.ID+"\n") {
				open = append(open, m)
			}
		}
	}
	if err == nil && !readable {
		err = os.ErrPermission
	}
	return open, err
}

// WorkingDirOf returns the path of a thread's working directory, or "" if that cannot be read.
func WorkingDirOf(thread uint32) string {
	dir, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", thread))
	return dir
}
