package multicast

import (
	"fmt"

	"dfs/internal/leaf/hlc"
	"dfs/versionlog/record"
)

// MaxShare limits a message to 1/MaxShare of the ring. Padding at most doubles its size, so a
// message always fits in an empty ring.
const MaxShare = 4

// Outbox allocates space in the local ring to concurrent senders. The caller guards it with a
// mutex, the outbox lock: Reserve under the lock, build the record without it, and Commit under the
// lock.
type Outbox struct {
	ring             []byte
	limit            uint64 // maximum number of reservations in flight
	tail             uint64 // total ring bytes reserved
	releasedBytes    uint64 // total ring bytes released for reuse (M1)
	releasedMessages uint64 // number of reservations released
	closed           bool   // the group is wedged; Reserve fails
	open             int    // number of uncommitted reservations

	// spans is a circular buffer of the reservations with IDs in [collected, reserved). Its length
	// is a power of two.
	spans               []span
	collected, reserved uint64
}

// span is the location of a reserved message in the local ring.
type span struct {
	start     uint64 // absolute byte offset of the record
	pad       uint32 // size of the Pad record that precedes it to fill the end of the ring, or 0
	size      uint32
	committed bool
	at        hlc.Timestamp // Reservation.At
}

// Reservation is space for one message in the local ring. Fill Buf with record.Build, or with a
// copy of a record of the same size, then call Commit.
type Reservation struct {
	Buf []byte
	// At, if it is set before Commit, is the physical time for the message's stamp. The default is that
	// of the Step that publishes the message.
	At hlc.Timestamp
	id uint64
}

// Fits reports whether a message with the given operation and data lengths can ever be sent. Its
// record may take at most a quarter of the ring.
func (o *Outbox) Fits(opLen, dataLen int) bool {
	return opLen >= 0 && opLen <= record.MaxOp && dataLen >= 0 && dataLen <= record.MaxData &&
		record.Size(opLen, dataLen) <= len(o.ring)/MaxShare
}

// Reserve allocates ring space for a message. It returns false if the ring is full, too many
// messages are in flight, or the group is wedged. It panics unless Fits(opLen, dataLen). The caller
// must hold the outbox lock.
func (o *Outbox) Reserve(opLen, dataLen int) (Reservation, bool) {
	if !o.Fits(opLen, dataLen) {
		panic(fmt.Sprintf("multicast: M9: message of %d+%d bytes is too large for a ring of %d",
			opLen, dataLen, len(o.ring)))
	}
	if o.closed || o.reserved-o.releasedMessages >= o.limit {
		return Reservation{}, false
	}
	size := uint64(record.Size(opLen, dataLen))
	ring := uint64(len(o.ring))
	off := o.tail & (ring - 1)
	pad := uint64(0)
	if off+size > ring {
		pad = ring - off
		off = 0
	}
	if o.tail+pad+size-o.releasedBytes > ring {
		return Reservation{}, false
	}
	r := Reservation{Buf: o.ring[off : off+size : off+size], id: o.reserved}
	o.append(span{start: o.tail + pad, pad: uint32(pad), size: uint32(size)})
	o.tail += pad + size
	o.open++
	return r, true
}

func (o *Outbox) at(id uint64) *span { return &o.spans[id&uint64(len(o.spans)-1)] }

func (o *Outbox) append(p span) {
	if o.reserved-o.collected == uint64(len(o.spans)) {
		grown := make([]span, max(minQueueSize, 2*len(o.spans)))
		for i := o.collected; i < o.reserved; i++ {
			grown[i&uint64(len(grown)-1)] = *o.at(i)
		}
		o.spans = grown
	}
	*o.at(o.reserved) = p
	o.reserved++
}

// Commit marks the record in r.Buf as complete. Messages are published in reservation order (M9),
// so an uncommitted reservation blocks all later ones. Commit panics if r was already committed or
// Buf does not hold an operation of the reserved size. The caller must hold the outbox lock.
func (o *Outbox) Commit(r Reservation) {
	if r.id < o.collected || r.id >= o.reserved || o.at(r.id).committed {
		panic(fmt.Sprintf("multicast: M9: reservation %d is already committed or not in [%d, %d)",
			r.id, o.collected, o.reserved))
	}
	size, err := record.PeekSize(r.Buf)
	if p := o.at(r.id); err != nil || size != int(p.size) || record.Record(r.Buf).Kind() != record.Op {
		panic(fmt.Sprintf("multicast: M9: want an operation record of %d bytes, got %d bytes (%v)", p.size, size, err))
	}
	o.at(r.id).committed = true
	o.at(r.id).at = r.At
	o.open--
}

// Open returns the number of uncommitted reservations. The caller must hold the outbox lock.
func (o *Outbox) Open() int { return o.open }

// Size returns the size of the ring in bytes.
func (o *Outbox) Size() int { return len(o.ring) }

// Used returns the number of reserved ring bytes that some member has yet to log. The caller must
// hold the outbox lock.
func (o *Outbox) Used() int { return int(o.tail - o.releasedBytes) }

// take moves spans to dst in reservation order, stopping at the first uncommitted one (M9).
func (o *Outbox) take(dst []span) []span {
	for o.collected < o.reserved && o.at(o.collected).committed {
		dst = append(dst, *o.at(o.collected))
		o.collected++
	}
	return dst
}
