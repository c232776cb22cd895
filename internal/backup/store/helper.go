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
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/rpc"
)

// A system call on a frozen filesystem or a dead disk cannot be interrupted, and a process with a
// thread in such a call can neither exit nor execute another program. A node upgrades itself with
// execve(2), and would then hang in the middle of the upgrade, with its mount paused. So a node
// makes no system call on a directory target. The node asks a helper process, and never waits for
// the helper to exit.
//
// For each call, the node sends the helper one end of a new socket. That socket carries a request
// and a reply of package rpc, each followed by the bytes of an object, if any. Closing the socket
// cancels the call. The helper ends when the node exits or executes another program, so both always
// run the same version.

// HelperName is argv[0] and the process name of the helper.
const HelperName = "backup-target"

const (
	helperFD = 3       // the socket on which the helper receives the sockets of calls
	serveArg = "serve" // distinguishes the helper from the process that runs startOrphan
	// maxMessage bounds a request or a reply, of which a listing is the largest.
	maxMessage = 1 << 30
)

// A request has the arguments of any method of a Store.
type request struct {
	Target string
	Marker *Marker
	Name   string
	Bytes  int // the length of the object that follows the request
}

// A reply has the results of any method of a Store.
type reply struct {
	Objects []listed
	Dirs    []string
	Bytes   int // the length of the object that follows the reply

	Failure  []byte // for rpc.ParseError, or nil
	Sentinel int    // the index in sentinels of a cause of the failure, or -1
}

// sentinels are the errors of a directory that callers test for with errors.Is.
var sentinels = []error{ErrNoStore, ErrNoMarker, ErrUnreadable}

// A listed is an Object in a reply. Its time is a number, because CBOR would round a time.Time to
// seconds.
type listed struct {
	_       struct{} `cbor:",toarray"`
	Name    string
	Size    int64
	Written int64 // Unix nanoseconds
}

func listedOf(o Object) listed {
	return listed{Name: o.Name, Size: o.Size, Written: o.Written.UnixNano()}
}

func (l listed) object() Object {
	return Object{Name: l.Name, Size: l.Size, Written: time.Unix(0, l.Written)}
}

type method = rpc.Method[request, reply]

const (
	prepareMethod method = "prepare"
	createMethod  method = "create"
	readMethod    method = "read"
	statMethod    method = "stat"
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
	// A service manager sends these signals to all processes of the service. The helper should end
	// only after its node.
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGTERM)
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

// startOrphan runs in a short-lived child of the node, and starts the helper as the node's
// grandchild. After an upgrade, the node's new program would not know of a child, which would stay
// a zombie.
func startOrphan(socket *os.File) error {
	// During an upgrade the node has descriptors that survive execve(2), such as the FUSE
	// connection of its mount. The helper must not inherit them, because a helper that hangs would
	// keep them open.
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

// serve answers one call. It ignores errors of the socket, which mean that the node has given up
// the call.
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
	if err == nil { // a failed Create may still be reading the buffer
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
	case statMethod:
		var o Object
		o, err = s.Stat(ctx, req.Name)
		r.Objects = []listed{listedOf(o)}
	case listMethod:
		var objects []Object
		objects, err = s.List(ctx, req.Name)
		for _, o := range objects {
			r.Objects = append(r.Objects, listedOf(o))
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
