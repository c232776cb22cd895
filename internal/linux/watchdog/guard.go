package watchdog

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"unsafe"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/linux/mountpoint"
)

// guardVariable passes the process ID of the helper to the new binary.
const guardVariable = "DFS_EXEC_GUARD"

// StopSignals returns the signals that ask a server to shut down: SIGINT, SIGTERM and SIGHUP. It
// leaves out SIGHUP if the process ignores that, as it does under nohup(1).
func StopSignals() []os.Signal {
	if signal.Ignored(unix.SIGHUP) {
		return []os.Signal{unix.SIGINT, unix.SIGTERM}
	}
	return []os.Signal{unix.SIGINT, unix.SIGTERM, unix.SIGHUP}
}

// GuardExec calls exec, which replaces this binary and passes on its environment. If one of the
// [StopSignals] kills the process before the new binary calls [ReleaseGuard], a helper detaches the
// mount of source at path. After any other death the mount stays, as it does after a crash.
//
// The caller's handler for those signals must cancel ctx. If one has arrived already, GuardExec
// returns errs.Interrupted and does not call exec.
func GuardExec(ctx context.Context, path, source string, exec func() error) error {
	caught := make(chan os.Signal, 1)
	signal.Notify(caught, StopSignals()...)
	defer signal.Stop(caught)

	self, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return errs.Wrap(errs.IO, err, "open a pidfd")
	}
	defer unix.Close(self)
	h, err := spawn([]int{self}, 0, roleGuard, path, source)
	if err != nil {
		return err
	}
	defer h.stop()
	if err := os.Setenv(guardVariable, strconv.Itoa(h.Pid)); err != nil {
		return errs.Wrap(errs.IO, err, "change the environment")
	}
	defer os.Unsetenv(guardVariable)

	// A signal caught after the check below would be lost with the process image.
	for _, sig := range StopSignals() {
		defer makeFatal(sig.(unix.Signal))()
	}
	signal.Stop(caught) // waits for signals that are being delivered
	if len(caught) > 0 || ctx.Err() != nil {
		return errs.New(errs.Interrupted, "the node is stopping")
	}
	return exec()
}

// makeFatal sets the action of a signal to SIG_DFL until restore is called. Unlike signal.Reset,
// it removes the runtime's handler and keeps the registrations of signal.Notify.
func makeFatal(sig unix.Signal) (restore func()) {
	type action [4]uint64 // the kernel's struct sigaction; all zeros is SIG_DFL
	const sigsetSize = 8
	swap := func(to action) (old action) {
		_, _, _ = unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(sig), // fails only for bad arguments
			uintptr(unsafe.Pointer(&to)), uintptr(unsafe.Pointer(&old)), sigsetSize, 0, 0)
		return old
	}
	old := swap(action{})
	return func() { swap(old) }
}

// ReleaseGuard stops the helper that the previous binary started in [GuardExec], if there is one.
// The caller must already handle the [StopSignals].
func ReleaseGuard() {
	pid, err := strconv.Atoi(os.Getenv(guardVariable))
	if err != nil || pid <= 0 {
		return
	}
	_ = os.Unsetenv(guardVariable)
	if exited, err := unix.Wait4(pid, nil, unix.WNOHANG, nil); err == nil && exited == 0 { // a live child
		_ = unix.Kill(pid, unix.SIGKILL)
		_, _ = unix.Wait4(pid, nil, 0, nil)
	}
}

// guard is the helper's side of GuardExec.
func guard(path, source string) error {
	server := os.Getppid()
	if err := reportReady(); err != nil {
		return err
	}
	awaitReadable(targetFD)
	// Before Linux 6.15 the status is lost once the server is reaped. A stop is the likely cause.
	status, known := exitStatus(server)
	if known && !slices.Contains([]unix.Signal{unix.SIGINT, unix.SIGTERM, unix.SIGHUP}, status.Signal()) {
		return nil
	}
	return mountpoint.DetachStale(path, source)
}

// exitStatus returns how the server ended: from /proc while it is a zombie, and from its pidfd
// once it has been reaped.
func exitStatus(pid int) (status unix.WaitStatus, known bool) {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	info := unix.PidfdInfo{Mask: unix.PIDFD_INFO_EXIT}
	if unix.IoctlPidfdInfo(targetFD, &info) == nil && info.Mask&unix.PIDFD_INFO_EXIT != 0 {
		return unix.WaitStatus(info.Exit_code), true
	}
	code, err := strconv.Atoi(string(bytes.TrimSpace(stat[bytes.LastIndexByte(stat, ' ')+1:])))
	return unix.WaitStatus(code), err == nil
}
