package socket

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/rpc"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// maxSessions bounds the connections to a server (SK3).
const maxSessions = 1024

// A Server offers sessions on the socket of a data directory.
type Server struct {
	listener *control.Listener
	dial     session.Dialer
	sessions atomic.Int32
	ctx      context.Context
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

// Serve listens until Close, replacing a stale socket, and opens a session with dial for each
// connection. The caller must hold the lock of the data directory.
func Serve(data string, dial session.Dialer) (*Server, error) {
	listener, err := control.Listen(data, Name)
	if err != nil {
		return nil, err
	}
	s := &Server{listener: listener, dial: dial}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.running.Go(func() {
		for socket, ok := listener.Accept(); ok; socket, ok = listener.Accept() {
			s.running.Go(func() { s.run(socket) })
		}
	})
	return s, nil
}

// Close removes the socket, ends all sessions and waits for their requests.
func (s *Server) Close() error {
	err := s.listener.Close()
	s.cancel()
	s.running.Wait()
	return err
}

// An agent is the node's end of a session. It executes the requests of one client.
type agent struct {
	*conn
	session  session.Session
	handlers rpc.Mux // for kindRequest

	// Guarded by mu.
	backlog []submission // those that wait for the session, oldest first
	feeds   map[uint64]*feed
}

// run serves a connection until it ends.
func (s *Server) run(socket *net.UnixConn) {
	defer s.sessions.Add(-1)
	dial := s.dial
	if s.sessions.Add(1) > maxSessions {
		dial = func(context.Context, session.Handler) (session.Session, error) {
			return nil, errs.New(errs.Unavailable, "the node already has %d sessions", maxSessions)
		}
	}
	ServeConn(s.ctx, socket, dial)
}

// ServeConn serves one session, which it opens with dial, until that, socket or ctx ends. It then closes
// socket.
func ServeConn(ctx context.Context, socket io.ReadWriteCloser, dial session.Dialer) {
	a := &agent{conn: newConn(socket), feeds: make(map[uint64]*feed)}
	defer context.AfterFunc(ctx, func() { a.end(ctx.Err()) })()
	err := a.greet(dial)
	if err == nil {
		a.running.Go(func() {
			select {
			case <-a.session.Done():
				a.end(errors.New("the node has ended it"))
			case <-a.ctx.Done():
			}
			a.session.Close()
		})
		err = a.receive()
	}
	a.end(err)
	a.abandon()
	a.running.Wait()
}

// greet answers the client's hello, and opens the session.
func (a *agent) greet(dial session.Dialer) error {
	timeout := time.AfterFunc(control.Timeout, func() { a.end(errors.New("the client has sent no hello")) })
	f, err := readFrame(a.input, nil)
	timeout.Stop()
	if err != nil {
		return err
	}
	var self []byte
	if err = a.open(f, dial); err == nil {
		self = rpc.Marshal(a.session.Self())
		a.handlers = handlersFor(a.session)
	}
	k, body := outcome(self, err)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.queueLocked(k, f.id, body)
	a.flushLocked() // an empty Unix socket takes the frame before a failure closes it
	return err
}

func (a *agent) open(hello frame, dial session.Dialer) (err error) {
	d := codec.NewDecoder(hello.body)
	d.Require(hello.kind == kindHello)
	if err := rpc.BuildOf(d.Bytes(d.Len())).CheckClient("the program", dataformat.Current); err != nil {
		return hint.Add(err, "build the program with the release of dfs that the node runs")
	}
	var handler session.Handler
	if d.Bool() {
		handler = a.handle
	}
	if err = finish(&d); err == nil {
		a.session, err = dial(a.ctx, handler)
	}
	return err
}

// handle passes a call to the client's Handler.
func (a *agent) handle(ctx context.Context, request []byte) ([]byte, error) {
	response, err := a.roundTrip(ctx, kindHandle, request, nil)
	if err != nil && a.ctx.Err() != nil {
		return nil, errs.New(errs.Moved, "the session that was called has ended")
	}
	return response, err
}

// receive executes frames until the connection fails. It pauses while the client does not read (SK3).
func (a *agent) receive() error {
	var buf []byte
	for {
		f, err := readFrame(a.input, buf)
		if err != nil {
			return err
		}
		buf = f.body
		if err := a.dispatch(f); err != nil {
			return err
		}
		a.mu.Lock()
		err = a.awaitLocked(a.ctx, a.hasRoomLocked)
		a.mu.Unlock()
		if err != nil {
			return err
		}
	}
}

// dispatch executes a frame without blocking, and does not keep its body.
func (a *agent) dispatch(f frame) error {
	switch f.kind {
	case kindSubmit:
		return a.onSubmit(f)
	case kindCredit:
		return a.onCredit(f)
	case kindCancel:
		a.onCancel(f.id)
		return nil
	}
	f.body = bytes.Clone(f.body)
	if f.kind == kindReply || f.kind == kindFailure {
		return a.onOutcome(f)
	}
	d := codec.NewDecoder(f.body)
	execute := a.decode(f, &d)
	if execute == nil {
		return errMalformed
	}
	if !d.Done() { // the client does not check names
		execute = func(context.Context) ([]byte, error) {
			return nil, errs.New(errs.Invalid, "invalid name of a stream, or malformed request")
		}
	}
	return a.serve(f, execute)
}

// decode reads the arguments of a request, and returns the function that executes it. It returns nil
// for an unknown kind.
func (a *agent) decode(f frame, d *codec.Decoder) func(context.Context) ([]byte, error) {
	switch f.kind {
	case kindFollow:
		var feed *feed
		if at, eager := (place{streams.ReadID(d), streams.ReadPosition(d)}), d.Bool(); d.Done() {
			feed = a.newFeed(f.id, at, eager) // now, because the next frame may be its credit
		}
		return func(ctx context.Context) ([]byte, error) { return nil, a.follow(ctx, feed) }
	case kindRequest:
		request := d.Take(d.Len())
		return func(ctx context.Context) ([]byte, error) {
			return rpc.Reply(a.handlers.ServeMessage(ctx, request)), nil
		}
	case kindCall:
		to := streams.ReadMemberID(d)
		request := d.Take(d.Len())
		return func(ctx context.Context) ([]byte, error) { return a.session.Call(ctx, to, request) }
	}
	return nil
}
