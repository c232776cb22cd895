package proc

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
)

// FUSE does not say through which mount a request came. That matters where the server checks
// permissions itself: the kernel lets an ioctl pass a read-only bind mount, and through an idmapped
// mount the IDs in /proc are not those that are stored. So the server looks at the caller's mounts.

// MountsOf returns the mounts of a device that a thread sees. It fails if they cannot be read. If there is
// none, the thread has used one that is detached or outside its root, which may be any.
func MountsOf(thread uint32, device string) ([]mountpoint.Mount, error) {
	name := nameOf(thread)
	mounts, err := mountpoint.ListOf(name)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(mounts, func(m mountpoint.Mount) bool { return m.Path == "/" }) {
		if root, err := mountpoint.RootOf(name); err == nil {
			mounts = append(mounts, root)
		}
	}
	return slices.DeleteFunc(mounts, func(m mountpoint.Mount) bool { return m.Device != device }), nil
}

// RecentMounts caches the mounts of threads. The zero value is ready to use.
type RecentMounts struct{ byKey sync.Map }

type mountsKey struct {
	thread, uid uint32
	device      string
}

// Of is MountsOf for request after request, and returns none instead of an error. The result may be
// as old as keepFor: the thread, as the same user, could just have opened a file through those mounts.
func (r *RecentMounts) Of(thread, uid uint32, device string) []mountpoint.Mount {
	key := mountsKey{thread, uid, device}
	if mounts, ok := r.byKey.Load(key); ok {
		return mounts.([]mountpoint.Mount)
	}
	mounts, _ := MountsOf(thread, device)
	if isPlain(mounts) {
		r.byKey.Store(key, mounts)
		time.AfterFunc(keepFor, func() { r.byKey.Delete(key) })
	}
	return mounts
}

// isPlain reports whether there are mounts, and none is idmapped.
func isPlain(mounts []mountpoint.Mount) bool {
	return len(mounts) > 0 && !slices.ContainsFunc(mounts, func(m mountpoint.Mount) bool { return m.Idmapped })
}

// CredentialsOn returns the credentials of a thread whose request has come through one of some mounts. They
// are zero unless all of those are known to map IDs in the same way. The exception is root with CAP_SYS_ADMIN,
// which could make any mount.
func CredentialsOn(thread uint32, mounts func(uid uint32) []mountpoint.Mount) state.Credentials {
	c := CredentialsOf(thread)
	if !c.Identified || c.IsRoot() && c.Capable(unix.CAP_SYS_ADMIN) {
		return c
	}
	all := mounts(c.UID)
	if isPlain(all) {
		return c
	}
	mapping, err := mountpoint.CommonMapping(nameOf(thread), all)
	if err != nil {
		return state.Credentials{}
	}
	return c.Through(mapping)
}

// MountsOfOpenDir returns the mounts through which a thread has a directory open. That need not
// include the one of its request, since another thread may have closed that descriptor; but the
// caller could have used any of them. It fails if the descriptors cannot be read.
func MountsOfOpenDir(thread uint32, device string, dir ids.Ino) (open []mountpoint.Mount, _ error) {
	mounts, err := MountsOf(thread, device)
	if err != nil {
		return nil, err
	}
	fds, err := os.ReadDir(dirOf(thread) + "/fdinfo")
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
	dir, _ := os.Readlink(dirOf(thread) + "/cwd")
	return dir
}
