package mux

import (
	"maps"
	"math"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Key names a channel. Only channels with equal keys connect.
type Key struct {
	Group ids.Group
	Epoch uint32
}

// Mux shares a fabric among channels. All of its methods and those of its channels are safe for
// concurrent use.
type Mux struct {
	self        ids.NodeID
	incarnation uint32
	fab         fabric.Fabric // set by Attach

	channels [slots]atomic.Pointer[Channel]       // by slot; stored under mu
	peers    atomic.Pointer[map[ids.NodeID]*peer] // replaced under mu; entries are never removed
	written  atomic.Uint64                        // slots that were written since the last wakeup
	dropped  atomic.Uint64

	// mu serializes the fabric's Write, WriteWords, Send and Flush, and guards the state of all
	// peers and links. No callback runs under it.
	mu          sync.Mutex
	openings    uint64 // channels opened so far
	lastSession uint64
	scratch     []byte
}

// peer is the state of a physical link.
type peer struct {
	id    ids.NodeID
	heard atomic.Uint64 // slots that have received traffic since their last Liveness

	up       bool
	sessions map[uint64]*link
	next     *uint64 // the session whose payload is the next message, or nil
	probing  bool    // a probe is unanswered
	echoes   uint64  // probes that were answered or lost
}

// New returns a multiplexer whose permanent channels report to root and messages. incarnation must
// differ between the starts of a node. Pass Events to a fabric, and call Attach before it starts.
func New(self ids.NodeID, incarnation uint32, root, messages fabric.Events) *Mux {
	m := &Mux{self: self, incarnation: incarnation, lastSession: firstSession - 1}
	m.peers.Store(&map[ids.NodeID]*peer{})
	m.channels[rootSession].Store(newChannel(m, Key{}, rootSession, root))
	m.channels[messageSession].Store(newChannel(m, Key{}, messageSession, messages))
	return m
}

// Attach sets the underlying fabric. The caller remains responsible for closing it.
func (m *Mux) Attach(f fabric.Fabric) { m.fab = f }

// Root returns the channel of the root group.
func (m *Mux) Root() *Channel { return m.channels[rootSession].Load() }

// Messages returns the channel of the router.
func (m *Mux) Messages() *Channel { return m.channels[messageSession].Load() }

// Open opens a channel, whose callbacks may run before Open returns. It fails with errs.Exists if
// key is in use, and with errs.TooLarge if 62 channels are open.
func (m *Mux) Open(key Key, events fabric.Events) (*Channel, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.findLocked(key) != nil {
		return nil, errs.New(errs.Exists, "the channel of group %d is open already", key.Group)
	}
	for slot := range uint64(slots) {
		if m.channels[slot].Load() != nil {
			continue
		}
		m.openings++
		c := newChannel(m, key, mix(uint64(m.incarnation)<<32+m.openings)&^(slots-1)|slot, events)
		m.channels[slot].Store(c)
		for _, p := range m.connectedLocked() {
			if m.dials(p) {
				m.dialLocked(c.linkLocked(p))
			} else {
				m.sendLocked(p, message{kind: kindAnnounce, key: key})
			}
		}
		m.fab.Flush()
		return c, nil
	}
	return nil, errs.New(errs.TooLarge, "a node can be in at most %d groups", slots-firstSession)
}

// openedLocked returns the channels that Open has created.
func (m *Mux) openedLocked() (all []*Channel) {
	for slot := firstSession; slot < slots; slot++ {
		if c := m.channels[slot].Load(); c != nil {
			all = append(all, c)
		}
	}
	return all
}

func (m *Mux) findLocked(key Key) *Channel {
	for _, c := range m.openedLocked() {
		if c.key == key {
			return c
		}
	}
	return nil
}

func (m *Mux) peer(id ids.NodeID) *peer { return (*m.peers.Load())[id] }

func (m *Mux) ensurePeerLocked(id ids.NodeID) *peer {
	p := m.peer(id)
	if p == nil {
		p = &peer{id: id, sessions: map[uint64]*link{}}
		peers := maps.Clone(*m.peers.Load())
		peers[id] = p
		m.peers.Store(&peers)
	}
	return p
}

// connectedLocked returns the peers that have a physical link, in ascending order.
func (m *Mux) connectedLocked() (all []*peer) {
	for _, id := range slices.Sorted(maps.Keys(*m.peers.Load())) {
		if p := m.peer(id); p.up {
			all = append(all, p)
		}
	}
	return all
}

func (m *Mux) sendLocked(p *peer, msg message) {
	if len(msg.payload) > copyMax {
		m.sendLocked(p, message{kind: kindNext, session: msg.session})
		m.fab.Send(p.id, msg.payload)
		return
	}
	m.scratch = msg.append(m.scratch[:0])
	m.fab.Send(p.id, m.scratch)
}

// Events returns the callbacks for the underlying fabric.
func (m *Mux) Events() fabric.Events {
	return fabric.Events{
		Up: m.onUp, Down: m.onDown, Message: m.onMessage,
		Written:         m.onWritten,
		WrittenAnywhere: func() { m.written.Store(math.MaxUint64) },
		Wake:            func() { m.wake(false) },
		Drained:         func() { m.wake(true) },
	}
}

func (m *Mux) onUp(id ids.NodeID) {
	m.mu.Lock()
	p := m.ensurePeerLocked(id)
	p.up = true
	if m.dials(p) {
		for _, c := range m.openedLocked() {
			m.dialLocked(c.linkLocked(p))
		}
		m.fab.Flush()
	}
	m.mu.Unlock()
	m.Root().up(id)
	m.Messages().up(id)
}

func (m *Mux) onDown(id ids.NodeID, err error) {
	m.mu.Lock()
	p := m.peer(id)
	p.up = false
	p.next = nil
	p.probing = false
	p.echoes++
	broken := []*Channel{m.Root(), m.Messages()}
	for _, c := range m.openedLocked() {
		if l := c.links[id]; l != nil && l.endLocked() {
			broken = append(broken, c)
		}
	}
	m.mu.Unlock()
	for _, c := range broken {
		c.down(id, err)
	}
}

func (m *Mux) onWritten(id ids.NodeID, region fabric.RegionID) {
	bit := uint64(1) << (region % slots)
	setBit(&m.written, bit)
	if p := m.peer(id); p != nil {
		setBit(&p.heard, bit)
	}
}

// setBit avoids the cost of an atomic write if the bit is set already.
func setBit(mask *atomic.Uint64, bit uint64) {
	if mask.Load()&bit == 0 {
		mask.Or(bit)
	}
}

// wake notifies the channels whose regions were written.
func (m *Mux) wake(drained bool) {
	for mask := m.written.Swap(0); mask != 0; mask &= mask - 1 {
		if c := m.channels[bits.TrailingZeros64(mask)].Load(); c != nil {
			c.wake(drained)
		}
	}
}

func (m *Mux) onMessage(id ids.NodeID, b []byte) {
	m.mu.Lock()
	notify, err := m.receiveLocked(m.peer(id), b)
	m.mu.Unlock()
	if err != nil {
		m.fab.Disconnect(id, err)
	} else if notify != nil {
		notify()
	}
}

// receiveLocked handles a message. It returns the callback to run afterwards, or nil.
func (m *Mux) receiveLocked(p *peer, b []byte) (notify func(), err error) {
	var msg message
	if p.next != nil {
		msg = message{kind: kindData, session: *p.next, payload: b}
		p.next = nil
	} else if msg, err = decode(b); err != nil {
		return nil, err
	}
	switch msg.kind {
	case kindData:
		return m.onDataLocked(p, msg.session, msg.payload), nil
	case kindNext:
		session := msg.session
		p.next = &session
	case kindProbe:
		m.sendLocked(p, message{kind: kindEcho})
		m.fab.Flush()
	case kindEcho:
		p.probing = false
		p.echoes++
	default:
		defer m.fab.Flush()
		return m.onControlLocked(p, msg)
	}
	return nil, nil
}

func (m *Mux) onDataLocked(p *peer, session uint64, payload []byte) (notify func()) {
	var c *Channel
	if session < firstSession {
		c = m.channels[session].Load()
	} else if l := p.sessions[session]; l != nil && l.state == established {
		c = l.channel
	} else {
		return nil
	}
	setBit(&p.heard, c.bit())
	return func() { c.message(p.id, payload) }
}
