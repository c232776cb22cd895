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
	c.lastID++
	id := c.lastID
	c.pending[id] = done
	c.mu.Unlock()
	defer c.takePending(id)
	c.Send(KindRequest, withID(id, request))
	select {
	case reply := <-done:
		return reply, nil
	case <-ctx.Done():
		c.Send(KindCancel, withID(id, nil))
		return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "wait for a reply")
	case <-c.ended:
	}
	select {
	case reply := <-done: // the node has answered, and then hung up
		return reply, nil
	default:
		return nil, c.err
	}
}

// takePending ends the wait for a reply. It returns nil if that has ended before.
func (c *Conn) takePending(id uint64) chan<- []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	done := c.pending[id]
	delete(c.pending, id)
	return done
}

func (c *Conn) onReply(body []byte) error {
	id, reply, err := cutID(body)
	if done := c.takePending(id); done != nil {
		done <- reply
	}
	return err
}

// Serve is the node's end of a connection. It passes the router's messages to onMessage, and runs handle
// on a goroutine of its own for each request. When the connection ends or onMessage fails, Serve cancels
// the handlers, waits for them and returns the reason.
func (c *Conn) Serve(ctx context.Context, handle rpc.Handler, onMessage func([]byte) error) error {
	s := &server{conn: c, handle: handle, slots: make(chan struct{}, MaxRequests)}
	defer s.running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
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
			err = s.onCancel(body)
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
	cancels sync.Map      // their context.CancelFuncs by ID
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
	ctx, cancel := context.WithCancel(ctx)
	s.cancels.Store(id, cancel)
	s.running.Go(func() {
		reply := withID(id, rpc.Limit(rpc.Reply(s.handle(ctx, req)), bodyLimits[KindReply]-idSize))
		s.cancels.Delete(id)
		cancel()
		s.conn.Send(KindReply, reply)
		<-s.slots
	})
	return nil
}

func (s *server) onCancel(body []byte) error {
	id, _, err := cutID(body)
	if cancel, ok := s.cancels.Load(id); ok {
		cancel.(context.CancelFunc)()
	}
	return err
}
