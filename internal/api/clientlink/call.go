package clientlink

import (
	"context"
	"encoding/binary"
	"sync"

	"dfs/internal/leaf/errs"
	"dfs/internal/rpc"
)

// MaxRequests is how many requests of one connection a node serves at once. It reads no further frames
// while another one waits.
const MaxRequests = 16

// idSize is the size of the number at the start of a request, a reply and a cancellation.
const idSize = 8

func withID(id uint64, message []byte) []byte {
	return append(binary.LittleEndian.AppendUint64(nil, id), message...)
}

func cutID(body []byte) (id uint64, message []byte, _ error) {
	if len(body) < idSize {
		return 0, nil, errs.New(errs.Invalid, "malformed frame of %d bytes", len(body))
	}
	return binary.LittleEndian.Uint64(body), body[idSize:], nil
}

// Call is the rpc.Transport of a client. Another goroutine must call Receive meanwhile. If ctx ends,
// Call cancels the handler and fails with errs.Interrupted. If the connection ends, it returns why. It
// fails with errs.TooLarge, and keeps the connection, if the node would not accept a request of this size.
func (c *Conn) Call(ctx context.Context, request []byte) ([]byte, error) {
	if err := rpc.CheckSize(request, bodyLimits[KindRequest]-idSize); err != nil {
		return nil, err
	}
	done := make(chan []byte, 1)
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		return nil, c.err
	}
	id := c.calls.Begin(done)
	c.mu.Unlock()
	c.Send(KindRequest, withID(id, request))
	select {
	case reply, ok := <-done:
		if !ok {
			return nil, c.err
		}
		return reply, nil
	case <-ctx.Done():
		c.mu.Lock()
		c.calls.Finish(id)
		c.mu.Unlock()
		c.Send(KindCancel, withID(id, nil))
		return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "wait for a reply")
	}
}

func (c *Conn) onReply(body []byte) error {
	id, reply, err := cutID(body)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	done, ok := c.calls.Finish(id)
	if ok {
		done <- reply
	}
	return nil
}

// Serve is the node's end of a connection. It passes the router's messages to onMessage, and runs handle
// on a goroutine of its own for each request. When the connection ends or onMessage fails, Serve cancels
// the handlers, waits for them and returns the reason.
func (c *Conn) Serve(ctx context.Context, handle rpc.Handler, onMessage func([]byte) error) error {
	s := &server{conn: c, handle: handle, slots: make(chan struct{}, MaxRequests)}
	defer s.running.Wait()
	for {
		c.AwaitRoom()
		kind, body, err := c.Receive()
		switch {
		case err != nil:
		case kind == KindRouter:
			err = onMessage(body)
		case kind == KindRequest:
			err = s.onRequest(ctx, body)
		case kind == KindCancel:
			err = c.onCancel(body)
		default:
			err = errs.New(errs.Invalid, "unexpected frame of kind %q", kind)
		}
		if err != nil {
			return c.Close(err)
		}
	}
}

// A server holds the requests that Conn.Serve is serving.
type server struct {
	conn    *Conn
	handle  rpc.Handler
	slots   chan struct{} // has an element for each
	running sync.WaitGroup
}

func (s *server) onRequest(ctx context.Context, body []byte) error {
	id, message, err := cutID(body)
	if err != nil {
		return err
	}
	req, err := rpc.ParseRequest(message)
	if err != nil {
		return err
	}
	s.slots <- struct{}{}
	c := s.conn
	call, err := c.accept(ctx, id)
	if err != nil {
		return err
	}
	s.running.Go(func() {
		reply := rpc.Limit(rpc.Reply(s.handle(call.Context, req)), bodyLimits[KindReply]-idSize)
		c.mu.Lock()
		c.calls.Answer(call)
		c.mu.Unlock()
		c.Send(KindReply, withID(id, reply))
		<-s.slots
	})
	return nil
}

// accept records a request. It fails if the connection has ended, because nothing would cancel the
// handler any more.
func (c *Conn) accept(ctx context.Context, id uint64) (*rpc.Incoming, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return nil, c.err
	}
	call, ok := c.calls.Accept(ctx, id)
	if !ok {
		return nil, errs.New(errs.Invalid, "two requests have the ID %d", id)
	}
	return call, nil
}

func (c *Conn) onCancel(body []byte) error {
	id, _, err := cutID(body)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls.Cancel(id)
	return nil
}
