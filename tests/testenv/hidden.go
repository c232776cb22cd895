package testenv

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// Hidden returns a function that makes calls on a thread whose system call no mount can read, as if
// the thread were in another PID namespace. The calls must not end the test. Hidden needs root.
func Hidden(t testing.TB) (run func(call func())) {
	t.Helper()
	// The thread must be new, because a mount remembers what it has seen of a thread.
	old, err := os.ReadDir("/proc/self/task")
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	t.Cleanup(func() { close(ended) })
	for {
		calls, started := make(chan func()), make(chan string)
		go func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			started <- strconv.Itoa(unix.Gettid())
			for {
				select {
				case call := <-calls:
					call()
				case <-ended:
					return
				}
			}
		}()
		thread := <-started
		if slices.ContainsFunc(old, func(e os.DirEntry) bool { return e.Name() == thread }) {
			continue
		}
		path := fmt.Sprintf("/proc/%s/syscall", thread)
		if err := unix.Mount(os.DevNull, path, "", unix.MS_BIND, ""); err != nil {
			Unavailable(t, "cannot hide a thread: %v", err)
		}
		t.Cleanup(func() { _ = unix.Unmount(path, unix.MNT_DETACH) })
		return func(call func()) {
			done := make(chan struct{})
			calls <- func() {
				defer close(done)
				call()
			}
			<-done
		}
	}
}
