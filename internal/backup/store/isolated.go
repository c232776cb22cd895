package store

import (
	"context"
	"io"
	"net"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
)

// OpenIsolated is Open for a process that must be able to exit or to upgrade itself while a directory hangs; see
// helper.go. The program must call HelperMain if it is started as HelperName.
func OpenIsolated(l Location) (Store, error) {
	if !l.IsDir() {
		return Open(l)
	}
	return isolated{location: l}, nil
}

// An isolated is a directory that the helper reads and writes.
type isolated struct {
	location Location
	marker   *Marker
}

func (s isolated) Location() Location { return s.location }

func (s isolated) Require(m Marker) Store { return isolated{s.location, &m} }

func (s isolated) Prepare(ctx context.Context) error {
	_, _, err := s.call(ctx, prepareMethod, "", nil)
	return err
}

func (s isolated) Create(ctx context.Context, name string, data []byte, pace Pace) error {
	for portion := range slices.Chunk(data, portionSize) {
		if pace == nil {
			break
		}
		if err := pace(ctx, len(portion)); err != nil {
			return s.fail(ctx, createMethod, name, err)
		}
	}
	_, _, err := s.call(ctx, createMethod, name, data)
	return err
}

func (s isolated) Read(ctx context.Context, o Object) ([]byte, error) {
	_, object, err := s.call(ctx, readMethod, o.Name, nil)
	return object, err
}

func (s isolated) Probe(context.Context, Object) error { return nil }

func (s isolated) Stat(ctx context.Context, name string) (Object, error) {
	r, _, err := s.call(ctx, statMethod, name, nil)
	if err != nil {
		return Object{}, err
	}
	return r.Objects[0].object(), nil
}

func (s isolated) List(ctx context.Context, prefix string) (objects []Object, _ error) {
	r, _, err := s.call(ctx, listMethod, prefix, nil)
	for _, o := range r.Objects {
		objects = append(objects, o.object())
	}
	return objects, err
}

func (s isolated) Dirs(ctx context.Context) ([]string, error) {
	r, _, err := s.call(ctx, dirsMethod, "", nil)
	return r.Dirs, err
}

func (s isolated) Delete(ctx context.Context, name string) error {
	_, _, err := s.call(ctx, deleteMethod, name, nil)
	return err
}

// call runs a method in the helper, which gives up by itself if the directory does not answer.
func (s isolated) call(ctx context.Context, m method, name string, data []byte) (reply, []byte, error) {
	req := request{Target: s.location.Target, Marker: s.marker, Name: name, Bytes: len(data)}
	r, object, err := exchange(ctx, m, req, data)
	switch {
	case err != nil:
		return reply{}, nil, s.fail(ctx, m, name, errs.Wrap(errs.Unavailable, err, "ask the process %s", HelperName))
	case len(r.Failure) > 0:
		return reply{}, nil, helperError{rpc.ParseError(r.Failure), r.Sentinel}
	}
	return r, object, nil
}

// fail describes an error that does not come from the helper.
func (s isolated) fail(ctx context.Context, m method, name string, err error) error {
	if ctx.Err() != nil {
		err = tasks.Interrupted(ctx)
	}
	return errs.Wrap(errs.KindOf(err), err, "%s %s", m, s.location.URL(name))
}

// A helperError is the error of a method in the helper.
type helperError struct {
	error
	sentinel int // see reply
}

func (e helperError) Unwrap() error { return e.error }

func (e helperError) Is(target error) bool { return e.sentinel >= 0 && target == sentinels[e.sentinel] }

func exchange(ctx context.Context, m method, req request, data []byte) (r reply, object []byte, _ error) {
	conn, theirs, err := socketPair(unix.SOCK_STREAM)
	if err != nil {
		return r, nil, err
	}
	defer conn.Close()
	defer theirs.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	if _, err := detach(ctx, link.threads, func() (any, error) { return nil, link.send(theirs) }); err != nil {
		return r, nil, err
	}
	// While this process has the helper's end open too, the death of the helper would not end the
	// call.
	theirs.Close()
	_ = conn.SetWriteBuffer(stepSize) // only for speed
	if _, err := (&net.Buffers{rpc.Frame(m.Request(req)), data}).WriteTo(conn); err != nil {
		return r, nil, err
	}
	r, err = m.Receive(conn, maxMessage, nil)
	if err != nil {
		return r, nil, err
	}
	object = make([]byte, r.Bytes)
	_, err = io.ReadFull(conn, object)
	return r, object, err
}

// link leads to the one helper of this process.
var link = helperLink{threads: newThreads()}

type helperLink struct {
	threads threads

	mu    sync.Mutex
	calls *net.UnixConn // nil until the first call
}

// send passes the socket of a call to the helper. It starts a helper if none is running.
func (l *helperLink) send(socket *os.File) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	// Control keeps the descriptor valid if the caller gives up and closes the socket.
	if closed := raw.Control(func(fd uintptr) { err = l.sendRights(unix.UnixRights(int(fd))) }); closed != nil {
		return closed
	}
	return err
}

func (l *helperLink) sendRights(rights []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.calls != nil {
		if _, _, err := l.calls.WriteMsgUnix([]byte{0}, rights, nil); err == nil {
			return nil
		}
		l.calls.Close()
	}
	calls, theirs, err := socketPair(unix.SOCK_SEQPACKET)
	if err != nil {
		return err
	}
	defer theirs.Close()
	l.calls = calls
	starter, err := startHelper(theirs)
	if err == nil {
		err = starter.Wait()
	}
	if err == nil {
		_, _, err = l.calls.WriteMsgUnix([]byte{0}, rights, nil)
	}
	return err
}

func socketPair(kind int) (ours *net.UnixConn, theirs *os.File, _ error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	ours, err = unixConn(os.NewFile(uintptr(pair[0]), HelperName))
	if err != nil {
		unix.Close(pair[1])
		return nil, nil, err
	}
	return ours, os.NewFile(uintptr(pair[1]), HelperName), nil
}
