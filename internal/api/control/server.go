package control

import (
	"context"
	"net"
	"sync"
	"time"

	"dfs/internal/rpc"
)

// SocketName is the socket's name in the data directory.
const SocketName = "control.sock"

// Timeout bounds a local request, and LongTimeout a request that needs a quorum.
const (
	Timeout     = 5 * time.Second
	LongTimeout = time.Minute
)

// maxClients bounds concurrent requests.
const maxClients = 32

// Maximum message sizes in bytes.
const (
	MaxRequest  = 4 << 20
	MaxResponse = 4 << 20
)

// Handle adds the command's handler to mux. Its context expires before the caller gives up, so that the
// caller learns the cause.
func (c Command[Req, Reply]) Handle(mux rpc.Mux, fn func(context.Context, Req) (Reply, error)) {
	c.method.Handle(mux, func(ctx context.Context, req Req) (Reply, error) {
		ctx, cancel := context.WithTimeout(ctx, c.timeout-c.timeout/10)
		defer cancel()
		return fn(ctx, req)
	})
}

// Server answers on the socket of one data directory.
type Server struct {
	listener *Listener
	handle   rpc.Handler
	slots    chan struct{}
	running  sync.WaitGroup
	cancel   context.CancelFunc
	ctx      context.Context
}

// Serve listens on the control socket until Close, replacing a stale socket. The caller must hold
// the lock of the data directory.
func Serve(data string, handle rpc.Handler) (*Server, error) {
	listener, err := Listen(data, SocketName)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{listener: listener, handle: handle, slots: make(chan struct{}, maxClients), ctx: ctx, cancel: cancel}
	s.running.Go(s.accept)
	return s, nil
}

// Close stops listening and waits for requests in flight.
func (s *Server) Close() error {
	s.cancel()
	err := s.listener.Close()
	s.running.Wait()
	return err
}

func (s *Server) accept() {
	for {
		conn, ok := s.listener.Accept()
		if !ok {
			return
		}
		select {
		case s.slots <- struct{}{}:
			s.running.Go(func() {
				defer func() { <-s.slots }()
				s.exchange(conn)
			})
		case <-s.ctx.Done():
			conn.Close()
			return
		}
	}
}

// exchange answers one request.
func (s *Server) exchange(conn *net.UnixConn) {
	defer conn.Close()
	if conn.SetReadDeadline(time.Now().Add(Timeout)) != nil {
		return
	}
	// Close interrupts only reads, so the response to a stop request is still sent.
	defer context.AfterFunc(s.ctx, func() { conn.SetReadDeadline(time.Unix(1, 0)) })()
	var reply any
	req, err := rpc.ReadRequest(conn, MaxRequest)
	if err == nil {
		reply, err = s.handle(s.ctx, req)
	}
	conn.SetWriteDeadline(time.Now().Add(Timeout))
	rpc.Write(conn, rpc.Limit(rpc.Reply(reply, err), MaxResponse))
}
