package index

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// IsOpen reports whether a process has the Pebble store in dir open. It changes no file.
//
// The calling process must not be the one. Pebble takes a POSIX lock, which a process loses when it closes any
// descriptor of the file.
func IsOpen(dir string) bool {
	f, err := os.Open(filepath.Join(dir, "LOCK"))
	if err != nil {
		return false
	}
	defer f.Close()
	lock := unix.Flock_t{Type: unix.F_RDLCK}
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
}
