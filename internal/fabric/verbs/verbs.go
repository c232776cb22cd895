package verbs

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"dfs/internal/fabric"
	"dfs/internal/fabric/tcp"
	"dfs/internal/leaf/ids"
)

// Fabric implements fabric.Fabric, using RDMA or TCP for each peer as negotiated.
type Fabric struct {
	cfg     Config
	inner   *tcp.Fabric
	peers   atomic.Pointer[map[ids.NodeID]*peer]
	peersMu sync.Mutex // serializes updates of peers
	tcpMu   sync.Mutex // serializes inner's Write, WriteWords, Send and Flush

	dev         device // nil if RDMA is unavailable or off
	noDevReason string // why dev is nil

	regionsMu sync.Mutex // guards regions, sources and their registration with links
	regions   map[fabric.RegionID]*region
	sources   map[*source]bool

	// dirty lists the RDMA peers with operations queued since the last Flush, and tcpDirty is set
	// if inner has any. Only the owner's goroutine uses them.
	dirty    []*peer
	tcpDirty bool

	wg        sync.WaitGroup // tracks the links' reader goroutines
	closing   atomic.Bool
	closeOnce sync.Once

	sent, received, discarded, dropped atomic.Uint64
}

// region is memory that peers may write into.
type region struct {
	mem []byte
	pin runtime.Pinner
}

// source is memory that is sent without being copied.
type source struct {
	mem  []byte
	pin  runtime.Pinner
	refs atomic.Int64 // one for the owner, plus one per link that has it registered
}

// unref drops a reference and unpins the memory after the last one.
func (s *source) unref() {
	if s.refs.Add(-1) == 0 {
		s.pin.Unpin()
	}
}

var _ fabric.Fabric = (*Fabric)(nil)

// New returns a fabric that is idle until Start. It fails if cfg is invalid, or if Mode is Required
// and there is no usable adapter.
func New(cfg Config) (*Fabric, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	f := &Fabric{
		cfg: cfg, regions: map[fabric.RegionID]*region{}, sources: map[*source]bool{},
	}
	f.peers.Store(&map[ids.NodeID]*peer{})
	for id := range cfg.TCP.Peers {
		f.ensurePeer(id)
	}
	inner := cfg.TCP
	inner.Events = fabric.Events{
		Up: f.onTCPUp, Down: f.onTCPDown, Message: f.onTCPMessage,
		Written: cfg.TCP.Events.Written, Wake: cfg.TCP.Events.Wake, Drained: cfg.TCP.Events.Drained,
	}
	var err error
	if cfg.Mode == Off {
		f.noDevReason = cmp.Or(cfg.OffReason, `configured: fabric = "tcp"`)
	} else if f.dev, err = cfg.find(cfg); err != nil {
		if cfg.Mode == Required {
			return nil, fmt.Errorf("fabric/verbs: %w", err)
		}
		f.dev = nil
		f.noDevReason = err.Error()
	}
	inner.MessageMayBlock = f.dev != nil // onTCPMessage blocks while it probes a queue pair
	if f.inner, err = tcp.New(inner); err != nil {
		if f.dev != nil {
			f.dev.close()
		}
		return nil, err
	}
	return f, nil
}

// Start starts accepting and dialling. Callbacks may run before it returns.
func (f *Fabric) Start() { f.inner.Start() }

// Available returns the name of the adapter in use, or "" and the reason why there is none.
func (f *Fabric) Available() (device, reason string) {
	if f.dev == nil {
		return "", f.noDevReason
	}
	return f.dev.name(), ""
}

// Links returns the state of the link to each peer, sorted by node ID.
func (f *Fabric) Links() []Link {
	var all []Link
	for _, id := range slices.Sorted(maps.Keys(*f.peers.Load())) {
		p := f.peer(id)
		p.mu.Lock()
		l := Link{Peer: id, Up: p.state == stateUp, Reason: p.reason}
		switch {
		case !l.Up:
		case p.link != nil:
			l.Transport = "verbs " + f.dev.name()
		default:
			l.Transport = "tcp"
		}
		p.mu.Unlock()
		all = append(all, l)
	}
	return all
}

// Register implements fabric.Fabric.
func (f *Fabric) Register(id fabric.RegionID, mem []byte) {
	f.inner.Register(id, mem)
	r := &region{mem: mem}
	f.regionsMu.Lock()
	defer f.regionsMu.Unlock()
	if f.dev != nil && len(mem) > 0 && !f.closing.Load() {
		r.pin.Pin(unsafe.SliceData(mem))
	}
	f.regions[id] = r
	f.eachLink(func(l *link) {
		l.announce(id, r)
		l.pump()
	})
}

// eachLink calls fn for each established RDMA link, with its peer's lock held.
func (f *Fabric) eachLink(fn func(l *link)) {
	for _, p := range *f.peers.Load() {
		p.mu.Lock()
		if p.link != nil {
			fn(p.link)
		}
		p.mu.Unlock()
	}
}

// Deregister implements fabric.Fabric. It waits for the peers' readers to acknowledge, but not for
// their owners. All peers share one RevokeTimeout, because the caller sends no heartbeats while it
// waits and must not be suspected itself.
func (f *Fabric) Deregister(id fabric.RegionID) {
	f.inner.Deregister(id)
	f.regionsMu.Lock()
	r := f.regions[id]
	delete(f.regions, id)
	var waiting []*link
	f.eachLink(func(l *link) {
		if l.revoke(id) {
			waiting = append(waiting, l)
		}
	})
	f.regionsMu.Unlock()
	revokedAt := time.Now()
	for _, l := range waiting {
		l.awaitRevoked(id, revokedAt)
	}
	if r != nil {
		r.pin.Unpin()
	}
}

// Source implements fabric.Fabric. After release, the memory stays registered with each link until
// that link's outstanding requests complete.
func (f *Fabric) Source(mem []byte) (release func()) {
	if f.dev == nil || len(mem) == 0 {
		return func() {}
	}
	s := &source{mem: mem}
	s.refs.Store(1)
	s.pin.Pin(unsafe.SliceData(mem))
	f.regionsMu.Lock()
	defer f.regionsMu.Unlock()
	f.sources[s] = true
	f.eachLink(func(l *link) { l.addSource(s) })
	return sync.OnceFunc(func() {
		f.regionsMu.Lock()
		defer f.regionsMu.Unlock()
		f.eachLink(func(l *link) { l.dropSource(s) })
		if f.sources[s] { // otherwise Close has dropped the reference
			delete(f.sources, s)
			s.unref()
		}
	})
}

// Write implements fabric.Fabric.
func (f *Fabric) Write(id ids.NodeID, region fabric.RegionID, off int, src []byte) {
	p := f.lockPeer(id, func(p *peer) bool { return p.fence.Allows(region) })
	if p == nil {
		return
	}
	defer p.mu.Unlock()
	if p.link == nil {
		f.tcpMu.Lock()
		f.inner.Write(id, region, off, src)
		f.tcpMu.Unlock()
		return
	}
	if len(src) > 0 {
		p.link.queueWrite(region, off, src)
	}
}

// WriteWords implements fabric.Fabric.
func (f *Fabric) WriteWords(id ids.NodeID, region fabric.RegionID, off int, words []uint64) {
	if off%8 != 0 {
		panic(fmt.Sprintf("fabric/verbs: offset %d is not a multiple of 8 (F2)", off))
	}
	p := f.lockPeer(id, func(p *peer) bool { return p.fence.Allows(region) })
	if p == nil {
		return
	}
	defer p.mu.Unlock()
	if p.link == nil {
		f.tcpMu.Lock()
		f.inner.WriteWords(id, region, off, words)
		f.tcpMu.Unlock()
		return
	}
	if len(words) > 0 {
		p.link.queueWords(region, off, words)
	}
}

// Send implements fabric.Fabric.
func (f *Fabric) Send(id ids.NodeID, msg []byte) {
	if len(msg) > fabric.MaxMessage {
		panic(fmt.Sprintf("fabric/verbs: message of %d bytes exceeds the limit of %d", len(msg), fabric.MaxMessage))
	}
	p := f.lockPeer(id, func(p *peer) bool { return p.fence.Open() })
	if p == nil {
		return
	}
	defer p.mu.Unlock()
	if p.link == nil {
		f.tcpMu.Lock()
		f.inner.Send(id, msg)
		f.tcpMu.Unlock()
		return
	}
	p.link.queueMessage(msg)
}

// lockPeer marks a peer for the next Flush and returns it locked. If the operation cannot be sent,
// it counts a drop and returns nil.
func (f *Fabric) lockPeer(id ids.NodeID, allows func(*peer) bool) *peer {
	p := f.peer(id)
	if p == nil {
		f.dropped.Add(1)
		return nil
	}
	p.mu.Lock()
	if !allows(p) || p.link != nil && p.link.checkOverflow() {
		p.mu.Unlock()
		f.dropped.Add(1)
		return nil
	}
	if p.link == nil {
		f.tcpDirty = true
	} else if !p.dirty {
		p.dirty = true
		f.dirty = append(f.dirty, p)
	}
	return p
}

// Flush implements fabric.Fabric.
func (f *Fabric) Flush() {
	for _, p := range f.dirty {
		p.dirty = false
		p.mu.Lock()
		if p.link != nil {
			p.link.pump()
		}
		p.mu.Unlock()
	}
	f.dirty = f.dirty[:0]
	if f.tcpDirty {
		f.tcpDirty = false
		f.tcpMu.Lock()
		f.inner.Flush()
		f.tcpMu.Unlock()
	}
}

// Stats implements fabric.Fabric.
func (f *Fabric) Stats() fabric.Stats {
	s := f.inner.Stats()
	s.Sent += f.sent.Load()
	s.Received += f.received.Load()
	s.Discarded += f.discarded.Load()
	s.Dropped += f.dropped.Load()
	return s
}

// Close implements fabric.Fabric.
func (f *Fabric) Close() error {
	f.closing.Store(true)
	f.closeLinks()         // unblocks goroutines waiting on a queue pair
	err := f.inner.Close() // no TCP callback runs after this
	f.closeOnce.Do(func() {
		f.closeLinks()
		f.wg.Wait()
		f.regionsMu.Lock()
		defer f.regionsMu.Unlock()
		for _, r := range f.regions {
			r.pin.Unpin()
		}
		for s := range f.sources {
			s.unref()
		}
		clear(f.sources)
		if f.dev != nil {
			f.dev.close()
		}
	})
	return err
}

func (f *Fabric) closeLinks() {
	for _, p := range *f.peers.Load() {
		p.mu.Lock()
		for _, l := range []*link{p.candidate, p.link} {
			if l != nil {
				l.close(errClosed)
			}
		}
		p.state = stateOffline
		p.fence.Disconnected()
		p.mu.Unlock()
	}
}

// AddPeer adds a peer or updates its address. See tcp.Fabric.AddPeer.
func (f *Fabric) AddPeer(id ids.NodeID, addr string) error {
	f.ensurePeer(id)
	return f.inner.AddPeer(id, addr)
}

// RemovePeer closes the connection to a node and refuses new ones.
func (f *Fabric) RemovePeer(id ids.NodeID) { f.inner.RemovePeer(id) }

// Conn is tcp.Fabric.Conn. An RDMA link lasts only as long as the connection that has set it up.
func (f *Fabric) Conn(id ids.NodeID) net.Conn { return f.inner.Conn(id) }

// ReceivedFrom implements fabric.Fabric. It counts TCP traffic and the RDMA traffic that raised
// completions.
func (f *Fabric) ReceivedFrom(id ids.NodeID) uint64 {
	p := f.peer(id)
	if p == nil {
		return 0
	}
	return f.inner.ReceivedFrom(id) + p.received.Load()
}

// Disconnect implements fabric.Fabric.
func (f *Fabric) Disconnect(id ids.NodeID, reason error) {
	if p := f.peer(id); p != nil {
		f.disconnect(p, reason)
	}
}

// ensurePeer creates the entry for a peer if necessary. Entries are never removed, so that their
// fences are preserved (F5).
func (f *Fabric) ensurePeer(id ids.NodeID) {
	f.peersMu.Lock()
	defer f.peersMu.Unlock()
	if f.peer(id) == nil {
		peers := maps.Clone(*f.peers.Load())
		peers[id] = &peer{f: f, id: id}
		f.peers.Store(&peers)
	}
}

func (f *Fabric) peer(id ids.NodeID) *peer { return (*f.peers.Load())[id] }
