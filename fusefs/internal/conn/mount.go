package conn

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
)

// MaxIO is the largest READ or WRITE in bytes. It equals the kernel's default limit of 256 pages.
const MaxIO = 1 << 20

// subtype is the part of the filesystem type after "fuse.".
var subtype = strings.TrimPrefix(mountpoint.Type, "fuse.")

// MountOptions says where and how to mount.
type MountOptions struct {
	MountPoint, Source, Device string
	AllowOther                 bool
	Flags                      mountpoint.Flags
	// LoopControl is the path of the device that hands out loop devices. If it is empty, the mount uses none.
	LoopControl string
	Logger      *slog.Logger
}

// mountFlags says how each flag reaches the kernel: as an attribute of the mount, as an option of the
// filesystem, or both. The kernel leaves access times to the server, so those flags are informational.
var mountFlags = []struct {
	flag       mountpoint.Flags
	name       string
	attribute  int
	filesystem bool
}{
	{unix.MS_RDONLY, "ro", unix.MOUNT_ATTR_RDONLY, true},
	{unix.MS_NOSUID, "nosuid", unix.MOUNT_ATTR_NOSUID, false},
	{unix.MS_NODEV, "nodev", unix.MOUNT_ATTR_NODEV, false},
	{unix.MS_NOEXEC, "noexec", unix.MOUNT_ATTR_NOEXEC, false},
	{unix.MS_NOSYMFOLLOW, "nosymfollow", unix.MOUNT_ATTR_NOSYMFOLLOW, false},
	{unix.MS_NOATIME, "noatime", unix.MOUNT_ATTR_NOATIME, false},
	{unix.MS_STRICTATIME, "strictatime", unix.MOUNT_ATTR_STRICTATIME, false},
	{unix.MS_LAZYTIME, "lazytime", 0, true},
	{unix.MS_SYNCHRONOUS, "sync", 0, true},
	{unix.MS_DIRSYNC, "dirsync", 0, true},
}

// Mount mounts the filesystem and returns the descriptor of the FUSE connection.
func Mount(cfg *MountOptions) (int, error) {
	if err := mountpoint.CheckFUSE(cfg.Device); err != nil {
		return -1, err
	}
	if err := mountpoint.Check(cfg.MountPoint, cfg.Source); err != nil {
		return -1, err
	}
	if os.Geteuid() != 0 {
		return fusermount(cfg)
	}
	mountpoint.PinNamespace()
	return directMount(cfg)
}

// directMount mounts with system calls, which requires root.
func directMount(cfg *MountOptions) (int, error) {
	fd, tree, err := newSyncableFilesystem(cfg)
	if err != nil {
		return -1, mountError(cfg, err)
	}
	defer unix.Close(tree)
	if err := mountpoint.Attach(tree, cfg.MountPoint, cfg.Source); err != nil {
		unix.Close(fd)
		return -1, mountError(cfg, err)
	}
	return fd, nil
}

// newSyncableFilesystem is newFilesystem for a type to which the kernel sends SYNCFS, where that is possible;
// see block_device.go.
func newSyncableFilesystem(cfg *MountOptions) (fd, tree int, _ error) {
	if cfg.LoopControl == "" {
		return newFilesystem(cfg, "fuse", unix.FsconfigCreate)
	}
	needed, obstacle := needsBlockDevice(cfg)
	if needed {
		fd, tree, obstacle = newBlockFilesystem(cfg)
		if obstacle == nil {
			return fd, tree, nil
		}
	}
	fd, tree, err := newFilesystem(cfg, "fuse", unix.FsconfigCreate)
	if err == nil && obstacle != nil {
		cfg.Logger.Info("the kernel will not pass syncfs on", "mount", cfg.MountPoint, "reason", obstacle)
	}
	return fd, tree, err
}

// newFilesystem opens a connection, and returns it with a detached mount of its filesystem. The last two
// arguments are for mountDetached.
func newFilesystem(cfg *MountOptions, fsType string, create func(fs int) error) (fd, tree int, _ error) {
	fd, err := unix.Open(cfg.Device, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, -1, &os.PathError{Op: "open", Path: cfg.Device, Err: err}
	}
	options := [][2]string{
		{"source", cfg.Source},
		{"subtype", subtype},
		{"fd", strconv.Itoa(fd)},
		{"rootmode", strconv.FormatInt(unix.S_IFDIR, 8)},
		{"user_id", strconv.Itoa(os.Geteuid())},
		{"group_id", strconv.Itoa(os.Getegid())},
		{"max_read", strconv.Itoa(MaxIO)},
		{"default_permissions"},
	}
	if cfg.AllowOther {
		options = append(options, [2]string{"allow_other"})
	}
	attributes := 0
	for _, f := range mountFlags {
		if !cfg.Flags.Has(f.flag) {
			continue
		}
		attributes |= f.attribute
		if f.filesystem {
			options = append(options, [2]string{f.name})
		}
	}
	tree, err = mountDetached(fsType, options, attributes, create)
	if err != nil {
		unix.Close(fd)
		return -1, -1, err
	}
	return fd, tree, nil
}

// mountDetached returns a mount that has no mount point; see fsmount(2). An option is a name and a value, or
// a flag if the value is empty. create must call unix.FsconfigCreate.
func mountDetached(fsType string, options [][2]string, attributes int, create func(fs int) error) (int, error) {
	fs, err := unix.Fsopen(fsType, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fs)
	for _, option := range options {
		if option[1] == "" {
			err = unix.FsconfigSetFlag(fs, option[0])
		} else {
			err = unix.FsconfigSetString(fs, option[0], option[1])
		}
		if err != nil {
			return -1, err
		}
	}
	if err := create(fs); err != nil {
		return -1, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, attributes)
}

// MountAgain returns a new, detached mount of the connection's filesystem; see fsmount(2). m is a past or
// present mount of that filesystem. MountAgain neither sends a request nor uses an existing mount. It requires
// root and Linux 5.14, and fails once the last mount of the filesystem is gone.
func (c *Conn) MountAgain(m mountpoint.Mount) (int, error) {
	if !c.acquire() {
		return -1, unix.ENOTCONN
	}
	defer c.release()
	device, isBlock := m.BlockDevice()
	if !isBlock {
		return mountDetached("fuse", [][2]string{{"fd", strconv.Itoa(c.fd)}}, 0, unix.FsconfigCreate)
	}
	tree, err := mountBlockAgain(device)
	if err == nil && hasEnded(c.fd) { // another filesystem may have got the device
		unix.Close(tree)
		return -1, unix.ENOTCONN
	}
	return tree, err
}

// hasEnded reports whether the connection fd was unmounted or aborted.
func hasEnded(fd int) bool {
	poll := []unix.PollFd{{Fd: int32(fd)}}
	_, err := unix.Poll(poll, 0)
	for err == unix.EINTR {
		_, err = unix.Poll(poll, 0)
	}
	return err != nil || poll[0].Revents != 0
}

func mountError(cfg *MountOptions, err error) error {
	wrapped := errs.Wrap(errs.IO, err, "mount %s", cfg.MountPoint)
	switch {
	case errors.Is(err, unix.EPERM):
		return hint.Add(wrapped, "run as root, and in a container with --cap-add SYS_ADMIN")
	case errors.Is(err, unix.ENODEV):
		return hint.Add(wrapped, "modprobe fuse")
	}
	return wrapped
}

// fusermount mounts as an unprivileged user through libfuse's setuid helper, which passes the
// descriptor back over a socket.
func fusermount(cfg *MountOptions) (int, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, errs.Wrap(errs.IO, err, "socketpair")
	}
	ours := os.NewFile(uintptr(pair[0]), "fusermount")
	theirs := os.NewFile(uintptr(pair[1]), "fusermount")
	defer ours.Close()
	defer theirs.Close()
	options := []string{"default_permissions", fmt.Sprintf("max_read=%d", MaxIO),
		"fsname=" + escapeOption(cfg.Source), "subtype=" + subtype}
	if cfg.AllowOther {
		options = append(options, "allow_other")
	}
	for _, f := range mountFlags {
		if cfg.Flags.Has(f.flag &^ (unix.MS_STRICTATIME | unix.MS_LAZYTIME)) { // fusermount3 may not know those
			options = append(options, f.name)
		}
	}
	// fusermount3 rejects a stale mount point
	if err := mountpoint.DetachStale(cfg.MountPoint, cfg.Source); err != nil {
		return -1, err
	}
	cmd := exec.Command("fusermount3", "-o", strings.Join(options, ","), "--", cfg.MountPoint)
	cmd.Env = append(os.Environ(), "_FUSE_COMMFD=3")
	cmd.ExtraFiles = []*os.File{theirs}
	if out, err := cmd.CombinedOutput(); err != nil {
		err := errs.Wrap(errs.IO, err, "mount %s: %s", cfg.MountPoint, strings.TrimSpace(string(out)))
		if cfg.AllowOther {
			err = hint.Add(err, "run as root, or add a line user_allow_other to /etc/fuse.conf")
		}
		return -1, err
	}
	fd, err := receiveFD(int(ours.Fd()))
	if err != nil {
		return -1, errs.Wrap(errs.IO, err, "fusermount3 %s passed no descriptor", cfg.MountPoint)
	}
	if err := unix.SetNonblock(fd, false); err != nil {
		unix.Close(fd)
		return -1, errs.Wrap(errs.IO, err, "set the connection blocking")
	}
	return fd, nil
}

// receiveFD receives one descriptor over a Unix socket.
func receiveFD(socket int) (int, error) {
	var data [4]byte
	control := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := unix.Recvmsg(socket, data[:], control, unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return -1, err
	}
	messages, err := unix.ParseSocketControlMessage(control[:n])
	if err != nil || len(messages) != 1 {
		return -1, errors.Join(syscall.EBADMSG, err)
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(fds) != 1 {
		return -1, errors.Join(syscall.EBADMSG, err)
	}
	return fds[0], nil
}

// escapeOption escapes commas and backslashes in the value of a mount option.
func escapeOption(s string) string {
	return strings.NewReplacer(`\`, `\\`, ",", `\,`).Replace(s)
}

// pollProbeTimeout bounds RefusePoll.
const pollProbeTimeout = 2 * time.Second

// RefusePoll triggers one POLL request, which go-fuse rejects, so that the kernel never sends
// another. Otherwise the first one comes when a Go program opens a file. If that is the serving
// process, as in tests, the runtime blocks without releasing its processor and can deadlock.
// go-fuse itself serves the probe file.
func RefusePoll(mountPoint string) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		fd, err := unix.Open(filepath.Join(mountPoint, ".go-fuse-epoll-hack"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return
		}
		defer unix.Close(fd)
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	}()
	select {
	case <-done:
	case <-time.After(pollProbeTimeout): // the root is not readable until there is a view
	}
}

// RaiseReadAhead sets the mount's read-ahead in bytes. It needs write access to /sys; failure
// only costs throughput.
func RaiseReadAhead(mountPoint string, size int) error {
	var st unix.Statx_t
	// Use cached attributes, so that the call sends no request to this server.
	if err := unix.Statx(unix.AT_FDCWD, mountPoint, unix.AT_STATX_DONT_SYNC, 0, &st); err != nil {
		return err
	}
	dir := fmt.Sprintf("/sys/class/bdi/%d:%d", st.Dev_major, st.Dev_minor)
	if st.Dev_major != 0 { // that directory belongs to the loop device
		dir += "-fuseblk"
	}
	return os.WriteFile(dir+"/read_ahead_kb", fmt.Appendf(nil, "%d", size>>10), 0)
}
