package control

import (
	"context"
	"net"
	"sync"
	"time"
)

// SocketName is the socket's name in the data directory.
const SocketName = "control.sock"

// Timeout bounds a local request, and LongTimeout a request that needs a quorum (C3).
const (
	Timeout     = 5 * time.Second
	LongTimeout = time.Minute
)

// maxClients bounds concurrent requests (C3).
const maxClients = 32

// Handler answers a request. It may be called by several goroutines.
type Handler func(ctx context.Context, req Request) (Response, error)

// Server answers on the socket of one data directory.
type Server struct {
	listener *Listener
	handle   Handler
	slots    chan struct{}
	running  sync.WaitGroup
	cancel   context.CancelFunc
	ctx      context.Context
}

// Serve listens on the control socket until Close, replacing a stale socket. The caller must hold
// the lock of the data directory.
func Serve(data string, handle Handler) (*Server, error) {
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
	req, err := DecodeRequest(conn)
	var resp Response
	if err == nil {
		timeout := commands[req.Command] // expire before the client does, so it learns the cause
		ctx, cancel := context.WithTimeout(s.ctx, timeout-timeout/10)
		resp, err = s.handle(ctx, req)
		cancel()
	}
	if err != nil {
		resp = failure(err)
	}
	conn.SetWriteDeadline(time.Now().Add(Timeout))
	encodeLine(conn, resp)
}
