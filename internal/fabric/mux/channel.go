package mux

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// Channel is one user's share of the fabric. It implements fabric.Shared.
type Channel struct {
	m      *Mux
	key    Key
	token  uint64 // for a permanent channel, its session
	events fabric.Events
	dirty  atomic.Bool // something was queued since the last Flush

	running sync.RWMutex // held for reading by callbacks, so that Close can wait for them
	closed  atomic.Bool

	// Guarded by Mux.mu.
	links      map[ids.NodeID]*link
	regions    map[fabric.RegionID]bool // by physical ID
	sources    map[int]func()           // the functions that release them
	lastSource int
}

var _ fabric.Shared = (*Channel)(nil)

func newChannel(m *Mux, key Key, token uint64, events fabric.Events) *Channel {
	return &Channel{
		m: m, key: key, token: token, events: events.WithDefaults(),
		links: map[ids.NodeID]*link{}, regions: map[fabric.RegionID]bool{}, sources: map[int]func(){},
	}
}

func (c *Channel) permanent() bool { return c.token < firstSession }

func (c *Channel) bit() uint64 { return 1 << (c.token % slots) }

func (c *Channel) linkLocked(p *peer) *link {
	l := c.links[p.id]
	if l == nil {
		l = &link{channel: c, peer: p}
		c.links[p.id] = l
	}
	return l
}

// call runs a callback unless the channel is closed.
func (c *Channel) call(fn func()) {
	c.running.RLock()
	defer c.running.RUnlock()
	if !c.closed.Load() {
		fn()
	}
}

func (c *Channel) up(p ids.NodeID)                  { c.call(func() { c.events.Up(p) }) }
func (c *Channel) down(p ids.NodeID, err error)     { c.call(func() { c.events.Down(p, err) }) }
func (c *Channel) message(p ids.NodeID, msg []byte) { c.call(func() { c.events.Message(p, msg) }) }

func (c *Channel) wake(drained bool) {
	c.call(func() {
		c.events.WrittenAnywhere()
		if drained {
			c.events.Drained()
		} else {
			c.events.Wake()
		}
	})
}

// Register implements fabric.Fabric.
func (c *Channel) Register(id fabric.RegionID, mem []byte) {
	id = physicalRegion(c.token, id)
	c.m.fab.Register(id, mem)
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	c.regions[id] = true
}

// Deregister implements fabric.Fabric.
func (c *Channel) Deregister(id fabric.RegionID) {
	id = physicalRegion(c.token, id)
	c.m.fab.Deregister(id)
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	delete(c.regions, id)
}

// Source implements fabric.Fabric.
func (c *Channel) Source(mem []byte) (release func()) {
	release = sync.OnceFunc(c.m.fab.Source(mem))
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	c.lastSource++
	number := c.lastSource
	undo := release
	c.sources[number] = undo
	return func() {
		undo()
		c.m.mu.Lock()
		defer c.m.mu.Unlock()
		delete(c.sources, number)
	}
}

// targetLocked returns the physical ID of a peer's region, or false if the write must be dropped.
func (c *Channel) targetLocked(peer ids.NodeID, region fabric.RegionID) (fabric.RegionID, bool) {
	token := c.token
	ok := !c.closed.Load()
	if !c.permanent() {
		l := c.links[peer]
		if l == nil {
			l = c.linkLocked(c.m.ensurePeerLocked(peer)) // the fence must remember this write
		}
		token = l.token
		ok = ok && l.fence.Allows(region)
	}
	c.noteLocked(ok)
	return physicalRegion(token, region), ok
}

// noteLocked records that something is about to be queued, or has been dropped.
func (c *Channel) noteLocked(queued bool) {
	if !queued {
		c.m.dropped.Add(1)
	} else if !c.dirty.Load() {
		c.dirty.Store(true)
	}
}

// Write implements fabric.Fabric.
func (c *Channel) Write(peer ids.NodeID, region fabric.RegionID, off int, src []byte) {
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	if region, ok := c.targetLocked(peer, region); ok {
		c.m.fab.Write(peer, region, off, src)
	}
}

// WriteWords implements fabric.Fabric.
func (c *Channel) WriteWords(peer ids.NodeID, region fabric.RegionID, off int, words []uint64) {
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	if region, ok := c.targetLocked(peer, region); ok {
		c.m.fab.WriteWords(peer, region, off, words)
	}
}

// Send implements fabric.Fabric.
func (c *Channel) Send(peer ids.NodeID, msg []byte) {
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	p := c.m.peer(peer)
	session := c.token
	ok := p != nil && p.up && !c.closed.Load()
	if ok && !c.permanent() {
		l := c.linkLocked(p)
		session = l.session
		ok = l.state == established
	}
	c.noteLocked(ok)
	if ok {
		c.m.sendLocked(p, message{kind: kindData, session: session, payload: msg})
	}
}

// Flush implements fabric.Fabric.
func (c *Channel) Flush() {
	if c.dirty.Load() {
		c.m.mu.Lock()
		defer c.m.mu.Unlock()
		c.dirty.Store(false)
		c.m.fab.Flush()
	}
}

// Disconnect implements fabric.Fabric. See MX1.
func (c *Channel) Disconnect(peer ids.NodeID, cause error) {
	c.m.mu.Lock()
	physical := c.permanent()
	if l := c.links[peer]; !physical && l != nil && l.state >= established {
		physical = l.asked || errors.Is(cause, fabric.ErrCongested)
		l.asked = true
		c.m.closeLocked(l, cause)
		c.m.fab.Flush()
	}
	c.m.mu.Unlock()
	if physical {
		c.m.fab.Disconnect(peer, cause)
	}
}

// ReceivedFrom implements fabric.Fabric. It counts the traffic of all channels.
func (c *Channel) ReceivedFrom(peer ids.NodeID) uint64 { return c.m.fab.ReceivedFrom(peer) }

// Liveness implements fabric.Shared (MX3).
func (c *Channel) Liveness(peer ids.NodeID) uint64 {
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	if p := c.m.peer(peer); p != nil {
		return c.m.livenessLocked(c.linkLocked(p))
	}
	return 0
}

// Stats implements fabric.Fabric. The counters cover all channels.
func (c *Channel) Stats() fabric.Stats {
	s := c.m.fab.Stats()
	s.Dropped += c.m.dropped.Load()
	return s
}

// Close implements fabric.Fabric. It also deregisters the channel's regions and releases its
// sources. Closing Root or Messages closes the underlying fabric.
func (c *Channel) Close() error {
	c.running.Lock()
	again := c.closed.Swap(true)
	c.running.Unlock()
	if c.permanent() {
		return c.m.fab.Close()
	}
	if !again {
		c.releaseMemory()
		c.reset()
	}
	return nil
}

func (c *Channel) releaseMemory() {
	c.m.mu.Lock()
	regions := slices.Sorted(maps.Keys(c.regions))
	sources := slices.Collect(maps.Values(c.sources))
	c.m.mu.Unlock()
	for _, id := range regions {
		c.m.fab.Deregister(id)
	}
	for _, release := range sources {
		release()
	}
}

// reset ends all sessions and frees the slot.
func (c *Channel) reset() {
	m := c.m
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.connectedLocked() {
		if l := c.links[p.id]; l != nil && l.state != idle {
			m.sendLocked(p, message{kind: kindReset, session: l.session})
			l.endLocked()
		}
	}
	m.fab.Flush()
	m.channels[c.token%slots].Store(nil)
}
