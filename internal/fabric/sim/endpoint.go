package sim

import (
	"fmt"
	"slices"
	"sync/atomic"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// Endpoint is one node's fabric.
type Endpoint struct {
	net     *Network
	id      ids.NodeID
	events  fabric.Events
	regions map[fabric.RegionID][]byte
	ends    map[ids.NodeID]*linkEnd
	dirty   []*linkEnd // link ends with unflushed frames
	crashed bool
	stats   fabric.Stats
}

var _ fabric.Fabric = (*Endpoint)(nil)

// packet holds the frames that one Flush sends to one peer.
type packet struct {
	frames []frame
	words  []uint64 // payloads of all WriteWords frames, concatenated
	bytes  int
}

// frame is one Write, WriteWords or Send.
type frame struct {
	kind   kind
	region fabric.RegionID
	off    int
	src    []byte // Write: aliases the sender's memory; Send: a copy of the message
	first  int    // WriteWords: index of the payload in packet.words
	n      int    // WriteWords: number of words
	// For a piece of a torn frame, the range of the original frame. The bounds check uses it, so
	// that the pieces are stored or discarded together (F4).
	wholeOff, wholeSize int
	more                bool // another piece of the torn frame follows
	landed              bool // already stored by landEarly
}

type kind uint8

const (
	kindWrite kind = iota
	kindWords
	kindMessage
)

// frameHeaderSize is the per-frame overhead in bytes that Stats accounts for.
const frameHeaderSize = 24

// Register implements fabric.Fabric.
func (ep *Endpoint) Register(id fabric.RegionID, mem []byte) {
	if !fabric.Aligned(mem) || ep.regions[id] != nil {
		panic(fmt.Sprintf("fabric/sim: region %#x at %p is not 64-byte aligned (F2) or already registered", id, mem))
	}
	if !ep.crashed {
		ep.regions[id] = mem
	}
}

// Deregister implements fabric.Fabric.
func (ep *Endpoint) Deregister(id fabric.RegionID) { delete(ep.regions, id) }

// Source implements fabric.Fabric.
func (ep *Endpoint) Source([]byte) (release func()) { return func() {} }

// queue returns the unflushed packet for peer. If the frame must be dropped, it counts the drop and
// returns nil.
func (ep *Endpoint) queue(peer ids.NodeID, allowed func(e *linkEnd) bool) *packet {
	e := ep.ends[peer]
	if e == nil || ep.crashed || !allowed(e) {
		ep.stats.Dropped++
		return nil
	}
	if !e.dirty {
		e.dirty = true
		ep.dirty = append(ep.dirty, e)
	}
	if e.out == nil {
		e.out = ep.net.newPacket()
	}
	return e.out
}

// Write implements fabric.Fabric.
func (ep *Endpoint) Write(peer ids.NodeID, region fabric.RegionID, off int, src []byte) {
	p := ep.queue(peer, func(e *linkEnd) bool { return e.fence.Allows(region) })
	if p != nil && len(src) > 0 {
		p.add(frame{kind: kindWrite, region: region, off: off, src: src}, len(src))
	}
}

// WriteWords implements fabric.Fabric. It decides at random whether to coalesce consecutive writes
// to the same range.
func (ep *Endpoint) WriteWords(peer ids.NodeID, region fabric.RegionID, off int, words []uint64) {
	if off%8 != 0 {
		panic(fmt.Sprintf("fabric/sim: offset %d is not a multiple of 8 (F2)", off))
	}
	p := ep.queue(peer, func(e *linkEnd) bool { return e.fence.Allows(region) })
	if p == nil || len(words) == 0 {
		return
	}
	if k := len(p.frames); k > 0 {
		f := &p.frames[k-1]
		same := f.kind == kindWords && f.region == region && f.off == off && f.n == len(words)
		if same && (ep.net.cfg.Zero || ep.net.rng.IntN(4) > 0) {
			copy(p.words[f.first:], words)
			return
		}
	}
	f := frame{kind: kindWords, region: region, off: off, first: len(p.words), n: len(words)}
	p.words = append(p.words, words...)
	p.add(f, 8*len(words))
}

// Send implements fabric.Fabric.
func (ep *Endpoint) Send(peer ids.NodeID, msg []byte) {
	if len(msg) > fabric.MaxMessage {
		panic(fmt.Sprintf("fabric/sim: message of %d bytes exceeds the limit of %d", len(msg), fabric.MaxMessage))
	}
	if p := ep.queue(peer, func(e *linkEnd) bool { return e.fence.Open() }); p != nil {
		p.add(frame{kind: kindMessage, src: slices.Clone(msg)}, len(msg))
	}
}

func (p *packet) add(f frame, payload int) {
	p.frames = append(p.frames, f)
	p.bytes += frameHeaderSize + payload
}

// Flush implements fabric.Fabric.
func (ep *Endpoint) Flush() {
	n := ep.net
	for _, e := range ep.dirty {
		p := e.out
		e.dirty = false
		e.out = nil
		switch {
		case p == nil || ep.crashed:
		case e.conn == nil || e.conn.broken:
			n.recycle(p) // the connection broke, whether or not the node has seen Down yet
		default:
			ep.stats.Sent += uint64(p.bytes)
			if n.cfg.Tear > 0 && n.rng.Float64() < n.cfg.Tear {
				n.tear(e, p)
			} else {
				n.send(e.other, item{conn: e.conn, data: p})
			}
		}
	}
	ep.dirty = ep.dirty[:0]
}

// tear sends each frame of p separately, splitting a Write at random points and WriteWords into
// single words.
func (n *Network) tear(e *linkEnd, p *packet) {
	for _, f := range p.frames {
		pieces := 1
		switch f.kind {
		case kindWords:
			pieces = f.n
		case kindWrite:
			pieces = min(len(f.src), 1+n.rng.IntN(4))
		}
		off := f.off
		size := len(f.src) + 8*f.n
		for i := range pieces {
			part := n.newPacket()
			piece := f
			piece.wholeOff = off
			piece.wholeSize = size
			piece.more = i < pieces-1
			switch f.kind {
			case kindWords:
				piece.off = f.off + 8*i
				piece.first = 0
				piece.n = 1
				part.words = append(part.words, p.words[f.first+i])
			case kindWrite:
				if piece.more {
					cut := 1 + n.rng.IntN(len(f.src)-(pieces-1-i))
					piece.src, f.src, f.off = f.src[:cut], f.src[cut:], f.off+cut
				}
			}
			part.add(piece, 0)
			part.bytes = p.bytes / (pieces * len(p.frames)) // an approximation is enough for Stats
			n.send(e.other, item{conn: e.conn, data: part})
		}
	}
	n.recycle(p)
}

// receive applies the frames of p in the order sent (F1), skipping those that landed early.
func (ep *Endpoint) receive(peer ids.NodeID, p *packet) {
	ep.stats.Received += uint64(p.bytes)
	landed := false
	for i := range p.frames {
		f := &p.frames[i]
		if ep.crashed {
			return // the callback for an earlier frame crashed the node
		}
		switch {
		case f.kind == kindMessage:
			ep.net.mixBytes(f.src)
			if ep.events.Message != nil {
				ep.events.Message(peer, f.src)
			}
		case f.landed || ep.store(p, f):
			landed = true
			if ep.events.Written != nil {
				ep.events.Written(peer, f.region)
			}
		case !f.more:
			ep.stats.Discarded++
		}
	}
	if landed && !ep.crashed && ep.events.Wake != nil {
		ep.events.Wake()
	}
}

// store copies a frame's payload into its region. It returns false if the region is unknown or the
// range is out of bounds (F4).
func (ep *Endpoint) store(p *packet, f *frame) bool {
	off := f.wholeOff
	size := f.wholeSize
	if size == 0 { // not torn
		off = f.off
		size = len(f.src) + 8*f.n
	}
	mem, ok := ep.regions[f.region]
	if !ok || off < 0 || off > len(mem) || size > len(mem)-off {
		return false
	}
	n := ep.net
	n.mix(uint64(f.kind)<<56 ^ uint64(f.region)<<8 ^ uint64(f.off))
	n.mixBytes(f.src)
	copy(mem[f.off:], f.src)
	words := fabric.Words(mem)[f.off/8:]
	for i, w := range p.words[f.first : f.first+f.n] {
		n.mix(w)
		atomic.StoreUint64(&words[i], w)
	}
	return true
}

// ReceivedFrom implements fabric.Fabric.
func (ep *Endpoint) ReceivedFrom(peer ids.NodeID) uint64 {
	if e := ep.ends[peer]; e != nil {
		return e.received
	}
	return 0
}

// Disconnect implements fabric.Fabric.
func (ep *Endpoint) Disconnect(peer ids.NodeID, cause error) {
	if e := ep.ends[peer]; e != nil && !ep.crashed {
		ep.net.disconnect(e.link, true, cause)
	}
}

// Stats implements fabric.Fabric.
func (ep *Endpoint) Stats() fabric.Stats { return ep.stats }

// Close implements fabric.Fabric. To the peers it looks like Crash.
func (ep *Endpoint) Close() error {
	if !ep.crashed {
		ep.net.Crash(ep.id)
	}
	return nil
}

// detach copies the payloads that still alias the sender's memory.
func (p *packet) detach() {
	for i := range p.frames {
		if f := &p.frames[i]; f.kind == kindWrite {
			f.src = slices.Clone(f.src)
		}
	}
}

func (n *Network) newPacket() *packet {
	if k := len(n.free); k > 0 {
		p := n.free[k-1]
		n.free = n.free[:k-1]
		return p
	}
	return &packet{}
}

func (n *Network) recycle(p *packet) {
	clear(p.frames)
	p.frames = p.frames[:0]
	p.words = p.words[:0]
	p.bytes = 0
	n.free = append(n.free, p)
}
