package sched

import (
	"io"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Read is read(2) on a descriptor that does not block. Unlike syscall.Read it does not wake the
// runtime's monitor thread, which costs more than the call in a program that is often briefly idle.
func Read(fd int, p []byte) (int, error) {
	if raceEnabled { // the detector learns of the call from package syscall
		return syscall.Read(fd, p)
	}
	return transfer(syscall.SYS_READ, fd, p)
}

// Write is like Read, for write(2).
func Write(fd int, p []byte) (int, error) {
	if raceEnabled {
		return syscall.Write(fd, p)
	}
	return transfer(syscall.SYS_WRITE, fd, p)
}

func transfer(call uintptr, fd int, p []byte) (int, error) {
	n, _, errno := syscall.RawSyscall(call, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(p))), uintptr(len(p)))
	if errno != 0 {
		return -1, errno
	}
	return int(n), nil
}

// Poll is like Read, for epoll_wait(2) without a wait. It returns 0 on an error.
func Poll(epoll int, events []unix.EpollEvent) int {
	n, _, errno := syscall.RawSyscall6(unix.SYS_EPOLL_PWAIT,
		uintptr(epoll), uintptr(unsafe.Pointer(unsafe.SliceData(events))), uintptr(len(events)), 0, 0, 0)
	if errno != 0 {
		return 0
	}
	return int(n)
}

// Pause sleeps for well under a millisecond, to which time.Sleep would round up. The goroutine keeps
// its processor meanwhile.
func Pause(d time.Duration) {
	t := unix.NsecToTimespec(d.Nanoseconds())
	_, _, _ = syscall.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&t)), 0, 0)
}

// A File uses Read and Write on a socket or a pipe, and waits for it in the runtime's poller. It
// observes the deadlines of the original.
type File struct{ syscall.RawConn }

// Read implements io.Reader.
func (f File) Read(p []byte) (n int, err error) {
	waitErr := f.RawConn.Read(func(fd uintptr) bool {
		n, err = Read(int(fd), p)
		return err != syscall.EAGAIN
	})
	switch {
	case waitErr != nil:
		return 0, waitErr
	case n == 0 && len(p) > 0:
		return 0, io.EOF
	}
	return max(n, 0), err
}

// Write implements io.Writer.
func (f File) Write(p []byte) (written int, err error) {
	waitErr := f.RawConn.Write(func(fd uintptr) bool {
		for err = nil; err == nil && written < len(p); {
			var n int
			n, err = Write(int(fd), p[written:])
			written += max(n, 0)
		}
		return err != syscall.EAGAIN
	})
	if waitErr != nil {
		return written, waitErr
	}
	return written, err
}
