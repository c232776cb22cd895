package tcp

import (
	"encoding/binary"

	"dfs/internal/fabric"
)

const (
	// copyMax is the largest write that is copied next to its header. Up to this size a copy is
	// cheaper than a separate iovec.
	copyMax = 512
	// keepBytes and keepPieces limit the capacity that reset retains in a mostly unused batch.
	keepBytes  = 1 << 20
	keepPieces = 1 << 12
)

// piece is a contiguous run of bytes to send, in either the caller's memory or batch.buf.
type piece struct {
	src        []byte // the caller's memory; nil if the bytes are in batch.buf
	start, end int    // range in batch.buf
}

// batch is a sequence of frames to be sent together. Headers and copied payloads share one buffer,
// so consecutive small frames form a single piece.
type batch struct {
	buf    []byte
	pieces []piece
	size   int // total bytes in pieces

	// tail is the header of the last frame if that is a Words frame, which the next WriteWords may
	// overwrite.
	tail   header
	tailAt int // offset of tail's payload in buf; 0 if the last frame is not Words

	// sent counts fully sent pieces, and sentPartial the bytes sent of the next piece.
	sent, sentPartial int
}

func (b *batch) empty() bool { return len(b.pieces) == 0 }
func (b *batch) done() bool  { return b.sent == len(b.pieces) }

// extend appends n bytes to buf and returns them.
func (b *batch) extend(n int) []byte {
	start := len(b.buf)
	if cap(b.buf)-start < n {
		grown := make([]byte, start, max(2*cap(b.buf), start+n, 4096))
		copy(grown, b.buf)
		b.buf = grown
	}
	b.buf = b.buf[:start+n]
	if k := len(b.pieces); k > 0 && b.pieces[k-1].src == nil {
		b.pieces[k-1].end += n // the last piece ends where the new bytes start
	} else {
		b.pieces = append(b.pieces, piece{start: start, end: start + n})
	}
	b.size += n
	return b.buf[start:]
}

// write queues a Write frame. It retains src if src is longer than copyMax.
func (b *batch) write(id fabric.RegionID, off int, src []byte) {
	h := header{kind: frameWrite, size: len(src), region: id, off: uint64(off)}
	b.tailAt = 0
	if len(src) <= copyMax {
		frame := b.extend(headerSize + len(src))
		h.put(frame)
		copy(frame[headerSize:], src)
		return
	}
	h.put(b.extend(headerSize))
	b.pieces = append(b.pieces, piece{src: src})
	b.size += len(src)
}

// words queues a Words frame, or overwrites the last frame if that is a Words frame for the same
// range.
func (b *batch) words(id fabric.RegionID, off int, words []uint64) {
	h := header{kind: frameWords, size: 8 * len(words), region: id, off: uint64(off)}
	if b.tailAt == 0 || b.tail != h {
		frame := b.extend(headerSize + h.size)
		h.put(frame)
		b.tail = h
		b.tailAt = len(b.buf) - h.size
	}
	payload := b.buf[b.tailAt:]
	for i, w := range words {
		binary.LittleEndian.PutUint64(payload[8*i:], w)
	}
}

// message queues a Message frame.
func (b *batch) message(msg []byte) {
	frame := b.extend(headerSize + len(msg))
	header{kind: frameMessage, size: len(msg)}.put(frame)
	copy(frame[headerSize:], msg)
	b.tailAt = 0
}

// unsent returns the unsent bytes of the i-th remaining piece.
func (b *batch) unsent(i int) []byte {
	p := b.pieces[b.sent+i]
	bytes := p.src
	if bytes == nil {
		bytes = b.buf[p.start:p.end]
	}
	if i == 0 {
		bytes = bytes[b.sentPartial:]
	}
	return bytes
}

// advance records that n more bytes were sent.
func (b *batch) advance(n int) {
	for n > 0 {
		left := len(b.unsent(0))
		if n < left {
			b.sentPartial += n
			return
		}
		n -= left
		b.sent++
		b.sentPartial = 0
	}
}

// reset empties the batch. It retains the buffers unless they are large and were mostly unused.
func (b *batch) reset() {
	clear(b.pieces) // drop references to callers' memory
	buf := b.buf[:0]
	pieces := b.pieces[:0]
	if cap(buf) > keepBytes && len(b.buf) < cap(buf)/8 {
		buf = nil
	}
	if cap(pieces) > keepPieces && len(b.pieces) < cap(pieces)/8 {
		pieces = nil
	}
	*b = batch{buf: buf, pieces: pieces}
}
