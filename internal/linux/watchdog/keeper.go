package watchdog

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/linux/mountpoint"
)

// A keeper is the parent of a server, and they share a socket. Each message is the length of a name in one
// byte, the name and a state, accompanied by a connection if there is one. The server says which connection to keep
// under a name, and waits for an empty answer. A server that was restarted finds a message for each connection that
// was kept. The last one has the empty name, which is the only one that a server with a single mount uses.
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
	Source string        // of its mount, or the directory above those of several; it is restarted only while one exists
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
	theirs.Close()
	if err != nil {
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
	ready *os.File           // to StartKeeper; nil once the server has mounted
	kept  map[string]message // with clones of the server's connections
}

// A message describes a mount.
type message struct {
	name  string
	conn  int // or -1
	state []byte
}

// keep is the helper's side of StartKeeper.
func keep() error {
	unix.CloseOnExec(serverFD)
	k := &keeper{ready: os.NewFile(serverFD, "ready"), kept: map[string]message{}}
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
		if !slices.ContainsFunc(mounts, func(m mountpoint.Mount) bool {
			return m.Source == k.Source || filepath.Dir(m.Source) == k.Source
		}) {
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
	socket := pair[0]
	theirs := os.NewFile(uintptr(pair[1]), Name)
	defer unix.Close(socket)
	cmd := &exec.Cmd{
		Path: k.Path, Args: k.Args, Stdout: os.Stdout, Stderr: os.Stderr, ExtraFiles: []*os.File{theirs},
		Env: append(os.Environ(), keeperVariable+"=1"),
	}
	// The server must find the first message when it starts. All of them might not fit into the socket.
	names := k.inheritance()
	if len(names) > 0 {
		err = k.pass(socket, names[0])
		names = names[1:]
	}
	if err == nil {
		err = cmd.Start()
	}
	theirs.Close()
	if err != nil {
		return nil, err
	}
	adopt(cmd.Process.Pid)
	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(unix.SIGTERM) })()
	for _, name := range names {
		_ = k.pass(socket, name) // the server may have died again
	}
	for k.serve(socket) {
	}
	k.awaitExit(cmd)
	for err == nil || err == unix.EINTR { // until the server's watchdog is gone, which would fail new requests
		_, err = unix.Wait4(-1, nil, 0, nil)
	}
	return cmd.ProcessState, nil
}

// awaitExit waits for a server that has closed its socket.
//
// A server that dies with the last reference to a fuseblk mount cannot exit until somebody answers the
// DESTROY request, because the keeper has the connection open. So the keeper fails the requests on its
// connections for as long as the exit is overdue.
func (k *keeper) awaitExit(cmd *exec.Cmd) {
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait()
	}()
	for {
		select {
		case <-exited:
			return
		case <-time.After(exitTimeout):
		}
		for _, m := range k.kept {
			_ = rejectQueued(m.conn, make([]byte, maxRequest)) // the connection may have ended
		}
	}
}

// inheritance returns the names of the messages for a new server.
func (k *keeper) inheritance() []string {
	if k.ready != nil {
		return nil
	}
	names := slices.DeleteFunc(slices.Collect(maps.Keys(k.kept)), func(name string) bool { return name == "" })
	return append(names, "")
}

// pass sends what is kept under a name.
func (k *keeper) pass(socket int, name string) error {
	m, ok := k.kept[name]
	if !ok {
		return send(socket, message{name: name, conn: -1})
	}
	m.conn = clone(m.conn)
	defer unix.Close(m.conn)
	return send(socket, m)
}

// serve handles one message, and returns false once the server has closed the socket.
func (k *keeper) serve(socket int) bool {
	m, ok := receive(socket, 0)
	if !ok {
		return false
	}
	if old, ok := k.kept[m.name]; ok {
		unix.Close(old.conn)
		delete(k.kept, m.name)
	}
	if m.conn >= 0 {
		k.kept[m.name] = message{m.name, clone(m.conn), bytes.Clone(m.state)}
		unix.Close(m.conn)
	}
	if k.ready != nil {
		_, _ = unix.Setsid()
		_, _ = k.ready.Write([]byte{0})
		k.ready.Close()
		k.ready = nil
	}
	_ = send(socket, message{conn: -1})
	return true
}

// clone returns a non-blocking descriptor of a FUSE connection, or -1 if that has ended. Unlike a duplicate, it
// has its own requests in flight, which the kernel fails when it is closed.
func clone(conn int) int {
	const cloneIoctl = 0x8004e500 // FUSE_DEV_IOC_CLONE
	ended := []unix.PollFd{{Fd: int32(conn)}}
	_, _ = unix.Poll(ended, 0)
	if conn < 0 || ended[0].Revents != 0 {
		return -1
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil || unix.IoctlSetPointerInt(fd, cloneIoctl, conn) != nil {
		unix.Close(fd)
		return -1
	}
	return fd
}

func send(socket int, m message) error {
	var rights []byte
	if m.conn >= 0 {
		rights = unix.UnixRights(m.conn)
	}
	data := slices.Concat([]byte{byte(len(m.name))}, []byte(m.name), m.state)
	err := unix.Sendmsg(socket, data, rights, nil, unix.MSG_NOSIGNAL)
	if err == unix.EINTR {
		return send(socket, m)
	}
	return os.NewSyscallError("sendmsg", err)
}

// receive returns the next message.
func receive(socket, flags int) (m message, ok bool) {
	data := make([]byte, maxMessage)
	control := make([]byte, unix.CmsgSpace(4))
	n, length, _, _, err := unix.Recvmsg(socket, data, control, flags|unix.MSG_CMSG_CLOEXEC)
	if err == unix.EINTR {
		return receive(socket, flags)
	}
	end := 1 + int(data[0])
	if err != nil || n < end {
		return m, false
	}
	m = message{string(data[1:end]), -1, data[end:n]}
	if messages, _ := unix.ParseSocketControlMessage(control[:length]); len(messages) == 1 {
		if fds, _ := unix.ParseUnixRights(&messages[0]); len(fds) == 1 {
			m.conn = fds[0]
		}
	}
	return m, true
}

// A Keeper is a server's handle on the helper of StartKeeper, for one mount. It is safe for concurrent use. The
// methods of a nil Keeper do nothing.
type Keeper struct {
	*keeperLink
	name string
}

// A keeperLink is what the Keepers of a process share.
type keeperLink struct {
	socket int

	mu        sync.Mutex
	inherited map[string]message // until Inherit
}

// FindKeeper returns the keeper of this process, or nil. Call it once.
func FindKeeper() *Keeper {
	if os.Getenv(keeperVariable) == "" {
		return nil
	}
	l := &keeperLink{socket: serverFD, inherited: map[string]message{}} // it stays open across execve(2)
	for m, ok := receive(l.socket, unix.MSG_DONTWAIT); ok; m, ok = receive(l.socket, 0) {
		l.inherited[m.name] = m
		if m.name == "" {
			break
		}
	}
	return &Keeper{keeperLink: l}
}

// For returns the Keeper for one of several mounts. name has 1 to 255 bytes.
func (k *Keeper) For(name string) *Keeper {
	if k == nil {
		return nil
	}
	return &Keeper{k.keeperLink, name}
}

// Inherited returns the arguments of For that have something to Inherit.
func (k *Keeper) Inherited() []string {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(k.inherited)), func(name string) bool { return name == "" })
}

// Inherit reports, once, whether the keeper has restarted this server. If so, it returns the connection that was
// kept, which the caller then owns, and its state. conn is -1 if there is none.
func (k *Keeper) Inherit() (conn int, state []byte, restarted bool) {
	if k == nil {
		return -1, nil, false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	m, ok := k.inherited[k.name]
	if !ok {
		return -1, nil, false
	}
	delete(k.inherited, k.name)
	return m.conn, m.state, true
}

// Keep makes the keeper hold the FUSE connection conn in place of an earlier one, and pass it to the next server
// with state, which must be smaller than 63 KiB. With -1 it holds none, so that closing a connection ends it.
func (k *Keeper) Keep(conn int, state []byte) {
	if k == nil {
		return
	}
	_, _ = unix.Setsid() // it fails if that has been done
	k.mu.Lock()
	defer k.mu.Unlock()
	if send(k.socket, message{k.name, conn, state}) == nil {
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
