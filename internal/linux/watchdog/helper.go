package watchdog

import (
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/linux/mountpoint"
)

// Name is argv[0] and the process name of a helper. It does not contain "dfs", so that
// "pkill -9 dfs" spares the helpers.
const Name = "fuse-watchdog"

// The role of a helper is its first argument, and determines what targetFD is. The helper of Watch has one of the
// first two roles for each mount, and three descriptors for each: the connection, its abort file and the offer.
const (
	roleAbort  = "abort"  // the connection is to end with the server
	roleReject = "reject" // the connection is to survive the server
	roleKeep   = "keep"   // none; see keeper.go
	roleGuard  = "guard"  // a pidfd of the server
)

// Descriptors that a helper inherits.
const (
	serverFD = 3 // socket to the server; the helper sends one byte when it is ready
	targetFD = 4
)

// Main runs a helper with the arguments that follow [Name], and returns when its work is done.
func Main(args []string) error {
	_ = os.WriteFile("/proc/self/comm", []byte(Name), 0) // or ps shows "exe"
	mountpoint.PinNamespace()
	if slices.Equal(args, []string{roleKeep}) { // its children would inherit ignored signals
		return keep()
	}
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM)
	switch {
	case len(args) > 0 && !slices.ContainsFunc(args, func(role string) bool { return role != roleAbort && role != roleReject }):
		return watch(args)
	case len(args) == 3 && args[0] == roleGuard:
		return guard(args[1], args[2])
	}
	return errs.New(errs.Invalid, "%s is started by a node, not by hand", Name)
}

// helper is the server's handle on a helper process.
type helper struct {
	*os.Process
	socket *os.File
}

// spawn starts a helper in a new session and waits until it is ready. Unless onDeath is 0, the
// helper receives that signal when the calling thread exits.
func spawn(targets []int, onDeath syscall.Signal, args ...string) (*helper, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "start %s", Name)
	}
	h := &helper{socket: os.NewFile(uintptr(pair[0]), Name)}
	const closed = ^uintptr(0)
	files := []uintptr{closed, closed, uintptr(unix.Stderr), serverFD: uintptr(pair[1])}
	for _, fd := range targets {
		files = append(files, uintptr(fd))
	}
	pid, err := syscall.ForkExec("/proc/self/exe", append([]string{Name}, args...), &syscall.ProcAttr{
		Dir:   "/",
		Env:   os.Environ(),
		Files: files,
		Sys:   &syscall.SysProcAttr{Setsid: true, Pdeathsig: onDeath},
	})
	unix.Close(pair[1])
	if err != nil {
		h.socket.Close()
		return nil, errs.Wrap(errs.IO, err, "start %s", Name)
	}
	h.Process, _ = os.FindProcess(pid) // cannot fail on Unix
	if _, err := h.socket.Read(make([]byte, 1)); err != nil {
		h.stop()
		return nil, errs.Wrap(errs.IO, err, "start %s", Name)
	}
	return h, nil
}

// stop kills the helper and reaps it.
func (h *helper) stop() {
	_ = h.Kill() // it may have exited
	_, _ = h.Wait()
	h.socket.Close()
}

// reportReady lets spawn return in the server.
func reportReady() error {
	_, err := unix.Write(serverFD, []byte{0})
	return os.NewSyscallError("write", err)
}

// awaitReadable blocks until fd is readable or its peer is closed.
func awaitReadable(fd int32) {
	for {
		if _, err := unix.Poll([]unix.PollFd{{Fd: fd, Events: unix.POLLIN}}, -1); err != unix.EINTR {
			return
		}
	}
}

// LeaveService moves this process out of the cgroup of its server, as far as its privileges allow, so that a service
// manager does not wait for its exit.
func LeaveService() { isolate() }

// isolate keeps this process from being killed along with the server, as far as its privileges
// allow. It opts out of the OOM killer and moves to the outermost cgroup v2 ancestor that accepts
// it, out of reach of the server's cgroup.kill and memory.oom.group. undo puts a child back.
func isolate() (undo func(pid int)) {
	score, _ := os.ReadFile("/proc/self/oom_score_adj")
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0)
	groups, _ := os.ReadFile("/proc/self/cgroup")
	_, own, _ := strings.Cut(string(groups), "0::/")
	own = strings.TrimSpace(own)
	mounts, _ := mountpoint.List()
	i := slices.IndexFunc(mounts, func(m mountpoint.Mount) bool { return m.Type == "cgroup2" })
	join := func(group string, pid int) bool {
		return i >= 0 && filepath.IsLocal(own) &&
			os.WriteFile(filepath.Join(mounts[i].Path, group, "cgroup.procs"), fmt.Append(nil, pid), 0) == nil
	}
	group := ""
	for name := range strings.SplitSeq(own, "/") {
		if join(group, os.Getpid()) {
			break
		}
		group = filepath.Join(group, name)
	}
	return func(pid int) {
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), score, 0)
		join(own, pid)
	}
}
