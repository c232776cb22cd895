package watchdog

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/linux/mountpoint"
)

// A keeper is the parent of a server, and they share a socket. Each message is one byte, followed by a state
// and accompanied by a connection if there is one. The server says which connection to keep, and waits for an
// empty answer. A server that was restarted finds a first message with the connection that was kept.
//
// Both leave the session of their starter only once the filesystem is mounted. While an automount is in
// progress, the kernel lets only the process group of the automounter use the mount point.
//
// The keeper is not upgraded with its server, so this protocol must stay as it is.

const (
	serviceVariable = "FUSE_WATCHDOG_SERVICE" // passes the Service; as arguments, "pkill -f dfs" would match it
	keeperVariable  = "FUSE_WATCHDOG_KEEPER"  // tells a server that serverFD leads to its keeper
	maxMessage      = 64 << 10
)

// A Service is a server that a keeper runs.
type Service struct {
	Path   string
	Args   []string      // including the name of the program
	Source string        // of its mount; the keeper restarts the server only while that is mounted
	Final  []int         // exit codes after which it is not restarted
	Pause  time.Duration // before a restart
}

// StartKeeper runs s in the background with its output in log, and returns once the server has called
// Keeper.Keep. It fails with errs.Unavailable if the server exits first, and stops it if ctx ends first.
func StartKeeper(ctx context.Context, s Service, log *os.File) error {
	ready, theirs, err := os.Pipe()
	if err != nil {
		return errs.Wrap(errs.IO, err, "start %s", Name)
	}
	defer ready.Close()
	text, _ := json.Marshal(s) // all its types can be encoded
	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: []string{Name, roleKeep}, Dir: "/", Stdout: log, Stderr: log,
		Env:        append(os.Environ(), serviceVariable+"="+string(text)),
		ExtraFiles: []*os.File{theirs},
	}
	err = cmd.Start()
	if theirs.Close(); err != nil {
		return errs.Wrap(errs.IO, err, "start %s", Name)
	}
	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(unix.SIGTERM) })()
	if _, err := ready.Read(make([]byte, 1)); err != nil {
		return errs.New(errs.Unavailable, "the server has exited: %v", cmd.Wait())
	}
	return nil
}

// keeper is the state of the helper of StartKeeper.
type keeper struct {
	Service
	ready *os.File // to StartKeeper; nil once the server has mounted
	conn  int      // a clone of the server's connection, or -1
	state []byte
}

// keep is the helper's side of StartKeeper.
func keep() error {
	unix.CloseOnExec(serverFD)
	k := &keeper{ready: os.NewFile(serverFD, "ready"), conn: -1}
	if err := json.Unmarshal([]byte(os.Getenv(serviceVariable)), &k.Service); err != nil {
		return errs.New(errs.Invalid, "%s is started by dfs mount, not by hand", Name)
	}
	ctx, stop := signal.NotifyContext(context.Background(), StopSignals()...)
	defer stop()
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return os.NewSyscallError("prctl", err)
	}
	for adopt := isolate(); ; {
		end, err := k.runServer(ctx, adopt)
		if err != nil || k.ready != nil || slices.Contains(k.Final, end.ExitCode()) || ctx.Err() != nil {
			return err
		}
		time.Sleep(k.Pause)
		mounts, _ := mountpoint.List()
		if !slices.ContainsFunc(mounts, func(m mountpoint.Mount) bool { return m.Source == k.Source }) {
			return nil
		}
		fmt.Fprintf(os.Stderr, "%s: the server has ended (%v); starting it again\n", Name, end)
	}
}

// runServer runs the server once, and stops it if ctx ends.
func (k *keeper) runServer(ctx context.Context, adopt func(pid int)) (*os.ProcessState, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	socket, theirs := pair[0], os.NewFile(uintptr(pair[1]), Name)
	defer unix.Close(socket)
	cmd := &exec.Cmd{
		Path: k.Path, Args: k.Args, Stdout: os.Stdout, Stderr: os.Stderr, ExtraFiles: []*os.File{theirs},
		Env: append(os.Environ(), keeperVariable+"=1"),
	}
	if k.ready == nil {
		conn := clone(k.conn)
		err = send(socket, conn, k.state)
		unix.Close(conn)
	}
	if err == nil {
		err = cmd.Start()
	}
	if theirs.Close(); err != nil {
		return nil, err
	}
	adopt(cmd.Process.Pid)
	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(unix.SIGTERM) })()
	for k.serve(socket) {
	}
	_ = cmd.Wait()
	for err == nil || err == unix.EINTR { // until the server's watchdog is gone, which would fail new requests
		_, err = unix.Wait4(-1, nil, 0, nil)
	}
	return cmd.ProcessState, nil
}

// serve handles one message, and returns false once the server has closed the socket.
func (k *keeper) serve(socket int) bool {
	conn, state, ok := receive(socket, 0)
	if !ok {
		return false
	}
	unix.Close(k.conn)
	k.conn, k.state = clone(conn), state
	unix.Close(conn)
	if k.ready != nil {
		_, _ = unix.Setsid()
		_, _ = k.ready.Write([]byte{0})
		k.ready.Close()
		k.ready = nil
	}
	_ = send(socket, -1, nil)
	return true
}

// clone returns a non-blocking descriptor of a FUSE connection, or -1 if that has ended. Unlike a duplicate, it
// has its own requests in flight, which the kernel fails when it is closed.
func clone(conn int) int {
	const cloneIoctl = 0x8004e500 // FUSE_DEV_IOC_CLONE
	ended := []unix.PollFd{{Fd: int32(conn)}}
	if _, _ = unix.Poll(ended, 0); conn < 0 || ended[0].Revents != 0 {
		return -1
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil || unix.IoctlSetPointerInt(fd, cloneIoctl, conn) != nil {
		unix.Close(fd)
		return -1
	}
	return fd
}

func send(socket, conn int, state []byte) error {
	var rights []byte
	if conn >= 0 {
		rights = unix.UnixRights(conn)
	}
	return os.NewSyscallError("sendmsg", unix.Sendmsg(socket, append([]byte{0}, state...), rights, nil, unix.MSG_NOSIGNAL))
}

// receive returns the next message. conn is -1 if that has no connection.
func receive(socket, flags int) (conn int, state []byte, ok bool) {
	data, control := make([]byte, maxMessage), make([]byte, unix.CmsgSpace(4))
	n, length, _, _, err := unix.Recvmsg(socket, data, control, flags|unix.MSG_CMSG_CLOEXEC)
	if err == unix.EINTR {
		return receive(socket, flags)
	} else if err != nil || n == 0 {
		return -1, nil, false
	}
	if messages, _ := unix.ParseSocketControlMessage(control[:length]); len(messages) == 1 {
		if fds, _ := unix.ParseUnixRights(&messages[0]); len(fds) == 1 {
			return fds[0], data[1:n], true
		}
	}
	return -1, nil, true
}

// A Keeper is a server's handle on the helper of StartKeeper. The methods of a nil Keeper do nothing.
type Keeper struct{ socket int }

// FindKeeper returns the keeper of this process, or nil.
func FindKeeper() *Keeper {
	if os.Getenv(keeperVariable) == "" {
		return nil
	}
	return &Keeper{serverFD} // it stays open across execve(2)
}

// Inherit reports whether the keeper has restarted this server. If so, it returns the connection that was
// kept, which the caller then owns, and its state. conn is -1 if there is none.
func (k *Keeper) Inherit() (conn int, state []byte, restarted bool) {
	if k == nil {
		return -1, nil, false
	}
	return receive(k.socket, unix.MSG_DONTWAIT)
}

// Keep makes the keeper hold the FUSE connection conn in place of an earlier one, and pass it to the next server
// with state, which must be smaller than 64 KiB. With -1 it holds none, so that closing a connection ends it.
func (k *Keeper) Keep(conn int, state []byte) {
	if k == nil {
		return
	}
	_, _ = unix.Setsid() // it fails if that has been done
	if send(k.socket, conn, state) == nil {
		receive(k.socket, 0)
	}
}

// Alive reports whether there is a keeper that would restart the server.
func (k *Keeper) Alive() bool {
	if k == nil {
		return false
	}
	closed := []unix.PollFd{{Fd: int32(k.socket)}}
	_, _ = unix.Poll(closed, 0)
	return closed[0].Revents == 0
}
