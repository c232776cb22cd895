package control

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"golang.org/x/sys/unix"
)

// LockName is the name of the lock file in the data directory. It contains the last holder's PID.
const LockName = "lock"

// Lock is an exclusive lock on a data directory. The kernel releases it when the process exits.
type Lock struct{ file *os.File }

// TakeLock locks a data directory. It fails with errs.Busy if the lock is held.
func TakeLock(data string) (*Lock, error) {
	path := filepath.Join(data, LockName)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "lock the data directory")
	}
	// An OFD lock excludes other nodes in the same process, and unlike flock it can be tested
	// without being taken (Holder).
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		f.Close()
		if err != unix.EAGAIN && err != unix.EACCES {
			return nil, errs.Wrap(errs.IO, err, "lock %s", path)
		}
		pid, _ := Holder(data) // 0 if unknown
		return nil, inUse(data, pid)
	}
	if err := writePID(f); err != nil {
		f.Close()
		return nil, errs.Wrap(errs.IO, err, "write %s", path)
	}
	return &Lock{f}, nil
}

// CheckUnlocked fails with errs.Unavailable if dir, or the nearest directory above it that exists, is
// encrypted with fscrypt and the kernel lacks its key. Its files then seem to be missing.
func CheckUnlocked(dir string) error {
	for path := filepath.Clean(dir); ; path = filepath.Dir(path) {
		fd, err := unix.Open(path, unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o600) // leaves no trace
		switch {
		case err == nil:
			return unix.Close(fd)
		case err == unix.ENOKEY:
			return hint.Add(errs.New(errs.Unavailable, "%s is encrypted and locked", path),
				"unlock it, and try again: fscrypt unlock %s", hint.Quote(path))
		case err != unix.ENOENT || path == filepath.Dir(path):
			return nil
		}
	}
}

// CheckFree fails with errs.Busy if the data directory is locked. It does not take the lock.
func CheckFree(data string) error {
	pid, err := Holder(data)
	if err == nil && pid != 0 {
		err = inUse(data, pid)
	}
	return err
}

func inUse(data string, pid int) error {
	process := ""
	if pid != 0 {
		process = fmt.Sprintf(" (process %d)", pid)
	}
	err := errs.New(errs.Busy, "data directory %s is in use by a running node%s", data, process)
	return hint.Add(err, "dfs status --data %s", hint.Quote(data))
}

func writePID(f *os.File) error {
	if err := f.Truncate(0); err != nil {
		return err
	}
	_, err := f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	return err
}

// Release unlocks the data directory. Closing the file would not be enough: a child process shares the
// lock from its fork until its exec.
func (l *Lock) Release() error {
	_ = unix.FcntlFlock(l.file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK})
	return l.file.Close()
}

// Holder returns the PID of the lock holder, or 0 if the directory is unlocked. It fails with
// errs.Busy if the holder has not written its PID yet.
func Holder(data string) (int, error) {
	f, err := os.Open(filepath.Join(data, LockName))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, errs.Wrap(errs.IO, err, "open the lock file of the data directory")
	}
	defer f.Close()
	look := unix.Flock_t{Type: unix.F_RDLCK}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &look); err != nil {
		return 0, errs.Wrap(errs.IO, err, "test the lock of %s", data)
	}
	if look.Type == unix.F_UNLCK {
		return 0, nil
	}
	text := make([]byte, 32)
	n, _ := f.ReadAt(text, 0)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text[:n])))
	if err != nil || pid <= 0 {
		return 0, errs.New(errs.Busy, "%s is locked by an unknown process", data)
	}
	return pid, nil
}
