package posix

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/tests/testenv"
)

// Ordinary programs do not repeat ftruncate(2). They need not, even if the mounts cannot see their calls.
// Two such programs on two mounts take turns to empty a file, and to write a line to it.
func TestHiddenProgramsTruncate(t *testing.T) {
	lock := func(fd int) error { return unix.Flock(fd, unix.LOCK_EX) }
	for _, tt := range []struct {
		name    string
		flags   int
		reopens bool
		before  func(fd int) error
	}{
		{name: "lock file", flags: unix.O_RDWR, before: lock},
		{name: "write-only lock file", flags: unix.O_WRONLY, before: lock},
		{name: "pid file", flags: unix.O_WRONLY, reopens: true},
		{name: "log that is copied", flags: unix.O_RDWR | unix.O_APPEND},
		{
			name: "log with a size limit", flags: unix.O_WRONLY | unix.O_APPEND,
			before: func(fd int) error { return unix.Fstat(fd, new(unix.Stat_t)) },
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorkspace(t, false)
			hidden := testenv.Hidden(t)
			path := func(mount int) string { return filepath.Join(cluster.mount(mount), w.dir, "f") }
			var fds [2]int
			open := func(mount int) (err error) {
				fds[mount], err = unix.Open(path(mount), tt.flags|unix.O_CREAT|unix.O_CLOEXEC, 0o644)
				return err
			}
			must := func(what string, call func() error) {
				t.Helper()
				var err error
				if hidden(func() { err = call() }); err != nil {
					t.Fatalf("%s: %v", what, err)
				}
			}
			for mount := range fds {
				must("open", func() error { return open(mount) })
				defer func() { unix.Close(fds[mount]) }()
			}
			for turn := range 20 {
				mount := turn % 2
				if tt.reopens {
					must("open", func() error { return errors.Join(unix.Close(fds[mount]), open(mount)) })
				}
				fd := fds[mount]
				if tt.before != nil {
					must("prepare", func() error { return tt.before(fd) })
				}
				must(fmt.Sprint("ftruncate in turn ", turn), func() error { return unix.Ftruncate(fd, 0) })
				// In half of the turns the file stays empty, so that a mount has last seen the size 0.
				var line []byte
				if turn%4 == 1 || turn%4 == 2 {
					line = fmt.Appendln(nil, 100-5*turn)
				}
				must("write", func() error {
					_, err := unix.Pwrite(fd, line, 0)
					return errors.Join(err, unix.Fsync(fd), unix.Flock(fd, unix.LOCK_UN))
				})
				if got, err := os.ReadFile(path(2)); err != nil || string(got) != string(line) {
					t.Fatalf("turn %d: the file has %q, %v; want %q", turn, got, err, line)
				}
			}
		})
	}
}
