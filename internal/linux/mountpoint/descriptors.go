package mountpoint

import (
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// WithoutDescriptors runs call on a thread that does not keep the files of the process open; see UnshareDescriptors.
// If a sandbox forbids that, call runs all the same.
//
// A server needs this to unmount its own filesystem. umount(2) waits for the answer to DESTROY, and for any sync(2) that
// waits for the server, and no signal ends these waits. Suppose that the server is killed just then, together with its
// watchdog, as when a container ends. An ordinary thread would keep /dev/fuse open, and so wait for ever.
func WithoutDescriptors(call func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()              // for ever, so that the thread ends with the goroutine
		if unix.Gettid() == unix.Getpid() { // but the main thread would stay, and /proc/self shows its descriptors
			defer runtime.UnlockOSThread()
			result <- WithoutDescriptors(call)
			return
		}
		_ = UnshareDescriptors()
		result <- call()
	}()
	return <-result
}

// CloseMount closes the descriptor of a detached mount. The close of a filesystem's last mount waits for
// the server as umount(2) does, so a thread of WithoutDescriptors gives up the last reference.
func CloseMount(fd int) {
	held := make(chan struct{})
	closed := make(chan struct{})
	go func() {
		<-held
		unix.Close(fd)
		close(closed)
	}()
	_ = WithoutDescriptors(func() error {
		last, err := unix.Open("/proc/self/fd/"+strconv.Itoa(fd), unix.O_PATH|unix.O_CLOEXEC, 0)
		close(held)
		<-closed
		if err != nil {
			return err
		}
		return unix.Close(last)
	})
}

// UnshareDescriptors gives the calling thread a private descriptor table, and closes everything in
// it but the standard streams and the Go runtime's poller. The goroutine must be locked to its thread for ever.
//
// If a sandbox forbids that, the thread keeps the shared table, and there is no error. After an error the thread may
// have copies of all descriptors.
func UnshareDescriptors() error {
	const own = "/proc/thread-self/fd"
	if unix.Access(own, unix.F_OK) != nil || unix.Unshare(unix.CLONE_FILES) != nil {
		return nil
	}
	dir, err := unix.Open(own, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	var names []string
	for buf := make([]byte, 4096); ; {
		n, err := unix.ReadDirent(dir, buf)
		if err != nil {
			return err
		}
		if n == 0 {
			break
		}
		_, _, names = unix.ParseDirent(buf[:n], -1, names)
	}
	for _, name := range names {
		link := make([]byte, 64)
		n, _ := unix.Readlink(own+"/"+name, link)
		fd, _ := strconv.Atoi(name)
		if fd > unix.Stderr && fd != dir && !strings.HasPrefix(string(link[:max(n, 0)]), "anon_inode:[event") {
			unix.Close(fd)
		}
	}
	return nil
}
