package interpose

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/hint"
	"dfs/internal/linux/sched"
)

// A process is a running server and the pipes to its library.
type process struct {
	handle   *os.Process
	input    *os.File
	output   *os.File
	lifeline *os.File // the kernel kills the server when this closes (IP2)
	mailbox  *os.File // a socket that passes descriptors to the library
	log      logTail

	done  chan struct{}
	state *os.ProcessState // valid when done is closed
	exit  error            // likewise
}

// startProcess completes cmd and starts it in cfg.Dir. It takes over code, which is the library or
// an image.
func startProcess(cfg *Config, cmd *exec.Cmd, code *os.File) (*process, error) {
	p, inherited, err := newProcess(cfg.Dir, code)
	defer closeAll(inherited...)
	if err == nil {
		p.log.w = cfg.Log
		cmd.Dir = cfg.Dir
		cmd.Stdout = &p.log
		cmd.Stderr = &p.log
		cmd.ExtraFiles = inherited
		cmd.WaitDelay = time.Second
		cmd.SysProcAttr = &unix.SysProcAttr{Setpgid: true} // out of reach of the terminal's signals
		err = startCommand(cmd, cfg.Program.strict)
	}
	if err != nil {
		p.disconnect()
		return nil, fmt.Errorf("start %s: %w", cfg.Program.path, err)
	}
	p.watch(cmd.Process, func() *os.ProcessState {
		cmd.Wait()
		return cmd.ProcessState
	})
	return p, nil
}

// watch makes p stand for a child of this process.
func (p *process) watch(handle *os.Process, wait func() *os.ProcessState) {
	p.handle = handle
	go func() {
		p.state = wait()
		p.exit = fmt.Errorf("%w (%v)%s", ErrExited, p.state, p.log.quote())
		close(p.done)
	}()
}

// direct returns one of the pipes of a process for use in each step.
func direct(pipe *os.File) sched.File {
	raw, _ := pipe.SyscallConn() // fails only for nil
	return sched.File{RawConn: raw}
}

// makeDir creates or empties dir.
func makeDir(dir string) error {
	if dir == "" {
		return errors.New("no directory for the server")
	}
	return cmp.Or(os.RemoveAll(dir), os.MkdirAll(dir, 0o700))
}

// startCommand starts cmd, without address space layout randomization if strict is set.
func startCommand(cmd *exec.Cmd, strict bool) error {
	if !strict {
		return cmd.Start()
	}
	const addrNoRandomize, query = 0x0040000, 0xffffffff // personality(2)

	runtime.LockOSThread() // a child inherits the personality of its thread
	defer runtime.UnlockOSThread()
	before, _, _ := unix.RawSyscall(unix.SYS_PERSONALITY, query, 0, 0)
	if _, _, errno := unix.RawSyscall(unix.SYS_PERSONALITY, before|addrNoRandomize, 0, 0); errno != 0 {
		return hint.Add(fmt.Errorf("disable address space layout randomization: %w", errno),
			"in a container, allow the system call personality in its seccomp profile")
	}
	defer unix.RawSyscall(unix.SYS_PERSONALITY, before, 0, 0)
	return cmd.Start()
}

// preload returns the libraries to preload. jemalloc starts its threads through the definition of
// pthread_create that follows its own place in the search order, so it has to come first.
func (p *Program) preload() string {
	const library, jemalloc = "/proc/self/fd/6", "libjemalloc.so.2"
	if p.Identity[jemalloc] != "" {
		return jemalloc + ":" + library
	}
	return library
}

// newProcess creates the pipes of a process. It also returns the descriptors from 3 on that the
// process needs, which the caller must close even after an error: its input, output and lifeline,
// code, the private directory and the mailbox.
func newProcess(dir string, code *os.File) (*process, []*os.File, error) {
	p := &process{done: make(chan struct{})}
	files := []*os.File{3: code, 5: nil}
	var errs [5]error
	files[0], p.input, errs[0] = os.Pipe()
	p.output, files[1], errs[1] = os.Pipe()
	files[2], p.lifeline, errs[2] = os.Pipe()
	files[4], errs[3] = os.Open(dir)
	files[5], p.mailbox, errs[4] = socketPair()
	if err := errors.Join(errs[:]...); err != nil {
		return p, files, err
	}
	for _, f := range files[:2] {
		unix.FcntlInt(f.Fd(), unix.F_SETPIPE_SZ, maxOutput) // only for speed
	}
	return p, files, nil
}

func socketPair() (a, b *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	return os.NewFile(uintptr(fds[0]), "mailbox"), os.NewFile(uintptr(fds[1]), "mailbox"), nil
}

// memoryFile returns code as a file in memory, which no mount option keeps from executing.
func memoryFile(name string, code []byte) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_EXEC)
	if err == unix.EINVAL { // before Linux 6.3
		fd, err = unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	}
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	f := os.NewFile(uintptr(fd), name)
	if _, err := f.Write(code); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// pathOf returns a path of an open file that other processes can use.
func pathOf(f *os.File) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()) }

// stop kills the process and waits for its end.
func (p *process) stop() {
	p.handle.Kill()
	p.disconnect()
	<-p.done
}

func (p *process) disconnect() { closeAll(p.input, p.output, p.lifeline, p.mailbox) }

func closeAll(files ...*os.File) {
	for _, f := range files {
		f.Close() // does nothing if f is nil or closed
	}
}

// A logTail passes the server's log on and keeps its end.
type logTail struct {
	w    io.Writer
	tail []byte
}

func (l *logTail) Write(p []byte) (int, error) {
	const keep = 2048
	l.tail = append(l.tail, p...)
	l.tail = l.tail[max(0, len(l.tail)-keep):]
	if l.w != nil {
		l.w.Write(p) // the server's behavior must not depend on the result
	}
	return len(p), nil
}

// quote returns the last lines, for an error message. The process must have ended.
func (l *logTail) quote() string {
	text := string(bytes.TrimSpace(l.tail))
	if text == "" {
		return ""
	}
	lines := strings.Split(text, "\n")
	return "; its log ends with:\n\t" + strings.Join(lines[max(0, len(lines)-6):], "\n\t")
}

// isSuspended reports whether a signal such as SIGSTOP has stopped the process; see waitid(2).
func (p *process) isSuspended() bool {
	var info unix.Siginfo
	err := unix.Waitid(unix.P_PID, p.handle.Pid, &info, unix.WSTOPPED|unix.WNOHANG|unix.WNOWAIT, nil)
	return err == nil && info.Signo != 0
}
