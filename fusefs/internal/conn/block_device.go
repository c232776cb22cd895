package conn

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
)

// The kernel passes sync(2) and syncfs(2) on to a FUSE server only if it trusts the server, because the
// server can then delay every sync on the machine. Since protocol 7.47, a privileged server asks for that
// with CapSyncfs. Before, it must mount the type fuseblk, which needs a block device. So on those kernels a
// mount gets an empty loop device, which nothing ever reads or writes.
//
// The kernel frees the loop device when the filesystem ends, also if the server was killed.

// CapSyncfs is FUSE_HAS_SYNCFS, a flag of INIT.
const CapSyncfs = 1 << 43

// blockSyncfsMinor is the FUSE version of Linux 6.18, which first sends SYNCFS to a fuseblk mount.
const blockSyncfsMinor = 45

// needsBlockDevice reports whether the kernel sends SYNCFS only to a fuseblk mount. It fails with
// errs.NotSupported if the kernel does not send SYNCFS at all.
//
// The kernel says what it offers only after a mount, so needsBlockDevice makes one and discards it.
func needsBlockDevice(cfg *MountOptions) (bool, error) {
	fd, tree, err := newFilesystem(cfg, "fuse", unix.FsconfigCreate)
	if err != nil {
		return false, err
	}
	defer unix.Close(tree)
	defer unix.Close(fd)
	request, errno := readInit(fd)
	if errno != 0 {
		return false, errs.Wrap(errs.IO, errno, "read INIT")
	}
	in := Handshake{Request: request}.Offer()
	switch {
	case in.Flags64()&CapSyncfs != 0:
		return false, nil
	case in.Minor < blockSyncfsMinor:
		return false, errs.New(errs.NotSupported, "the kernel is older than Linux 6.18")
	}
	return true, nil
}

// newBlockFilesystem is newFilesystem for the type fuseblk.
//
// The kernel takes the source of such a mount for the path of its device. But commands find the data
// directory through the source, and systemd would tie a mount unit to a source in /dev. So the source stays
// cfg.Source, and the kernel resolves it in a private directory tree, where that path is the loop device.
func newBlockFilesystem(cfg *MountOptions) (fd, tree int, _ error) {
	devices, err := newDeviceTree()
	if err != nil {
		return -1, -1, err
	}
	defer devices.close()
	loop, err := attachLoop(cfg.LoopControl, devices.path(cfg.Source))
	if err != nil {
		return -1, -1, err
	}
	defer unix.Close(loop) // by then the filesystem has the device open
	return newFilesystem(cfg, "fuseblk", func(fs int) error {
		// The default of 512 bytes would differ from a mount without a device.
		if err := unix.FsconfigSetString(fs, "blksize", strconv.Itoa(os.Getpagesize())); err != nil {
			return err
		}
		return devices.enter(func() error { return unix.FsconfigCreate(fs) })
	})
}

// mountBlockAgain returns a new, detached mount of the fuseblk filesystem that has a device.
func mountBlockAgain(device uint64) (int, error) {
	devices, err := newDeviceTree()
	if err != nil {
		return -1, err
	}
	defer devices.close()
	source := devices.path("device")
	if err := makeBlockNode(source, device); err != nil {
		return -1, err
	}
	options := [][2]string{{"source", source}}
	tree, err := mountDetached("fuseblk", options, 0, unix.FsconfigCreate)
	if errors.Is(err, unix.EBUSY) { // the filesystem is read-only
		return mountDetached("fuseblk", append(options, [2]string{"ro"}), 0, unix.FsconfigCreate)
	}
	return tree, err
}

// maxLoopAttempts bounds how often other processes may take a free loop device first.
const maxLoopAttempts = 100

// attachLoop attaches an empty file to a free loop device, creates a node for the device at path, and opens
// the device. The kernel detaches the file once nobody has the device open. A node of the caller's own is
// needed because the /dev of a container lacks the loop devices that were added after its start.
func attachLoop(controlPath, path string) (int, error) {
	control, err := unix.Open(controlPath, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: controlPath, Err: err}
	}
	defer unix.Close(control)
	empty, err := unix.MemfdCreate("dfs", unix.MFD_CLOEXEC)
	if err != nil {
		return -1, os.NewSyscallError("memfd_create", err)
	}
	defer unix.Close(empty)
	for range maxLoopAttempts {
		var loop int
		loop, err = attachFreeLoop(control, empty, path)
		if err == nil {
			return loop, nil
		}
		if !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.ENXIO) { // ENXIO: the device is being detached
			break
		}
	}
	return -1, fmt.Errorf("attach a loop device: %w", err)
}

// attachFreeLoop is one attempt of attachLoop.
func attachFreeLoop(control, file int, path string) (int, error) {
	number, err := unix.IoctlRetInt(control, unix.LOOP_CTL_GET_FREE)
	if err != nil {
		return -1, err
	}
	text, err := os.ReadFile(fmt.Sprintf("/sys/block/loop%d/dev", number))
	if err != nil {
		return -1, err
	}
	var major, minor uint32
	if _, err := fmt.Sscanf(string(text), "%d:%d", &major, &minor); err != nil {
		return -1, err
	}
	if err := makeBlockNode(path, unix.Mkdev(major, minor)); err != nil {
		return -1, err
	}
	loop, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	config := unix.LoopConfig{Fd: uint32(file), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	if err := unix.IoctlLoopConfigure(loop, &config); err != nil {
		unix.Close(loop)
		return -1, err
	}
	return loop, nil
}

// makeBlockNode creates or replaces the node of a block device, and the directories above it.
func makeBlockNode(path string, device uint64) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	_ = unix.Unlink(path) // it exists only after a failed attempt
	return os.NewSyscallError("mknod", unix.Mknod(path, unix.S_IFBLK|0o600, int(device)))
}

// A deviceTree is a tmpfs without a mount point, for device nodes that only this process sees.
type deviceTree struct{ root int }

func newDeviceTree() (deviceTree, error) {
	root, err := mountDetached("tmpfs", nil, 0, unix.FsconfigCreate)
	return deviceTree{root}, os.NewSyscallError("mount a tmpfs", err)
}

func (t deviceTree) close() { unix.Close(t.root) }

// path returns the path by which this process reaches a file in the tree.
func (t deviceTree) path(name string) string {
	return "/proc/self/fd/" + strconv.Itoa(t.root) + filepath.Join("/", name)
}

// enter calls do on a thread that has the tree as its root and working directory. The thread ends with the
// call.
func (t deviceTree) enter(do func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() { // the main thread never ends, and /proc/self shows its root
			defer runtime.UnlockOSThread()
			result <- t.enter(do)
			return
		}
		err := unix.Unshare(unix.CLONE_FS)
		if err == nil {
			err = unix.Fchdir(t.root)
		}
		if err == nil {
			err = unix.Chroot(".")
		}
		if err != nil {
			result <- os.NewSyscallError("chroot", err)
			return
		}
		result <- do()
	}()
	return <-result
}
