package tcp

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// Fabric implements fabric.Fabric over TCP and Unix sockets.
type Fabric struct {
	cfg     Config
	regions registry
	pollers []*poller

	ctx    context.Context // cancelled by Close
	cancel context.CancelFunc
	wg     sync.WaitGroup // tracks the goroutines that may invoke callbacks

	mu      sync.Mutex // serializes updates of peers, and wg.Add with Close
	started bool       // guarded by mu
	peers   atomic.Pointer[map[ids.NodeID]*peer]

	// dirty lists the peers with frames queued since the last Flush. Only the owner's goroutine
	// uses it.
	dirty []*peer

	pending pendingHandshakes

	sent, received, discarded, dropped atomic.Uint64
}

var _ fabric.Fabric = (*Fabric)(nil)

// New validates cfg and returns a fabric that is idle until Start. The caller must close it.
func New(cfg Config) (*Fabric, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	f := &Fabric{cfg: cfg}
	f.regions.regions = make(map[fabric.RegionID]*region)
	f.peers.Store(&map[ids.NodeID]*peer{})
	for range pollerCount() {
		p, err := newPoller(f)
		if err != nil {
			return nil, errors.Join(err, f.closePollers())
		}
		f.pollers = append(f.pollers, p)
	}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	return f, nil
}

// Start starts accepting and dialling. Callbacks may run before it returns.
func (f *Fabric) Start() {
	for _, p := range f.pollers {
		p.start()
	}
	f.mu.Lock()
	f.started = true
	for id, addr := range f.cfg.Peers {
		f.addLocked(id, addr)
	}
	f.mu.Unlock()
	f.wg.Go(f.acceptLoop) // after adding the peers, so that they are not refused as unknown
	context.AfterFunc(f.ctx, func() { _ = f.cfg.Listener.Close() })
}

// pollerOf returns the poller that reads from a peer.
func (f *Fabric) pollerOf(id ids.NodeID) *poller { return f.pollers[int(id)%len(f.pollers)] }

func (f *Fabric) closePollers() error {
	var all []error
	for _, p := range f.pollers {
		all = append(all, p.close())
	}
	return errors.Join(all...)
}

// notify calls Wake if writes have landed, or Drained if in addition no input is pending.
func (f *Fabric) notify(landed, drained bool) {
	switch {
	case landed && drained:
		f.cfg.Events.Drained()
	case landed:
		f.cfg.Events.Wake()
	}
}

// AddPeer adds a peer or updates its address, without blocking. This node dials addr if id is
// higher than its own. An address change does not affect an existing connection. AddPeer fails if
// id is 0 or this node's, if a required address is empty, or after Close.
func (f *Fabric) AddPeer(id ids.NodeID, addr string) error {
	if err := f.cfg.validPeer(id, addr); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ctx.Err() != nil {
		return errors.New("fabric/tcp: closed")
	}
	if f.started {
		f.addLocked(id, addr)
	} else { // the pollers are not running yet; Start adds the peer
		f.cfg.Peers[id] = addr
	}
	return nil
}

// addLocked implements AddPeer. The caller holds f.mu.
func (f *Fabric) addLocked(id ids.NodeID, addr string) {
	p := f.peer(id)
	if p == nil {
		p = &peer{f: f, id: id}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	peers := maps.Clone(*f.peers.Load())
	peers[id] = p // holding p.mu keeps other goroutines out until p is initialized
	f.peers.Store(&peers)
	p.addr = addr
	if p.ctx != nil && p.ctx.Err() == nil {
		return
	}
	ctx, cancel := context.WithCancel(f.ctx)
	p.ctx = ctx
	p.cancel = cancel
	if id > f.cfg.Self {
		f.wg.Go(func() { p.dialLoop(ctx) })
	}
}

// RemovePeer closes the connection to a node, and refuses and logs its further attempts. It does
// not wait for Down.
func (f *Fabric) RemovePeer(id ids.NodeID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.started {
		delete(f.cfg.Peers, id)
	}
	if p := f.peer(id); p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.cancel()
	}
}

// peer returns the peer with the given ID, or nil if it was never added.
func (f *Fabric) peer(id ids.NodeID) *peer { return (*f.peers.Load())[id] }

// acceptLoop accepts connections until the fabric is closed.
func (f *Fabric) acceptLoop() {
	for attempt := 0; ; attempt++ {
		nc, err := f.cfg.Listener.Accept()
		if f.ctx.Err() != nil {
			if err == nil {
				_ = nc.Close()
			}
			return
		}
		if err != nil { // most likely out of descriptors
			if attempt == 0 {
				f.cfg.Logger.Error("cannot accept connections", "reason", err)
			}
			tasks.Sleep(f.ctx, f.cfg.RetryMax)
			continue
		}
		attempt = -1
		f.pending.add(nc)
		f.wg.Go(func() { f.serve(nc) })
	}
}

// serve performs the handshake on an incoming connection and runs it until it ends.
func (f *Fabric) serve(nc net.Conn) {
	var p *peer
	var diverted func(ctx context.Context)
	ctx, cancel := context.WithTimeout(f.ctx, f.cfg.HandshakeTimeout)
	l, err := f.establish(ctx, nc, 0, func(nc net.Conn) (err error) {
		if f.cfg.Divert != nil {
			diverted = f.cfg.Divert(nc)
			if diverted != nil {
				return nil
			}
		}
		p, err = f.serverHandshake(nc)
		return err
	})
	cancel()
	if !f.pending.remove(nc) {
		err = errEvicted
	}
	switch {
	case err == nil && diverted != nil:
		stop := context.AfterFunc(f.ctx, func() { _ = nc.Close() })
		diverted(f.ctx)
		stop()
		_ = l.nc.Close()
	case err == nil:
		p.mu.Lock()
		ctx := p.ctx
		p.mu.Unlock()
		p.run(ctx, l)
	case f.ctx.Err() != nil:
	case p != nil && !p.removed():
		p.report(err)
	default:
		if f.pending.shouldLog(err) {
			f.cfg.Logger.Warn("refused a connection", "from", nc.RemoteAddr(), "reason", err)
		}
	}
}

// establish sets socket options on a new connection, secures it and calls handshake. It closes nc
// if that fails or ctx expires first.
func (f *Fabric) establish(
	ctx context.Context, nc net.Conn, peer ids.NodeID, handshake func(net.Conn) error,
) (transport, error) {
	stop := context.AfterFunc(ctx, func() { _ = nc.Close() })
	setSocketOptions(nc, f.cfg.DeadAfter)
	l := transport{nc: nc, base: nc}
	err := error(nil)
	if f.cfg.Secure != nil {
		if rawConn(nc) != nil {
			l.wire = &wire{Conn: nc}
			l.nc = l.wire
		}
		below := l.nc
		if l.nc, err = f.cfg.Secure(ctx, below, peer); err == nil && l.nc == below { // not secured after all
			l = transport{nc: nc, base: nc}
		} else if err != nil {
			if refusedByTLS(err) {
				err = errs.Wrap(errs.AccessDenied, err,
					"the remote end does not accept this node's certificate; see its log")
			}
			err = fmt.Errorf("securing the connection: %w", err)
		}
	}
	if err == nil {
		err = handshake(l.nc)
	}
	if !stop() {
		err = fmt.Errorf("handshake: timed out after %v", f.cfg.HandshakeTimeout)
	}
	if err != nil {
		_ = nc.Close()
		return transport{}, err
	}
	limitSendBuffer(nc)
	return l, nil
}

// Register implements fabric.Fabric.
func (f *Fabric) Register(id fabric.RegionID, mem []byte) { f.regions.add(id, mem) }

// Deregister implements fabric.Fabric. It waits for copies in progress, not for the network.
func (f *Fabric) Deregister(id fabric.RegionID) { f.regions.remove(id) }

// Source implements fabric.Fabric. It is a no-op, because the kernel can send from any memory.
func (f *Fabric) Source([]byte) (release func()) { return func() {} }

// Write implements fabric.Fabric. Small writes are copied; larger ones are sent directly from src.
func (f *Fabric) Write(peer ids.NodeID, region fabric.RegionID, off int, src []byte) {
	p, c := f.lockPeer(peer)
	if p == nil {
		return
	}
	defer p.mu.Unlock()
	if !p.fence.Allows(region) || c.checkOverflowLocked() {
		f.dropped.Add(1)
		return
	}
	for len(src) > maxPayload {
		c.next.write(region, off, src[:maxPayload])
		off += maxPayload
		src = src[maxPayload:]
	}
	if len(src) > 0 {
		c.next.write(region, off, src)
	}
}

// WriteWords implements fabric.Fabric.
func (f *Fabric) WriteWords(peer ids.NodeID, region fabric.RegionID, off int, words []uint64) {
	if off%8 != 0 || len(words) > maxPayload/8 {
		panic(fmt.Sprintf("fabric/tcp: %d words at offset %d: unaligned offset or too many words (F2)",
			len(words), off))
	}
	p, c := f.lockPeer(peer)
	if p == nil {
		return
	}
	defer p.mu.Unlock()
	if !p.fence.Allows(region) || c.checkOverflowLocked() {
		f.dropped.Add(1)
		return
	}
	if len(words) > 0 {
		c.next.words(region, off, words)
	}
}

// Send implements fabric.Fabric.
func (f *Fabric) Send(peer ids.NodeID, msg []byte) {
	if len(msg) > fabric.MaxMessage {
		panic(fmt.Sprintf("fabric/tcp: message of %d bytes exceeds the limit of %d", len(msg), fabric.MaxMessage))
	}
	p, c := f.lockPeer(peer)
	if p == nil {
		return
	}
	defer p.mu.Unlock()
	if c == nil || c.checkOverflowLocked() {
		f.dropped.Add(1)
		return
	}
	c.next.message(msg)
}

// lockPeer marks a peer dirty, locks it, and returns it with its connection, which is nil if
// disconnected. For an unknown peer it counts a drop and returns nil, nil.
func (f *Fabric) lockPeer(id ids.NodeID) (*peer, *conn) {
	p := f.peer(id)
	if p == nil {
		f.dropped.Add(1)
		return nil, nil
	}
	if !p.dirty {
		p.dirty = true
		f.dirty = append(f.dirty, p)
	}
	p.mu.Lock()
	return p, p.conn
}

// ReceivedFrom implements fabric.Fabric.
func (f *Fabric) ReceivedFrom(peer ids.NodeID) uint64 {
	if p := f.peer(peer); p != nil {
		return p.received.Load()
	}
	return 0
}

// Conn returns the connection to a peer as Config.Secure has returned it, or nil if there is none or it
// is a plain socket. The caller may only inspect it.
func (f *Fabric) Conn(peer ids.NodeID) net.Conn {
	p := f.peer(peer)
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.conn == nil:
		return nil
	case p.conn.secured != nil:
		return p.conn.secured.tls
	}
	return p.conn.nc
}

// Disconnect implements fabric.Fabric.
func (f *Fabric) Disconnect(peer ids.NodeID, cause error) {
	p := f.peer(peer)
	if p == nil {
		return
	}
	p.mu.Lock()
	c := p.conn
	p.mu.Unlock()
	if c != nil {
		c.fail(cause)
	}
}

// Flush implements fabric.Fabric.
func (f *Fabric) Flush() {
	for _, p := range f.dirty {
		p.dirty = false
		p.mu.Lock()
		c := p.conn
		acquired := c != nil && c.acquireTokenLocked()
		p.mu.Unlock()
		if acquired {
			c.flush()
		}
	}
	f.dirty = f.dirty[:0]
}

// Stats implements fabric.Fabric.
func (f *Fabric) Stats() fabric.Stats {
	return fabric.Stats{
		Sent: f.sent.Load(), Received: f.received.Load(),
		Discarded: f.discarded.Load(), Dropped: f.dropped.Load(),
	}
}

// lingerTimeout is how long Close waits for flushed data to be sent, and how long reading continues
// after a write error. A connection's last message may be a shutdown notice, which spares the
// receiver a timeout.
const lingerTimeout = 50 * time.Millisecond

// Close implements fabric.Fabric.
func (f *Fabric) Close() error { return f.closeWithin(lingerTimeout) }

// closeWithin is Close with another limit for sending the flushed data.
func (f *Fabric) closeWithin(timeout time.Duration) error {
	linger, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for _, p := range *f.peers.Load() {
		p.mu.Lock()
		c := p.conn
		p.mu.Unlock()
		if c != nil {
			c.drain(linger.Done())
		}
	}
	f.mu.Lock()
	f.cancel()
	f.mu.Unlock()
	_ = f.cfg.Listener.Close() // Start's AfterFunc may be closing it too
	f.wg.Wait()
	return f.closePollers()
}
