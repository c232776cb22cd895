package socket

import (
	"bufio"
	"context"
	"io"
	"net"
	"sync"
	"syscall"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/sched"
	"dfs/internal/rpc"
)

const (
	readBuffer = 64 << 10
	// socketBuffer is the kernel's send buffer, as far as net.core.wmem_max allows.
	socketBuffer = 4 << 20
	// maxQueued is the unwritten output at which those senders wait that are able to.
	maxQueued = 4 << 20
)

// A conn is what the two ends have in common: the output, the requests that this end has sent, and
// those that it is serving. The methods with names that end in Locked require mu.
type conn struct {
	socket io.ReadWriteCloser
	raw    syscall.RawConn // nil unless socket is a Unix socket
	input  *bufio.Reader

	ctx     context.Context // ends with the connection; its cause is of kind errs.Unavailable
	cancel  context.CancelCauseFunc
	running sync.WaitGroup // the goroutines that serve requests

	mu      sync.Mutex
	changed tasks.Signal // the output or the load has shrunk, or the connection has ended
	queue   []byte       // frames to write
	spare   []byte       // the previous queue, for reuse
	writing bool         // a goroutine is writing, and will go on until queue is empty

	calls    rpc.Calls[request]
	sent     load
	received load
}

// A request awaits its outcome. complete is called once, without mu, and does not block.
type request struct {
	charge
	complete func(response []byte, err error)
}

func newConn(socket io.ReadWriteCloser) *conn {
	c := &conn{socket: socket}
	input := io.Reader(socket)
	if unix, ok := socket.(*net.UnixConn); ok {
		c.raw, _ = unix.SyscallConn()         // fails only for a nil socket
		_ = unix.SetWriteBuffer(socketBuffer) // an optimization
		input = sched.File{RawConn: c.raw}
	}
	c.input = bufio.NewReaderSize(input, readBuffer)
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c
}

// end ends the connection. The goroutine that reads it then calls abandon.
func (c *conn) end(cause error) {
	c.cancel(errs.New(errs.Unavailable, "the session has ended: %v", cause))
	c.socket.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.changed.Broadcast()
}

// abandon fails the pending requests of a connection that has ended (SK2).
func (c *conn) abandon() {
	c.mu.Lock()
	pending := c.calls.Reset()
	c.queue = nil
	c.spare = nil
	c.mu.Unlock()
	for _, r := range pending {
		r.complete(nil, context.Cause(c.ctx))
	}
}

// awaitLocked waits until cond holds. It fails if ctx or the connection ends.
func (c *conn) awaitLocked(ctx context.Context, cond func() bool) error {
	var runtime *tasks.Scheduler
	if err := runtime.Until(ctx, &c.mu, &c.changed, func() bool { return c.ctx.Err() != nil || cond() }); err != nil {
		return err
	}
	if c.ctx.Err() != nil {
		return context.Cause(c.ctx)
	}
	return nil
}

func (c *conn) hasRoomLocked() bool { return len(c.queue) < maxQueued }

// queueLocked adds a frame to the output, and returns the size of its body. The caller must see to
// it that the output is flushed.
func (c *conn) queueLocked(k kind, id uint64, encode func([]byte) []byte) int {
	if c.ctx.Err() != nil {
		return 0
	}
	before := len(c.queue)
	c.queue = appendFrame(c.queue, k, id, encode)
	return len(c.queue) - before - headerSize
}

// flushLocked writes as much of the output as the socket takes at once, and leaves the rest to
// another goroutine. It releases mu meanwhile.
func (c *conn) flushLocked() {
	if c.writing || len(c.queue) == 0 {
		return
	}
	if c.raw == nil {
		c.flushLaterLocked()
		return
	}
	c.writing = true
	out := c.takeLocked()
	written := 0
	c.mu.Unlock()
	_ = c.raw.Write(func(fd uintptr) bool { // drain meets any error again
		n, _ := sched.Write(int(fd), out)
		written = max(n, 0)
		return true
	})
	c.mu.Lock()
	if written < len(out) || len(c.queue) > 0 {
		go c.drain(out, written)
		return
	}
	c.spare = out
	c.writing = false
}

// flushLaterLocked leaves all of the output to another goroutine.
func (c *conn) flushLaterLocked() {
	if !c.writing {
		c.writing = true
		go c.drain(c.spare, len(c.spare))
	}
}

// takeLocked empties the queue and returns its contents.
func (c *conn) takeLocked() []byte {
	out := c.queue
	c.queue = c.spare[:0]
	c.spare = nil
	if len(out) >= maxQueued {
		c.changed.Broadcast()
	}
	return out
}

// drain writes the rest of out, and then the queue until that is empty.
func (c *conn) drain(out []byte, written int) {
	for ; ; written = 0 {
		if written < len(out) {
			if _, err := c.socket.Write(out[written:]); err != nil {
				c.end(err)
				return
			}
		}
		c.mu.Lock()
		c.spare = out
		if len(c.queue) == 0 {
			c.writing = false
			c.mu.Unlock()
			return
		}
		out = c.takeLocked()
		c.mu.Unlock()
	}
}

// startLocked queues a request whose body is head and data, once the limits allow it.
func (c *conn) startLocked(ctx context.Context, k kind, head, data []byte, complete func([]byte, error)) (uint64, error) {
	size := len(head) + len(data)
	if size > maxBody {
		return 0, errs.New(errs.TooLarge, "a request of %d bytes exceeds the limit of %d", size, maxBody)
	}
	r := request{chargeFor(k, size), complete}
	if err := c.awaitLocked(ctx, func() bool { return c.sent.fits(r.charge) && c.hasRoomLocked() }); err != nil {
		return 0, err
	}
	id := c.calls.Begin(r)
	c.sent.add(r.charge)
	c.queueLocked(k, id, concat(head, data))
	return id, nil
}

// start is startLocked, and sends the request.
func (c *conn) start(ctx context.Context, k kind, head, data []byte, complete func([]byte, error)) (uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	id, err := c.startLocked(ctx, k, head, data, complete)
	c.flushLocked()
	return id, err
}

// roundTrip sends a request and waits for its response.
func (c *conn) roundTrip(ctx context.Context, k kind, head, data []byte) ([]byte, error) {
	var response []byte
	var failure error
	done := make(chan struct{})
	id, err := c.start(ctx, k, head, data, func(b []byte, err error) {
		response = b
		failure = err
		close(done)
	})
	if err != nil {
		return nil, err
	}
	select {
	case <-done:
		return response, failure
	case <-ctx.Done():
		// The request stays in calls, because it counts toward the load until the other end answers.
		c.mu.Lock()
		defer c.mu.Unlock()
		c.queueLocked(kindCancel, id, concat())
		c.flushLocked()
		return nil, tasks.Interrupted(ctx)
	}
}

// onOutcome completes a request with a reply or a failure. It keeps the frame's body.
func (c *conn) onOutcome(f frame) error {
	c.mu.Lock()
	r, ok := c.calls.Finish(f.id)
	c.sent.remove(r.charge)
	c.changed.Broadcast()
	c.mu.Unlock()
	switch {
	case !ok:
		return errMalformed
	case f.kind == kindFailure:
		r.complete(nil, rpc.ParseError(f.body))
	default:
		r.complete(f.body, nil)
	}
	return nil
}

// admitLocked accounts for a request of the other end.
func (c *conn) admitLocked(f frame) (charge, error) {
	cost := chargeFor(f.kind, len(f.body))
	if !c.received.fits(cost) || c.calls.IsServing(f.id) {
		return charge{}, errs.New(errs.Invalid, "too many requests, or two with one ID")
	}
	c.received.add(cost)
	return cost, nil
}

// serve runs fn on a new goroutine, and ends the request in f with its result.
func (c *conn) serve(f frame, fn func(context.Context) ([]byte, error)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	cost, err := c.admitLocked(f)
	if err != nil {
		return err
	}
	call, _ := c.calls.Accept(c.ctx, f.id) // admitLocked has checked the ID
	c.running.Go(func() {
		k, body := outcome(fn(call.Context))
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.awaitLocked(c.ctx, c.hasRoomLocked) == nil {
			c.calls.Answer(call)
			c.received.remove(cost)
			c.queueLocked(k, call.ID, body)
			c.flushLocked()
		}
	})
	return nil
}

// onCancel cancels a request, unless it has ended.
func (c *conn) onCancel(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls.Cancel(id)
}
