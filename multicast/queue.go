package multicast

import "dfs/internal/leaf/hlc"

// entry describes a message in a ring.
type entry struct {
	index       uint64        // the sender's slot index
	end         uint64        // absolute byte offset just past the record
	time        hlc.Timestamp // the sender's stamp; after delivery, the final timestamp
	seq         Seq           // 0 until delivered
	size        uint32        // record size in bytes
	needsShares bool          // part of the data arrives through relays
}

// queue holds one sender's messages in slot order. Five cursors divide it:
//
//	[first, logged)    logged locally, but peers may still need the bytes (local ring only)
//	[logged, next)     delivered, not yet logged
//	[next, complete)   received, not yet delivered
//	[complete, last)   metadata parsed; the first still awaits relayed shares
type queue struct {
	buf                                 []entry // circular; the length is a power of two
	first, logged, next, complete, last uint64
}

const minQueueSize = 16 // entries

func (q *queue) at(i uint64) *entry { return &q.buf[i&uint64(len(q.buf)-1)] }

// push appends e, growing the buffer if necessary. The ring size bounds the growth.
func (q *queue) push(e entry) {
	if q.last-q.first == uint64(len(q.buf)) {
		grown := make([]entry, max(minQueueSize, 2*len(q.buf)))
		for i := q.first; i < q.last; i++ {
			grown[i&uint64(len(grown)-1)] = *q.at(i)
		}
		q.buf = grown
	}
	*q.at(q.last) = e
	q.last++
}
