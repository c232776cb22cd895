package store

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/rpc"
)

// A system call on a frozen filesystem or a dead disk cannot be interrupted, and a process with a thread in such a call
// can neither exit nor execute another program. A node would then hang in the middle of an upgrade, with its mount
// paused. So a node makes no system call on a directory target. It asks a helper process, for which it never waits.
//
// For each call, the node sends the helper one end of a new socket. That socket carries a request and a reply of
// package rpc, each followed by the bytes of an object if there is one. To close it cancels the call. The helper ends
// when the node exits or executes another program, so both always run the same version.

// HelperName is argv[0] and the process name of the helper.
const HelperName = "backup-target"

const (
	helperFD = 3       // the socket on which the helper receives the sockets of calls
	serveArg = "serve" // tells the helper from its starter
	// maxMessage bounds a request or a reply, of which a listing is the largest.
	maxMessage = 1 << 30
)

// A request has the arguments of any method of a Store.
type request struct {
	Target string
	Marker *Marker
	Name   string
	Bytes  int // that follow
}

// A reply has the results of any method of a Store.
type reply struct {
	Objects []listed
	Dirs    []string
	Size    int64
	Bytes   int // that follow

	Failure  []byte // for rpc.ParseError, or nil
	Sentinel int    // the index in sentinels of a cause of the failure, or -1
}

// sentinels are the errors of a directory that callers test for with errors.Is.
var sentinels = []error{ErrNoStore, ErrNoMarker}

// A listed is an Object, whose time CBOR would round to seconds.
type listed struct {
	_       struct{} `cbor:",toarray"`
	Name    string
	Size    int64
	Written int64 // Unix nanoseconds
}

type method = rpc.Method[request, reply]

const (
	prepareMethod method = "prepare"
	createMethod  method = "create"
	readMethod    method = "read"
	sizeMethod    method = "size"
	listMethod    method = "list"
	dirsMethod    method = "dirs"
	deleteMethod  method = "delete"
)

// startHelper runs this program as HelperName, with a socket as helperFD and no other file of the caller.
func startHelper(socket *os.File, args ...string) (*exec.Cmd, error) {
	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: append([]string{HelperName}, args...), Dir: "/",
		ExtraFiles: []*os.File{socket}, SysProcAttr: &unix.SysProcAttr{Setsid: true},
	}
	return cmd, cmd.Start()
}

// HelperMain is the main function of a process named HelperName. args are the arguments after that name. The helper
// calls leave when its node has gone. leave should make sure that nobody waits for the helper's exit, which may hang.
func HelperMain(args []string, leave func()) error {
	socket := os.NewFile(helperFD, HelperName)
	if !slices.Equal(args, []string{serveArg}) {
		return startOrphan(socket)
	}
	_ = os.WriteFile("/proc/self/comm", []byte(HelperName), 0) // or ps shows "exe"
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGTERM)      // a service manager sends these to the whole service
	calls, err := unixConn(socket)
	if err != nil {
		return errs.Wrap(errs.Invalid, err, "%s is started by a node, not by hand", HelperName)
	}
	var h helper
	for {
		conn, err := receiveConn(calls)
		if err != nil {
			leave()
			return nil
		}
		go h.serve(conn)
	}
}

// startOrphan starts the helper as a grandchild of the node. As a child it would stay a zombie after an upgrade.
func startOrphan(socket *os.File) error {
	// During an upgrade the node has descriptors that survive execve(2), such as the connection of its mount.
	open, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return err
	}
	for _, entry := range open {
		if fd, _ := strconv.Atoi(entry.Name()); fd > helperFD {
			unix.CloseOnExec(fd)
		}
	}
	_, err = startHelper(socket, serveArg)
	return err
}

// unixConn turns a file into a connection, and closes the file.
func unixConn(socket *os.File) (*net.UnixConn, error) {
	defer socket.Close()
	conn, err := net.FileConn(socket)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

func receiveConn(calls *net.UnixConn) (*net.UnixConn, error) {
	rights := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := calls.ReadMsgUnix(make([]byte, 1), rights)
	if err != nil {
		return nil, err
	}
	messages, _ := unix.ParseSocketControlMessage(rights[:n])
	if len(messages) != 1 {
		return nil, io.EOF
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return nil, err
	}
	return unixConn(os.NewFile(uintptr(fds[0]), HelperName))
}

// A helper is the state of the helper process.
type helper struct {
	stores  sync.Map  // by target, so that a target that hangs uses up only its own threads
	buffers sync.Pool // of *[]byte
}

// serve answers one call. If the node has hung up, nobody is left to tell.
func (h *helper) serve(conn net.Conn) {
	defer conn.Close()
	r, err := rpc.ReadRequest(conn, maxMessage)
	if err != nil {
		return
	}
	req, err := method(r.Method).Argument(r)
	if err != nil {
		return
	}
	buffer, ok := h.buffers.Get().(*[]byte)
	if !ok {
		buffer = new([]byte)
	}
	*buffer = slices.Grow((*buffer)[:0], req.Bytes)[:req.Bytes]
	if _, err := io.ReadFull(conn, *buffer); err != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = conn.Read(make([]byte, 1)) // until either side closes the socket
		cancel()
	}()
	result, object, err := h.do(ctx, method(r.Method), req, *buffer)
	if err == nil { // see Store.Create
		h.buffers.Put(buffer)
	} else {
		result.Failure = rpc.Reply(nil, err)
		result.Sentinel = slices.IndexFunc(sentinels, func(sentinel error) bool { return errors.Is(err, sentinel) })
	}
	result.Bytes = len(object)
	_, _ = (&net.Buffers{rpc.Frame(rpc.Reply(result, nil)), object}).WriteTo(conn)
}

func (h *helper) do(ctx context.Context, m method, req request, data []byte) (r reply, object []byte, err error) {
	known, _ := h.stores.LoadOrStore(req.Target, openDirectory(Location{Target: req.Target}))
	s := known.(Store)
	if req.Marker != nil {
		s = s.Require(*req.Marker)
	}
	switch m {
	case prepareMethod:
		err = s.Prepare(ctx)
	case createMethod:
		err = s.Create(ctx, req.Name, data, nil)
	case readMethod:
		object, err = s.Read(ctx, Object{Name: req.Name})
	case sizeMethod:
		r.Size, err = s.Size(ctx, req.Name)
	case listMethod:
		var objects []Object
		objects, err = s.List(ctx, req.Name)
		for _, o := range objects {
			r.Objects = append(r.Objects, listed{Name: o.Name, Size: o.Size, Written: o.Written.UnixNano()})
		}
	case dirsMethod:
		r.Dirs, err = s.Dirs(ctx)
	case deleteMethod:
		err = s.Delete(ctx, req.Name)
	default:
		err = errs.New(errs.NotSupported, "%s has no method %q", HelperName, m)
	}
	return r, object, err
}
