package tcp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// peer is the state for another node, connected or not. It outlives RemovePeer so that its fence is
// preserved (F5).
type peer struct {
	f  *Fabric
	id ids.NodeID

	// dirty is set while the peer is in Fabric.dirty. Only the owner's goroutine uses it.
	dirty bool

	received atomic.Uint64 // total bytes received from the peer

	mu       sync.Mutex
	addr     string
	ctx      context.Context // cancelled by RemovePeer and Close
	cancel   context.CancelFunc
	fence    fabric.Fence
	conn     *conn  // the active connection; nil if disconnected
	newest   *conn  // the newest connection; it may be waiting for older ones to end (K5)
	lastErr  string // last connection error, to suppress repeated log lines
	lastAddr string // the address to which lastErr applies
}

// removed reports whether the peer was removed or the fabric closed.
func (p *peer) removed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ctx.Err() != nil
}

// dialLoop keeps the peer connected until ctx is cancelled.
func (p *peer) dialLoop(ctx context.Context) {
	for attempt := 0; ; attempt++ {
		l, err := p.dial(ctx)
		if err == nil {
			start := time.Now()
			p.run(ctx, l)
			// Keep backing off after a short-lived connection, as when two nodes share an ID.
			if time.Since(start) > p.f.cfg.RetryMax {
				attempt = 0
			}
		} else {
			p.report(err)
		}
		if !p.backoff(ctx, attempt) {
			return
		}
	}
}

// dial connects to the peer and performs the handshake.
func (p *peer) dial(ctx context.Context) (transport, error) {
	ctx, cancel := context.WithTimeout(ctx, p.f.cfg.HandshakeTimeout)
	defer cancel()
	p.mu.Lock()
	addr := p.addr
	if p.lastAddr != addr {
		// log errors for a new address even if only digits differ
		p.lastAddr = addr
		p.lastErr = ""
	}
	p.mu.Unlock()
	nc, err := p.f.cfg.Dial(ctx, addr)
	if err != nil {
		return transport{}, fmt.Errorf("cannot reach node %d: %w", p.id, err)
	}
	return p.f.establish(ctx, nc, p.id, func(nc net.Conn) error { return p.f.clientHandshake(nc, p.id) })
}

// backoff sleeps before the next dial, and returns false if ctx is cancelled. The delay doubles
// with each attempt. Half of it is random, so that the nodes of a restarting cluster do not all
// dial at once.
func (p *peer) backoff(ctx context.Context, attempt int) bool {
	cfg := &p.f.cfg
	d := cfg.RetryMin
	for ; attempt > 0 && d < cfg.RetryMax; attempt-- {
		d *= 2
	}
	d = min(d, cfg.RetryMax)
	return tasks.Sleep(ctx, d/2+time.Duration(cfg.Jitter()*float64(d/2)))
}

// run serves a connection until it ends.
func (p *peer) run(ctx context.Context, l transport) {
	c := newConn(p, l)
	defer close(c.done)
	defer c.free()
	defer context.AfterFunc(ctx, func() { c.fail(errClosed) })()

	// Shut down the previous connection and wait for its Down (K5). A still newer connection may
	// replace this one in the meantime.
	p.mu.Lock()
	older := p.newest
	p.newest = c
	p.mu.Unlock()
	if older != nil {
		older.fail(errReplaced)
		<-older.done
	}
	select {
	case <-c.dead:
		return
	default:
	}

	p.mu.Lock()
	p.conn = c
	p.lastErr = ""
	p.fence.Connected()
	p.mu.Unlock()
	writerDone := make(chan struct{})
	go func() {
		defer close(writerDone)
		c.writeLoop()
	}()
	p.f.cfg.Events.Up(p.id)

	c.fail(c.readLoop())
	<-writerDone
	p.mu.Lock()
	p.conn = nil
	p.fence.Disconnected()
	p.mu.Unlock()
	if p.f.ctx.Err() == nil {
		p.f.cfg.Events.Down(p.id, fmt.Errorf("connection to node %d: %w", p.id, c.cause()))
	}
	p.mu.Lock()
	if p.newest == c {
		p.newest = nil // allow the buffers to be collected
	}
	p.mu.Unlock()
}

// report logs a failure to connect and passes refusals to Config.Refused. It skips repeats of the
// previous error.
func (p *peer) report(err error) {
	if p.removed() {
		return
	}
	p.mu.Lock()
	changed := !sameError(p.lastErr, err.Error())
	p.lastErr = err.Error()
	p.mu.Unlock()
	if !changed {
		return
	}
	p.f.cfg.Logger.Warn("cannot connect to peer", "peer", p.id, "reason", err)
	var r *refusedError
	if errors.As(err, &r) && p.f.cfg.Refused != nil {
		p.f.cfg.Refused(p.id, r.reason)
	}
}

// sameError reports whether two error texts are equal, ignoring digits.
func sameError(a, b string) bool { return stripDigits(a) == stripDigits(b) }

// stripDigits removes the parts of an error text that vary between attempts, such as ports and
// clock offsets.
func stripDigits(text string) string {
	return strings.Map(func(r rune) rune {
		if r >= '0' && r <= '9' {
			return -1
		}
		return r
	}, text)
}

func isRefusal(err error) bool {
	var r *refusedError
	return errors.As(err, &r)
}
