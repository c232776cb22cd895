package clientlink

import (
	"bufio"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/identity"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
)

// Interval is the period at which the owner of a Conn must call Tick.
const Interval = 500 * time.Millisecond

// Lease is how long a client may be silent before others may revoke its locks.
const Lease = 10 * time.Second

// Buffer sizes in bytes.
const (
	maxQueued    = 128 << 20 // a longer queue closes the connection (CL1)
	maxBacklog   = 4 << 20   // AwaitRoom waits while the queue is longer
	batchSize    = 64 << 10  // small frames are read and written together up to this size
	writePortion = 256 << 10 // granularity at which the writer reports progress
)

// A Conn exchanges frames after the handshake. Receive and AwaitRoom must be called from one
// goroutine; the other methods are safe for concurrent use.
type Conn struct {
	nc     net.Conn
	socket syscall.RawConn // nil with TLS
	in     *bufio.Reader
	limit  int // maxQueued, except in tests

	sent    atomic.Bool  // a frame was sent since the last Tick
	waiting atomic.Bool  // the owner is waiting for the peer in Receive or AwaitRoom
	silence atomic.Int32 // ticks spent waiting since the last sign of life

	mu      sync.Mutex
	changed sync.Cond // signals a shorter queue or err
	queue   []batch   // what the writer has not taken yet
	queued  int       // bytes not yet written, including those that the writer has taken
	scratch []byte    // buffer of direct writes
	err     error     // why the connection ended
	wake    chan struct{}
	ended   chan struct{} // closed once err is set

	calls rpc.Calls[chan<- []byte] // a channel gets the reply, or is closed when the connection ends
}

// A batch is some frames. If body is set, the last frame ends with it.
type batch struct {
	frames []byte
	body   *buffers.Ref
}

// NewConn takes ownership of nc. The caller must call Close.
func NewConn(nc net.Conn) *Conn {
	c := &Conn{nc: nc, limit: maxQueued, wake: make(chan struct{}, 1), ended: make(chan struct{})}
	c.changed.L = &c.mu
	c.in = bufio.NewReaderSize(observedReader{c}, batchSize)
	if plain, ok := nc.(syscall.Conn); ok {
		c.socket, _ = plain.SyscallConn() // without it, the writer sends everything
	}
	go c.writeLoop()
	return c
}

// observedReader resets the silence whenever bytes arrive, so that a large frame on a slow link
// counts as a sign of life.
type observedReader struct{ c *Conn }

func (r observedReader) Read(p []byte) (int, error) {
	r.c.waiting.Store(true)
	n, err := r.c.nc.Read(p)
	r.c.waiting.Store(false)
	if n > 0 {
		r.c.silence.Store(0)
	}
	return n, err
}

// Receive returns the next frame other than a heartbeat or a reply. The caller owns body. After an
// error the connection is closed.
func (c *Conn) Receive() (kind Kind, body []byte, err error) {
	for {
		kind, size, err := readHeader(c.in)
		if err == nil {
			body, err = readBody(c.in, size)
		}
		if err == nil && kind == KindReply {
			err = c.onReply(body)
		}
		if err != nil {
			return 0, nil, c.Close(err)
		}
		if kind != KindHeartbeat && kind != KindReply {
			return kind, body, nil
		}
	}
}

// Send passes a frame to the socket or the queue, without blocking (CL1). It drops the frame if the
// connection has ended. The caller may reuse body at once.
func (c *Conn) Send(kind Kind, body []byte) {
	c.sent.Store(true)
	c.send(kind, body, nil)
}

// SendMessage is Send for a frame of KindRouter. It owns msg, and does not copy a large one.
func (c *Conn) SendMessage(msg *buffers.Ref) {
	c.sent.Store(true)
	if len(msg.Bytes()) > batchSize {
		c.send(KindRouter, msg.Bytes(), msg)
		return
	}
	c.send(KindRouter, msg.Bytes(), nil)
	msg.Release()
}

// send copies body, unless ref holds it.
func (c *Conn) send(kind Kind, body []byte, ref *buffers.Ref) {
	c.mu.Lock()
	defer c.mu.Unlock()
	size := headerSize + len(body)
	last := len(c.queue) - 1
	switch {
	case c.err != nil:
		return
	case c.queued+size > c.limit:
		c.closeLocked(errs.New(errs.Unavailable, "the peer does not read: %d bytes are queued", c.queued))
		return
	case ref != nil:
		c.queue = append(c.queue, batch{appendHeader(nil, kind, len(body)), ref})
	case c.queued == 0 && c.socket != nil && size <= batchSize: // saves waking the writer
		c.scratch = appendFrame(c.scratch[:0], kind, body)
		rest := c.scratch[c.tryWrite(c.scratch):]
		size = len(rest)
		if size == 0 {
			return
		}
		c.queue = append(c.queue, batch{frames: rest})
		c.scratch = nil
	case last >= 0 && c.queue[last].body == nil && len(c.queue[last].frames)+size <= batchSize:
		c.queue[last].frames = appendFrame(c.queue[last].frames, kind, body)
	default:
		c.queue = append(c.queue, batch{frames: appendFrame(make([]byte, 0, size), kind, body)})
	}
	c.queued += size
	tasks.Poke(c.wake)
}

// tryWrite writes as much of b as the socket accepts at once. It leaves errors to the writer.
func (c *Conn) tryWrite(b []byte) (n int) {
	_ = c.socket.Control(func(fd uintptr) { n, _ = unix.Write(int(fd), b) })
	return max(n, 0)
}

// writeLoop writes the queue until the connection ends.
func (c *Conn) writeLoop() {
	for range c.wake {
		c.mu.Lock()
		batches := c.queue
		c.queue = nil
		c.mu.Unlock()
		for i, b := range batches {
			batches[i] = batch{}
			err := c.write(b.frames)
			if err == nil {
				err = c.write(b.body.Bytes())
			}
			if err != nil {
				c.Close(errs.Wrap(errs.Unavailable, err, "write to the connection"))
				return
			}
			b.body.Release()
		}
	}
}

func (c *Conn) write(b []byte) error {
	for len(b) > 0 {
		n := min(len(b), writePortion)
		if err := identity.WriteGathered(c.nc, b[:n]); err != nil {
			return err
		}
		b = b[n:]
		c.mu.Lock()
		c.queued -= n
		c.changed.Broadcast()
		c.mu.Unlock()
	}
	return nil
}

// AwaitRoom blocks while the queue is long. A node calls it before each Receive, so that a client
// cannot request more than it reads. A shrinking queue counts as a sign of life.
func (c *Conn) AwaitRoom() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.queued > maxBacklog && c.err == nil {
		c.waiting.Store(true)
		c.changed.Wait()
		c.waiting.Store(false)
		c.silence.Store(0)
	}
}

// Tick sends a heartbeat if one is due. It returns for how long the peer has been silent, rounded
// down to a multiple of Interval. Time that the owner spends outside Receive and AwaitRoom does not
// count.
func (c *Conn) Tick() (silence time.Duration) {
	if !c.sent.Swap(false) {
		c.send(KindHeartbeat, nil, nil)
	}
	if !c.waiting.Load() {
		return 0
	}
	return time.Duration(c.silence.Add(1)-1) * Interval
}

// Monitor calls Tick until the connection ends, which it does once the peer has been silent for limit.
func (c *Conn) Monitor(limit time.Duration) {
	ticker := time.NewTicker(Interval)
	defer ticker.Stop()
	for {
		select {
		case <-c.ended:
			return
		case <-ticker.C:
			if c.Tick() >= limit {
				c.Close(errs.New(errs.Unavailable, "the peer is silent"))
			}
		}
	}
}

// Close ends the connection without blocking, and discards the queue. It returns the first reason
// for which the connection ended. reason must not be nil.
func (c *Conn) Close(reason error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeLocked(reason)
	return c.err
}

func (c *Conn) closeLocked(reason error) {
	if c.err != nil {
		return
	}
	c.err = reason
	c.queue = nil
	close(c.wake)
	close(c.ended)
	for _, done := range c.calls.Reset() {
		close(done)
	}
	c.changed.Broadcast()
	transport := c.nc
	if secured, ok := transport.(interface{ NetConn() net.Conn }); ok {
		transport = secured.NetConn() // closing TLS would wait to send an alert
	}
	_ = transport.Close()
}
