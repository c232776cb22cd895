package proc

import (
	"cmp"
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
)

// SeesAllThreads reports whether this process is in the initial PID namespace. Otherwise the requests of
// threads outside of its own have the thread ID 0.
func SeesAllThreads() bool {
	const initial = "pid:[4026531836]" // PROC_PID_INIT_INO
	name, err := os.Readlink("/proc/self/ns/pid")
	return err == nil && name == initial
}

// procIsOuter reports whether /proc belongs to a PID namespace above that of this process, as after
// unshare(1) without --mount-proc. The thread ID in a request is then that of an unrelated entry.
var procIsOuter = sync.OnceValue(func() bool {
	status, _ := os.ReadFile("/proc/self/status")
	return len(parseIDs(statusField(string(status), "NSpid"))) > 1
})

const pidfdThread = unix.O_EXCL // PIDFD_THREAD; see kernel.ThreadPidfd

// nameOf returns the name of a thread in /proc, or one that does not exist.
func nameOf(thread uint32) string {
	if thread == 0 || !procIsOuter() {
		return strconv.FormatUint(uint64(thread), 10)
	}
	fd, err := unix.PidfdOpen(int(thread), pidfdThread)
	if err != nil {
		if fd, err = unix.PidfdOpen(int(thread), 0); err != nil {
			return "0"
		}
	}
	defer unix.Close(fd)
	return cmp.Or(statusField(firstPage("/proc/thread-self/fdinfo/"+strconv.Itoa(fd)), "Pid"), "0")
}

// dirOf returns the directory of a thread in /proc.
func dirOf(thread uint32) string { return "/proc/" + nameOf(thread) }
