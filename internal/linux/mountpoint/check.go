package mountpoint

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"golang.org/x/sys/unix"
)

// probeTimeout bounds the wait for a filesystem to respond.
const probeTimeout = 2 * time.Second

// State is the state of a mount point.
type State int

// The states of a mount point.
const (
	Free  State = iota // dfs is not mounted
	Live               // dfs is mounted and its process is running
	Stale              // dfs is mounted, but its process has exited
)

// StateOf returns the state of the mount point at path. An unresponsive mount counts as Live,
// because its node may be waiting for peers.
func StateOf(path string) State {
	m, _ := At(path)
	return m.state()
}

func (m Mount) state() State {
	if m.Type != Type {
		return Free
	}
	if err := probe(m.Path); errors.Is(err, unix.ENOTCONN) || errors.Is(err, unix.ECONNABORTED) {
		return Stale
	}
	return Live
}

// probe calls statfs(2) on path, with a timeout.
func probe(path string) error {
	return withTimeout("statfs "+path, func() error {
		var st unix.Statfs_t
		return unix.Statfs(path, &st)
	})
}

// overdue holds the names of the calls of withTimeout that have timed out and are still blocked.
var overdue sync.Map

// withTimeout runs a filesystem call and returns errs.Unavailable after probeTimeout. The call cannot
// be cancelled, so its thread remains until the filesystem responds or is aborted. Meanwhile calls of
// the same name fail at once, or a caller that keeps trying would run out of threads.
func withTimeout(name string, call func() error) error {
	if _, blocked := overdue.Load(name); !blocked {
		result := make(chan error, 1)
		go func() { result <- call() }()
		select {
		case err := <-result:
			return err
		case <-time.After(probeTimeout):
		}
		overdue.Store(name, nil)
		go func() {
			<-result
			overdue.Delete(name)
		}()
	}
	return errs.New(errs.Unavailable, "its filesystem is not responding")
}

// HasStale reports whether the topmost mount on path is a stale mount of source.
func HasStale(path, source string) bool {
	m, _ := At(path)
	return m.isStaleMountOf(source)
}

func (m Mount) isStaleMountOf(source string) bool { return m.Source == source && m.state() == Stale }

// HasReplaceable reports whether a new mount of source may take the place of a stale one on path.
//
// fusermount3 cannot mount on a stale mount, so without root the bare directory is exposed for some milliseconds. A
// program that keeps trying to write would then write there, and be told that its file is durable. So only a
// read-only mount is replaced, through which no program has ever written. A mount for which a process stands by
// counts too, because the new server continues that mount.
func HasReplaceable(path, source string) bool {
	m, _ := At(path)
	return m.isStaleMountOf(source) && m.isReplaceable()
}

func (m Mount) isReplaceable() bool { return os.Geteuid() == 0 || m.ReadOnly || m.hasStandby() }

// Check returns an error with a hint if source cannot be mounted on path. path must be
// absolute. It must be a directory, which may be the root of any filesystem but dfs, or have a stale mount
// for which HasReplaceable holds. Without root it must also be writable and empty, because only root can
// look below a mount; see Hidden.
func Check(path, source string) error { return check(path, source, os.Geteuid() != 0) }

// CheckEmpty is Check for a mount point that the user has just named. It refuses one that is not empty,
// which is probably a mistake.
func CheckEmpty(path, source string) error { return check(path, source, true) }

func check(path, source string, wantEmpty bool) error {
	quoted := hint.Quote(path)
	m, _ := At(path)
	if m.isStaleMountOf(source) {
		if m.isReplaceable() {
			return nil
		}
		err := errs.New(errs.Busy, "mount point %s is stale, and only root can replace a mount without exposing the "+
			"directory below it", path)
		return hint.Add(err, "%s   (first stop the programs that write there)", detachCommand(path))
	}
	switch m.state() {
	case Stale:
		err := errs.New(errs.Busy,
			"mount point %s is stale: its dfs process is gone (transport endpoint is not connected)", path)
		return hint.Add(err, "%s", detachCommand(path))
	case Live:
		err := errs.New(errs.Busy, "mount point %s is busy: another dfs is mounted there", path)
		return hint.Add(err, "choose another directory, or: umount %s", quoted)
	}
	if m.Type == "autofs" { // it is waiting for this mount
		return nil
	}
	err := probe(path)
	if errs.KindOf(err) != errs.Unavailable {
		err = withTimeout("check "+path, func() error { return checkDirectory(path, wantEmpty) })
	}
	if errs.KindOf(err) == errs.Unavailable {
		err = errs.Wrap(errs.Unavailable, err, "mount point %s cannot be used", path)
		return hint.Add(err, "choose a directory elsewhere")
	}
	if isDir := err == nil || errors.Is(err, errs.NotEmpty); isDir && os.Geteuid() != 0 &&
		unix.Access(path, unix.W_OK) != nil { // fusermount3 would reject it
		err := errs.New(errs.AccessDenied, "mount point %s is not writable by this user", path)
		return hint.Add(err, "choose an empty directory of your own, or run as root")
	}
	return err
}

// checkDirectory is the part of check for a path on which dfs is not mounted.
func checkDirectory(path string, wantEmpty bool) error {
	quoted := hint.Quote(path)
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, unix.ENOTCONN):
		err := errs.New(errs.Busy,
			"mount point %s is stale: its process is gone (transport endpoint is not connected)", path)
		return hint.Add(err, "%s", detachCommand(path))
	case errors.Is(err, fs.ErrNotExist):
		return hint.Add(errs.New(errs.NotFound, "mount point %s does not exist", path), "mkdir -p %s", quoted)
	case err != nil:
		err := errs.Wrap(errs.IO, unwrapPathError(err), "mount point %s cannot be used", path)
		return hint.Add(err, "ls -ld %s", quoted)
	case !info.IsDir():
		err := errs.New(errs.NotDirectory, "mount point %s is not a directory", path)
		return hint.Add(err, "choose an empty directory")
	}
	if !wantEmpty {
		return nil
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		err := errs.Wrap(errs.IO, unwrapPathError(err), "mount point %s cannot be read", path)
		return hint.Add(err, "ls -ld %s", quoted)
	}
	if len(entries) > 0 {
		err := errs.New(errs.NotEmpty, "mount point %s is not empty: mounting there would hide what is in it", path)
		return hint.Add(err, "choose an empty directory, for example: mkdir -p %s",
			hint.Quote(strings.TrimSuffix(path, "/")+"-dfs"))
	}
	return nil
}

// CheckFUSE returns an error with a hint if the current user cannot mount FUSE filesystems. device
// is normally /dev/fuse.
func CheckFUSE(device string) error {
	fd, err := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0)
	switch {
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENODEV), errors.Is(err, unix.ENXIO):
		err := errs.New(errs.Unavailable, "%s is missing: FUSE is not available", device)
		return hint.Add(err, "modprobe fuse   (in a container: start it with --device /dev/fuse --cap-add SYS_ADMIN)")
	case errors.Is(err, unix.EACCES), errors.Is(err, unix.EPERM):
		err := errs.Wrap(errs.AccessDenied, err, "%s cannot be opened", device)
		return hint.Add(err,
			"run as root, or: chmod 666 %s   (in a container: --device /dev/fuse --cap-add SYS_ADMIN)", device)
	case err != nil:
		return hint.Add(errs.Wrap(errs.IO, err, "%s cannot be opened", device), "ls -l %s", device)
	}
	unix.Close(fd)
	if os.Geteuid() == 0 {
		return nil
	}
	if _, err := exec.LookPath("fusermount3"); err != nil {
		err := errs.New(errs.Unavailable, "fusermount3 is missing: only root can mount without it")
		return hint.Add(err, "apt-get install fuse3")
	}
	return nil
}

// CheckDisjoint returns errs.Invalid if the mount point contains the data directory or vice versa,
// which would make the filesystem deadlock on itself.
func CheckDisjoint(mount, data string) error {
	inside := func(path, dir string) bool {
		rel, err := filepath.Rel(dir, path)
		return err == nil && rel != ".." && !strings.HasPrefix(rel, "../")
	}
	switch {
	case inside(data, mount):
		err := errs.New(errs.Invalid, "the data directory %s is inside of the mount point %s", data, mount)
		return hint.Add(err, "choose a data directory outside of the mount, with --data")
	case inside(mount, data):
		err := errs.New(errs.Invalid, "the mount point %s is inside of the data directory %s", mount, data)
		return hint.Add(err, "choose a mount point outside of the data directory")
	}
	return nil
}

// unwrapPathError strips the operation and path that package os adds to an error, for messages that
// already name the path.
func unwrapPathError(err error) error {
	var pe *fs.PathError
	if errors.As(err, &pe) {
		return pe.Err
	}
	return err
}
