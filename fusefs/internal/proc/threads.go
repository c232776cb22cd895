package proc

import (
	"bytes"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
)

// Killed reports whether a thread is about to die. Any fatal signal makes SIGKILL pending
// for every thread of the process. Thread 0 stands for a thread that this process cannot see.
func (Threads) Killed(thread uint32) bool {
	if thread == 0 {
		return false
	}
	status, err := os.ReadFile(dirOf(thread) + "/status")
	if err != nil {
		return unix.Kill(int(thread), 0) == unix.ESRCH
	}
	return isPending(string(status), unix.SIGKILL) || exitingOnSignal(thread)
}

// exitingOnSignal reports whether a killed thread is already closing its files, by which time
// SIGKILL is no longer pending. The wait(2) status is the last field of proc_pid_stat(5).
func exitingOnSignal(thread uint32) bool {
	stat, _ := os.ReadFile(dirOf(thread) + "/stat")
	code, err := strconv.Atoi(string(bytes.TrimSpace(stat[bytes.LastIndexByte(stat, ' ')+1:])))
	return err == nil && unix.WaitStatus(code).Signaled()
}

// isPending reports whether one of some signals is pending for a thread that does not block it. status
// is the thread's proc_pid_status(5).
func isPending(status string, signals ...unix.Signal) bool {
	set := func(name string) uint64 {
		bits, _ := strconv.ParseUint(statusField(status, name), 16, 64)
		return bits
	}
	pending := (set("SigPnd") | set("ShdPnd")) &^ set("SigBlk")
	return slices.ContainsFunc(signals, func(s unix.Signal) bool { return pending&(1<<(s-1)) != 0 })
}

// ProcessOf returns the process ID of a thread, or 0 if it is unknown.
func ProcessOf(thread uint32) uint32 {
	n, _ := strconv.ParseUint(statusField(procFile(thread, "status"), "Tgid"), 10, 32)
	return uint32(n)
}

// Name returns the command name of a thread, or "" if it is unknown.
func Name(thread uint32) string { return statusField(procFile(thread, "status"), "Name") }

// recentThreads caches ProcessOf. A slot has a thread in its upper half and the process in the lower.
var recentThreads [256]atomic.Uint64

// Process is ProcessOf with a cache, so that a thread's second request reads nothing.
func (Threads) Process(thread uint32) uint32 {
	slot := &recentThreads[int(thread)%len(recentThreads)]
	known := slot.Load()
	if uint32(known>>32) != thread {
		known = uint64(thread)<<32 | uint64(ProcessOf(thread))
		slot.Store(known)
	}
	return uint32(known)
}

// AwaitProgress waits until a thread that may have been preempted has run for a moment or has blocked, or
// until the deadline. It does not wait for a thread that it cannot see.
func AwaitProgress(thread uint32, deadline time.Time) {
	const moment = 50 * time.Microsecond
	var before time.Duration
	for first := true; isRunnable(thread); first = false {
		ran, ok := runTime(thread)
		if first {
			before = ran
		}
		if !ok || ran-before >= moment || time.Now().After(deadline) {
			return
		}
		time.Sleep(moment)
	}
}

// isRunnable reports whether a thread has the state R in proc_pid_stat(5).
func isRunnable(thread uint32) bool {
	stat := procFile(thread, "stat")
	return strings.HasPrefix(stat[strings.LastIndexByte(stat, ')')+1:], " R")
}

// IsBlocked reports whether a thread is in an uninterruptible wait, as for the lock of a page. That is
// the state D in proc_pid_stat(5).
func IsBlocked(thread uint32) (blocked, known bool) {
	stat := procFile(thread, "stat")
	return strings.HasPrefix(stat[strings.LastIndexByte(stat, ')')+1:], " D"), stat != ""
}

// runTime returns the time that a thread has spent on processors (Linux's sched-stats.rst).
func runTime(thread uint32) (_ time.Duration, ok bool) {
	field, _, _ := strings.Cut(procFile(thread, "schedstat"), " ")
	ns, _ := strconv.ParseInt(field, 10, 64)
	return time.Duration(ns), ns > 0
}

// procFile returns the first page of a file in /proc/THREAD, or "" if it cannot be read.
func procFile(thread uint32, name string) string { return firstPage(dirOf(thread) + "/" + name) }

func firstPage(path string) string {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)
	var buf [4096]byte
	n, _ := unix.Read(fd, buf[:])
	return string(buf[:max(n, 0)])
}

// statusField returns the value of a field of proc_pid_status(5) other than the first, or "".
func statusField(status, name string) string {
	_, rest, _ := strings.Cut(status, "\n"+name+":")
	value, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(value)
}

var stopSignals = []unix.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM}

// Threads implements state.Threads.
type Threads struct{}

// AskedToStop reports whether SIGHUP, SIGINT, SIGQUIT or SIGTERM is pending for a thread.
func (Threads) AskedToStop(thread uint32) bool {
	return isPending(statusFile.read(thread), stopSignals...)
}

// Children returns cminflt of proc_pid_stat(5): the page faults of the children that a process has waited for.
func (Threads) Children(thread uint32) uint64 {
	const cminflt = 11
	return statField(statFile.read(thread), cminflt)
}

// statField returns a numeric field of proc_pid_stat(5), which counts from 1, or 0.
func statField(stat string, number int) (value uint64) {
	at := 2 // the command, which may have spaces
	for field := range strings.FieldsSeq(stat[strings.LastIndexByte(stat, ')')+1:]) {
		at++
		if at == number {
			value, _ = strconv.ParseUint(field, 10, 64)
			break
		}
	}
	return value
}

// Credentials returns the credentials of a thread.
func (Threads) Credentials(thread uint32) state.Credentials { return CredentialsOf(thread) }

// UID returns the effective user ID of a thread, or ids.UnknownUID. That is the owner of its directory
// in /proc, which is far cheaper to read than its status. A kernel thread appears as root whichever
// user it acts for, so it stays unknown. It has no memory.
func (Threads) UID(thread uint32) uint32 {
	var st unix.Stat_t
	if thread != 0 && unix.Stat(dirOf(thread), &st) == nil &&
		(st.Uid != 0 || !strings.HasPrefix(memoryFile.read(thread), "0 ")) {
		return st.Uid
	}
	return ids.UnknownUID
}
