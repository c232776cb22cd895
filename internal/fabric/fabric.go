package fabric

import (
	"errors"

	"dfs/internal/leaf/ids"
)

// ErrPeerClosed is wrapped by the error passed to Events.Down when the peer closed the connection
// or its process exited. It is never reported for a peer that is merely hung or partitioned.
var ErrPeerClosed = errors.New("closed by the peer")

// ErrCongested may be wrapped by the cause passed to Disconnect, to ask that data which is queued
// for the peer be dropped even if the connection is shared.
var ErrCongested = errors.New("the link is congested")

// RegionID identifies a registered memory region. Both ends derive it from the region's purpose and
// view, so a write from an old view finds no region (F4).
type RegionID uint64

// Events holds the callbacks through which a fabric notifies its owner. Any of them may be nil.
type Events struct {
	// Up reports a new connection to peer. From now on, either everything sent arrives or Down is
	// called.
	Up func(peer ids.NodeID)
	// Down reports that the connection to peer broke because of err. It is called once for each Up
	// (F3), except for connections ended by Close.
	Down func(peer ids.NodeID, err error)
	// Message delivers a control message. The callee owns msg.
	Message func(peer ids.NodeID, msg []byte)
	// Written reports that a write by peer has landed in region, before the Wake or Drained that
	// covers it. Unlike the other callbacks it may run under the fabric's locks, so it must neither
	// take a lock nor call the fabric.
	Written func(peer ids.NodeID, region RegionID)
	// WrittenAnywhere replaces Written if the fabric cannot tell which regions were written, as
	// with RDMA. The same restrictions apply.
	WrittenAnywhere func()
	// Wake reports that a peer wrote to a registered region. One call may cover many writes.
	Wake func()
	// Drained is called instead of Wake when no more input is pending. The calling goroutine is
	// about to go idle, so the callee may process the writes inline and avoid waking another
	// goroutine. If Drained is nil, Wake is called.
	Drained func()
}

// WithDefaults returns a copy of e in which no callback is nil.
func (e Events) WithDefaults() Events {
	if e.Up == nil {
		e.Up = func(ids.NodeID) {}
	}
	if e.Down == nil {
		e.Down = func(ids.NodeID, error) {}
	}
	if e.Message == nil {
		e.Message = func(ids.NodeID, []byte) {}
	}
	if e.Written == nil {
		e.Written = func(ids.NodeID, RegionID) {}
	}
	if e.WrittenAnywhere == nil {
		e.WrittenAnywhere = func() {}
	}
	if e.Wake == nil {
		e.Wake = func() {}
	}
	if e.Drained == nil {
		e.Drained = e.Wake
	}
	return e
}

// Fabric connects a node to its peers.
type Fabric interface {
	// Register allows peers to write into mem. It panics if mem is not 64-byte aligned (see Alloc)
	// or id is already registered.
	Register(id RegionID, mem []byte)
	// Deregister removes a region. After it returns, no write lands in the region's memory. An
	// unknown id is ignored.
	Deregister(id RegionID)
	// Source declares that slices of mem, which must come from Alloc or AllocUninit, will be passed
	// to Write, so that an RDMA adapter can send them without a copy. release undoes this and may
	// be called at any time.
	Source(mem []byte) (release func())
	// Write queues a write of src to byte offset off of peer's region. The caller must not modify
	// src until the peer is known to have received it, or until Down(peer). The write is dropped if
	// F5 requires it.
	Write(peer ids.NodeID, region RegionID, off int, src []byte)
	// WriteWords queues words to be stored, each atomically (F2), at byte offset off, which must be
	// a multiple of 8. The caller may reuse words immediately.
	//
	// The fabric may coalesce consecutive calls for the same range, and may skip words that are
	// unchanged since this node last wrote them. This node must therefore be the range's only
	// writer.
	WriteWords(peer ids.NodeID, region RegionID, off int, words []uint64)
	// Send queues a control message of at most MaxMessage bytes. The caller may reuse msg
	// immediately. The message is dropped if peer is not connected.
	Send(peer ids.NodeID, msg []byte)
	// Flush starts sending everything queued. It does not wait for delivery.
	Flush()
	// Disconnect drops the connection to peer, if any, with the given cause. Down follows at both
	// ends; locally it does so even if the peer is unresponsive. The fabric reconnects as usual.
	Disconnect(peer ids.NodeID, cause error)
	// ReceivedFrom returns the total number of bytes received from peer, for failure detection. A
	// growing count shows that the peer is alive even if its heartbeats are queued behind bulk
	// data, because a hung peer delivers only what the network had already accepted. Bytes stored
	// directly by an RDMA adapter need not be counted.
	ReceivedFrom(peer ids.NodeID) uint64
	// Stats returns the current traffic counters.
	Stats() Stats
	// Close closes all connections and stops all goroutines. No callback runs after it returns.
	// Data already flushed is still sent unless the peer is slow to accept it. Close must not be
	// called from a callback.
	Close() error
}

// Shared is a Fabric whose connections also carry the traffic of other owners, which ReceivedFrom
// includes.
type Shared interface {
	Fabric
	// Liveness returns a count that grows while this owner's counterpart on peer is sending, or may
	// be delayed by other traffic. The caller must poll it at about the rate of its heartbeats.
	Liveness(peer ids.NodeID) uint64
}

// Liveness returns a count that grows while the owner's counterpart on peer may be alive.
func Liveness(f Fabric, peer ids.NodeID) uint64 {
	if s, ok := f.(Shared); ok {
		return s.Liveness(peer)
	}
	return f.ReceivedFrom(peer)
}

// Stats holds a fabric's cumulative traffic counters.
type Stats struct {
	Sent      uint64 // bytes sent, including framing
	Received  uint64 // bytes received, including framing
	Discarded uint64 // incoming writes with an unknown region or out-of-bounds range (F4)
	Dropped   uint64 // outgoing writes and messages that had no usable connection (F5)
}

// MaxMessage is the maximum size of a control message in bytes.
const MaxMessage = 4 << 20
