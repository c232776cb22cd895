package loopdisk

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// The requests and flags of ioctl(2), from linux/fs.h and linux/ext4.h.
const (
	freeze     = 0xc0045877 // FIFREEZE
	thaw       = 0xc0045878 // FITHAW
	shutdown   = 0x8004587d // EXT4_IOC_SHUTDOWN
	noLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH
)

// A Disk is a filesystem in the file Path+".img".
type Disk struct {
	Path      string // its mount point
	mounted   bool
	throttled string // "major:minor" of the device, if the root cgroup has a limit for it
}

// New creates a sparse image of size bytes, and mounts it at path, which it creates.
func New(path string, size int64) (*Disk, error) {
	d := &Disk{Path: path}
	if err := errors.Join(os.MkdirAll(path, 0o755), os.WriteFile(path+".img", nil, 0o600)); err != nil {
		return nil, err
	}
	if err := os.Truncate(path+".img", size); err != nil {
		return nil, err
	}
	if err := run("mkfs.ext4", "-q", "-m0", "-Tlargefile", "-Jsize=4", "-b4096", path+".img"); err != nil {
		return nil, err
	}
	if err := d.Mount(); err != nil {
		return d, err
	}
	device, err := d.device()
	if err == nil {
		_ = limitInRoot(device, 0) // a process that was killed may have left a limit; see Throttle
	}
	return d, err
}

func run(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %v: %w: %s", name, args, err, out)
	}
	return nil
}

// Remount mounts a disk afresh that Unmount has unmounted, as after a restart of the machine.
//
// A mount namespace that another test has created meanwhile has a copy of the old mount, and Mount would get the same
// filesystem again, even after Pull. The removal of the mount point detaches such copies.
func (d *Disk) Remount() error {
	if err := errors.Join(os.Remove(d.Path), os.Mkdir(d.Path, 0o755)); err != nil {
		return err
	}
	return d.Mount()
}

// Mount mounts the disk again.
func (d *Disk) Mount() error {
	err := run("mount", "-o", "loop", d.Path+".img", d.Path)
	d.mounted = err == nil
	return err
}

// Unmount fails while a file on the disk is open.
func (d *Disk) Unmount() error { return d.unmount(0) }

// Detach takes the disk out of the directory tree at once. Files that are open on it keep working.
func (d *Disk) Detach() error { return d.unmount(unix.MNT_DETACH) }

func (d *Disk) unmount(flags int) error {
	err := unix.Unmount(d.Path, flags)
	d.mounted = d.mounted && err != nil
	return err
}

// Pull makes all further calls fail with EIO, and loses what has not been synced, until the next Mount.
func (d *Disk) Pull() error { return d.ioctl(shutdown, noLogFlush) }

// Fill gives all free blocks to the file "filler", as another program might. A further call adds to that file.
func (d *Disk) Fill() error {
	f, err := os.OpenFile(filepath.Join(d.Path, "filler"), os.O_WRONLY|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	size, err := f.Seek(0, io.SeekEnd)
	for step := int64(64 << 20); err == nil && step >= 4096; {
		if unix.Fallocate(int(f.Fd()), 0, size, step) == nil {
			size += step
		} else {
			step /= 2
		}
	}
	return errors.Join(err, f.Close())
}

// Freeze blocks all writes until Thaw. Not even SIGKILL ends a process that is blocked.
func (d *Disk) Freeze() error { return d.ioctl(freeze, 0) }

// Thaw undoes Freeze.
func (d *Disk) Thaw() error { return d.ioctl(thaw, 0) }

func (d *Disk) ioctl(request uint, arg int) error {
	f, err := os.Open(d.Path)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.IoctlSetPointerInt(int(f.Fd()), request, arg)
}

// The roots of the controllers for block I/O, in versions 1 and 2 of cgroups(7).
const blkio, unified = "/sys/fs/cgroup/blkio", "/sys/fs/cgroup"

// Throttle limits the bytes per second that a process can read from the disk, and write to it, until Close.
// It moves the process into a cgroup, which it creates if necessary.
//
// Version 1 of cgroups charges the kernel's writeback to the root cgroup, so a limit on any other cgroup
// would miss most buffered writes. Throttle then uses the root cgroup instead of the named one.
func (d *Disk) Throttle(cgroup string, pid int, rate int64) error {
	device, err := d.device()
	if err != nil {
		return err
	}
	if _, err := os.Stat(blkio); err == nil {
		d.throttled = device
		return errors.Join(limitInRoot(device, rate), setControl(blkio, "cgroup.procs", fmt.Sprint(pid)))
	}
	dir := filepath.Join(unified, cgroup)
	return errors.Join(
		os.MkdirAll(dir, 0o755),
		setControl(dir, "io.max", fmt.Sprintf("%s rbps=%d wbps=%[2]d", device, rate)),
		setControl(dir, "cgroup.procs", fmt.Sprint(pid)),
	)
}

// device returns "major:minor" of a mounted disk.
func (d *Disk) device() (string, error) {
	var st unix.Stat_t
	err := unix.Stat(d.Path, &st)
	return fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev)), err
}

// limitInRoot sets the rate of a device in the root cgroup of version 1. A rate of 0 removes the limit.
func limitInRoot(device string, rate int64) error {
	limit := fmt.Sprint(device, " ", rate)
	return errors.Join(
		setControl(blkio, "blkio.throttle.read_bps_device", limit),
		setControl(blkio, "blkio.throttle.write_bps_device", limit),
	)
}

func setControl(cgroupDir, name, value string) error {
	return os.WriteFile(filepath.Join(cgroupDir, name), []byte(value), 0)
}

// RemoveCgroup removes a cgroup that Throttle has made, if it exists and has no processes.
func RemoveCgroup(cgroup string) { _ = os.Remove(filepath.Join(unified, cgroup)) }

// Close detaches the disk. Its loop device goes away with its last user.
func (d *Disk) Close() error {
	var err error
	if d.throttled != "" { // the next user of the loop device would inherit the limit
		err = limitInRoot(d.throttled, 0)
		d.throttled = ""
	}
	if !d.mounted {
		return err
	}
	_ = d.Thaw() // it may not be frozen
	return errors.Join(err, d.Detach())
}
