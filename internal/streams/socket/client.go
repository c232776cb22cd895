package socket

import (
	"context"
	"errors"
	"io"

	"dfs/internal/api/control"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/rpc"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// Dialer returns a Dialer for the node that runs on a data directory. Besides the errors of the
// node's own Dialer, it fails like control.Dial, and with errs.NotSupported if the release of this
// program is too old or too new for the node.
func Dialer(data string) session.Dialer {
	return func(ctx context.Context, handler session.Handler) (session.Session, error) {
		socket, err := control.Dial(ctx, data, Name)
		if err != nil {
			return nil, err
		}
		return Open(ctx, socket, handler)
	}
}

// Open opens a session on a connection whose other end calls ServeConn. It takes ownership of socket.
func Open(ctx context.Context, socket io.ReadWriteCloser, handler session.Handler) (session.Session, error) {
	c := newClient(socket, handler)
	go c.run()
	hello := encodeHello(dataformat.Self(), handler != nil)
	self, err := c.roundTrip(ctx, kindHello, hello, nil)
	if err == nil {
		c.self, err = rpc.Unmarshal[streams.MemberID](self)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// A client is the program's end of a session.
type client struct {
	*conn
	self    streams.MemberID
	handler session.Handler
	cursors cursors // guarded by mu
}

func newClient(socket io.ReadWriteCloser, handler session.Handler) *client {
	return &client{conn: newConn(socket), handler: handler, cursors: cursors{
		all: make(map[uint64]*cursor), idle: make(map[place]*cursor),
	}}
}

// run reads the connection until it ends. It never waits for anything else, so the server may stop
// reading while its output is full.
func (c *client) run() {
	defer c.abandon()
	for {
		f, err := readFrame(c.input, nil)
		if err == nil {
			err = c.dispatch(f)
		}
		if errors.Is(err, io.EOF) {
			err = errors.New("the node has stopped")
		}
		if err != nil {
			c.end(err)
			return
		}
	}
}

func (c *client) dispatch(f frame) error {
	switch {
	case f.kind == kindReply, f.kind == kindFailure:
		return c.onOutcome(f)
	case f.kind == kindEntries:
		return c.onEntries(f)
	case f.kind == kindCancel:
		c.onCancel(f.id)
		return nil
	case f.kind == kindHandle && c.handler != nil:
		request := f.body
		return c.serve(f, func(ctx context.Context) ([]byte, error) { return c.handler(ctx, request) })
	}
	return errMalformed
}

func (c *client) Self() streams.MemberID { return c.self }
func (c *client) Done() <-chan struct{}  { return c.ctx.Done() }
func (c *client) Close()                 { c.end(errors.New("it was closed")) }

func (c *client) Submit(ctx context.Context, op *streams.Op, data []byte, done func(streams.Result, error)) error {
	_, err := c.start(ctx, kindSubmit, codec.AppendBytes(nil, op.Encode()), data, func(reply []byte, err error) {
		if err != nil {
			done(streams.Result{}, err)
			return
		}
		done(streams.DecodeResult(reply))
	})
	return err
}

func (c *client) Call(ctx context.Context, to streams.MemberID, request []byte) ([]byte, error) {
	return c.roundTrip(ctx, kindCall, streams.AppendMemberID(nil, to), request)
}
