package mountpoint

import (
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
)

// OpenRoot returns an O_PATH descriptor of the mount's root without sending a request to its
// server. It fails with errs.NotFound if the mount is detached or hidden by another.
func (m Mount) OpenRoot() (int, error) {
	now, ok := m.Find()
	if !ok {
		return -1, errs.New(errs.NotFound, "%s is not mounted", m.Path)
	}
	fd, err := unix.Open(now.Path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, errs.Wrap(errs.IO, err, "open %s", now.Path)
	}
	if st, err := cachedStat(fd); err != nil || strconv.FormatUint(st.Mnt_id, 10) != m.ID {
		unix.Close(fd)
		return -1, errs.New(errs.NotFound, "%s is hidden by another mount", now.Path)
	}
	return fd, nil
}

// OpenAbort opens the mount's abort file in the FUSE control filesystem. A write to it fails all
// present and future requests and leaves the mount in place (Linux's filesystems/fuse.rst).
// Unprivileged callers need the control filesystem mounted at /sys/fs/fuse/connections.
func (m Mount) OpenAbort() (*os.File, error) {
	root, err := m.OpenRoot()
	if err != nil {
		return nil, err
	}
	defer unix.Close(root) // until then no other connection can get the device number
	st, err := cachedStat(root)
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "stat %s", m.Path)
	}
	dir := "/sys/fs/fuse/connections"
	if control, err := mountControl(); err == nil {
		defer unix.Close(control)
		dir = fmt.Sprint("/proc/self/fd/", control)
	}
	number := st.Dev_major<<20 | st.Dev_minor // as the kernel encodes a device internally
	f, err := os.OpenFile(fmt.Sprintf("%s/%d/abort", dir, number), os.O_WRONLY, 0)
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "open the FUSE connection of %s", m.Path)
	}
	return f, nil
}

// mountControl returns a detached mount of the FUSE control filesystem.
func mountControl() (int, error) {
	fs, err := unix.Fsopen("fusectl", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fs)
	if err := unix.FsconfigCreate(fs); err != nil {
		return -1, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
}

func cachedStat(fd int) (st unix.Statx_t, err error) {
	err = unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st)
	return st, err
}
