package tcp

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fabric"
)

// readBufferSize is the size of the per-connection buffer for bytes that are not read directly into
// a region.
const readBufferSize = 64 << 10

// maxTLSRecord is the most that one read of a TLS connection returns. A shorter read usually means
// that no more input is pending.
const maxTLSRecord = 16 << 10

var (
	errReplaced = errors.New("replaced by a newer connection")
	errClosed   = errors.New("closed by this node")
)

// conn is an established connection. The goroutine in peer.run reads it or hands it to a poller. A
// writer goroutine sends the data that Flush could not send without blocking.
type conn struct {
	p *peer
	transport

	writeTimedOut atomic.Bool // a write got ETIMEDOUT, which the kernel reports only once
	once          sync.Once
	err           error         // why the connection ended; set before dead is closed
	dead          chan struct{} // closed when shutdown starts
	done          chan struct{} // closed after shutdown has finished and Down has returned

	// next accumulates queued frames. busy is the send token: only the goroutine that set it may
	// send cur (K1). The fields in this group are guarded by p.mu.
	next       *batch
	busy       bool
	overflowed bool          // the queue exceeded Config.MaxQueued
	idle       chan struct{} // if not nil, closed when the token is released

	// cur is the batch being sent. The token holder owns it.
	cur  *batch
	kick chan struct{} // passes the token to the writer goroutine
}

// transport is the byte stream under a conn. I/O uses nc, which may wrap base in TLS. Shutdown
// closes base, because closing a TLS connection writes to it and may block.
type transport struct {
	nc, base net.Conn
	wire     *wire // between nc and base, if nc wraps a socket

	// These replace nc and base if that is a socket.
	sock    *socket
	secured *secured // nil for a plain socket
}

// write sends as much of b as sock takes without blocking, or all of b if wait is set. It reports
// whether all of b has been sent.
func (l *transport) write(b *batch, wait bool) (done bool, err error) {
	if l.secured != nil {
		return l.secured.write(b, wait)
	}
	err = l.sock.write(b, wait)
	return err == nil && b.done(), err
}

// read passes the input that sock has to d; see socket.read.
func (l *transport) read(d *decoder, buf []byte) (n int, drained bool, err error) {
	if l.secured != nil {
		return l.secured.read(d, buf)
	}
	return l.sock.read(d, buf)
}

// newConn takes ownership of l. The caller must call free once reading has stopped.
func newConn(p *peer, l transport) *conn {
	switch s := detach(l.base, p.f.cfg.DeadAfter); {
	case s != nil && l.wire != nil:
		l = transport{sock: s, secured: newSecured(l.nc, l.wire, s)}
	case s != nil:
		l = transport{sock: s}
	}
	return &conn{
		p: p, transport: l,
		dead: make(chan struct{}), done: make(chan struct{}),
		next: &batch{}, cur: &batch{},
		kick: make(chan struct{}, 1),
	}
}

// free shuts the connection down if necessary and releases its descriptor.
func (c *conn) free() {
	c.fail(errClosed)
	if c.sock != nil {
		c.sock.free()
	}
}

// fail shuts the connection down; the first error wins. When it returns, no system call on the
// socket is in progress: Close waits for them, and concurrent callers wait in once.Do.
func (c *conn) fail(err error) {
	c.once.Do(func() {
		for _, closeErr := range []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE} {
			if errors.Is(err, closeErr) {
				err = fabric.ErrPeerClosed
			}
		}
		c.err = err
		close(c.dead)
		if c.sock != nil {
			_ = c.sock.Close()
		} else {
			_ = c.base.Close()
		}
	})
}

// readLoop processes incoming frames until the connection breaks.
func (c *conn) readLoop() error {
	f := c.p.f
	d := &decoder{regions: &f.regions, discarded: &f.discarded}
	d.onMessage = func(msg []byte) { f.cfg.Events.Message(c.p.id, msg) }
	d.onWritten = func(region fabric.RegionID) { f.cfg.Events.Written(c.p.id, region) }
	buf := make([]byte, readBufferSize)
	next := func() (n int, drained bool, err error) {
		n, err = c.nc.Read(buf)
		if n > 0 {
			err = errors.Join(d.consume(buf[:n]), err)
		}
		return n, n < maxTLSRecord, err
	}
	if c.sock != nil {
		next = func() (int, bool, error) { return c.read(d, buf) }
	}
	for { // the first read also takes what TLS has buffered during the handshake
		n, drained, err := next()
		c.countReceived(n)
		f.notify(d.takeLanded(), drained)
		switch {
		case err != nil:
			return err
		case c.sock != nil && f.cfg.MessageMayBlock:
			c.sock.await(unix.POLLIN, -1)
		case c.sock != nil:
			return f.pollerOf(c.p.id).read(c, d, buf)
		}
	}
}

// countReceived adds n bytes to the receive counters.
func (c *conn) countReceived(n int) {
	c.p.f.received.Add(uint64(n))
	c.p.received.Add(uint64(n))
}

// writeLoop is the writer goroutine. Each time it receives the token, it sends cur and then any
// frames queued in the meantime.
func (c *conn) writeLoop() {
	var out *bufio.Writer
	if c.sock == nil {
		out = bufio.NewWriterSize(c.nc, 64<<10)
	}
	for {
		select {
		case <-c.kick:
		case <-c.dead:
			return
		}
		for more := true; more; {
			var err error
			if c.sock != nil {
				_, err = c.write(c.cur, true)
			} else {
				err = writePieces(out, c.cur)
			}
			if err != nil {
				c.failAfterLinger(c.recordTimeout(err))
				return
			}
			more = c.finishBatch()
		}
	}
}

// failAfterLinger fails the connection after a write error. It first gives the reader up to
// lingerTimeout, because the peer may have sent final messages before closing.
func (c *conn) failAfterLinger(err error) {
	select {
	case <-c.dead:
	case <-time.After(lingerTimeout):
		c.fail(err)
	}
}

// recordTimeout sets writeTimedOut if the write error err is a timeout. It returns err.
func (c *conn) recordTimeout(err error) error {
	if errors.Is(err, syscall.ETIMEDOUT) {
		c.writeTimedOut.Store(true)
	}
	return err
}

// cause returns the error that ended the connection. If a write consumed the kernel's ETIMEDOUT,
// the reader sees only end of file, which must not be reported as a close by the peer.
func (c *conn) cause() error {
	if errors.Is(c.err, fabric.ErrPeerClosed) && c.writeTimedOut.Load() {
		return syscall.ETIMEDOUT
	}
	return c.err
}

// writePieces sends a batch through a net.Conn. Buffering merges short pieces, which would
// otherwise cost one TLS record each.
func writePieces(out *bufio.Writer, b *batch) error {
	for !b.done() {
		p := b.unsent(0)
		if _, err := out.Write(p); err != nil {
			return err
		}
		b.advance(len(p))
	}
	return out.Flush()
}

// finishBatch is called by the token holder after sending cur. If more frames are queued, it moves
// them to cur and returns true. Otherwise it releases the token.
func (c *conn) finishBatch() (more bool) {
	c.p.f.sent.Add(uint64(c.cur.size))
	c.cur.reset()
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	c.busy = false
	if c.acquireTokenLocked() {
		return true
	}
	if c.idle != nil {
		close(c.idle)
		c.idle = nil
	}
	return false
}

// drain waits until all flushed data is written to the socket, the connection fails, or timeout is
// closed.
func (c *conn) drain(timeout <-chan struct{}) {
	c.p.mu.Lock()
	if !c.busy {
		c.p.mu.Unlock()
		return
	}
	idle := make(chan struct{})
	c.idle = idle
	c.p.mu.Unlock()
	select {
	case <-idle:
	case <-c.dead:
	case <-timeout:
	}
}

// acquireTokenLocked takes the send token and moves the queued frames to cur. It returns false if
// nothing is queued, or if the token is held, in which case the holder will send the frames. The
// caller holds p.mu.
func (c *conn) acquireTokenLocked() bool {
	if c.busy || c.next.empty() {
		return false
	}
	c.busy = true
	c.cur, c.next = c.next, c.cur
	return true
}

// flush sends as much of cur as it can without blocking (K2) and leaves the rest to the writer
// goroutine. The caller holds the token.
func (c *conn) flush() {
	// Closing the socket may block, so errors are left for the writer goroutine to hit again.
	if c.sock != nil {
		if done, err := c.write(c.cur, false); c.recordTimeout(err) == nil && done && !c.finishBatch() {
			return
		}
	}
	c.kick <- struct{}{} // cannot block: there is only one token
}

// checkOverflowLocked reports whether the queue has exceeded Config.MaxQueued, and if so fails the
// connection in the background. The result is sticky, so that no frame follows a dropped one (F5).
func (c *conn) checkOverflowLocked() bool {
	if !c.overflowed && len(c.next.buf) > c.p.f.cfg.MaxQueued {
		c.overflowed = true
		go c.fail(fmt.Errorf("peer is too slow: %d bytes are queued", len(c.next.buf)))
	}
	return c.overflowed
}
