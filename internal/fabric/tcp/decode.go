package tcp

import (
	"encoding/binary"
	"sync/atomic"
	"unsafe"

	"dfs/internal/fabric"
)

// directMin is the smallest remaining payload that is read directly into its region. Smaller ones
// are cheaper to copy from the read buffer, which also picks up the following frames.
const directMin = 4096

// decoder parses one connection's byte stream, which may be split anywhere. It stores writes in
// registered memory and delivers messages. It does no I/O.
type decoder struct {
	regions   *registry
	onMessage func(msg []byte) // called with no lock held
	discarded *atomic.Uint64   // counts discarded writes (F4)
	// onWritten, if set, is called under the registry's lock for each write that has landed.
	onWritten func(fabric.RegionID)

	headerBuf [headerSize]byte // a header split across reads
	headerLen int

	inFrame   bool    // a header is parsed and its payload is incomplete
	h         header  // header of the current frame
	remaining int     // payload bytes still to be read
	target    *region // destination of the payload; nil to discard it (F4)
	off       int     // offset in target of the next byte or the partial word
	wordBuf   [8]byte // a word split across reads
	wordLen   int
	msg       []byte // the part of the current message received so far

	landed bool // a write completed since the last takeLanded
}

// consume processes the next bytes of the stream. After an error the decoder must not be used.
func (d *decoder) consume(p []byte) error {
	d.regions.mu.RLock()
	defer d.regions.mu.RUnlock()
	for len(p) > 0 {
		if !d.inFrame {
			var err error
			if p, err = d.consumeHeader(p); err != nil {
				return err
			}
			if !d.inFrame {
				return nil
			}
		}
		k := min(len(p), d.remaining)
		d.consumePayload(p[:k])
		p = p[k:]
		if d.remaining == 0 {
			d.finishFrame()
		}
	}
	return nil
}

// consumeHeader consumes header bytes from p and returns the rest. Once the header is complete, it
// starts the frame.
func (d *decoder) consumeHeader(p []byte) ([]byte, error) {
	src := p
	if d.headerLen == 0 && len(p) >= headerSize {
		p = p[headerSize:]
	} else {
		k := copy(d.headerBuf[d.headerLen:], p)
		p = p[k:]
		d.headerLen += k
		if d.headerLen < headerSize {
			return p, nil
		}
		src = d.headerBuf[:]
		d.headerLen = 0
	}
	h, err := parseHeader(src)
	if err != nil {
		return nil, err
	}
	d.inFrame = true
	d.h = h
	d.remaining = h.size
	d.target = nil
	if h.kind != frameMessage {
		d.target = d.regions.findLocked(h.region, h.off, h.size)
		if d.target == nil {
			d.discarded.Add(1)
		} else {
			d.off = int(h.off)
		}
	}
	return p, nil
}

// consumePayload processes payload bytes of the current frame. len(p) must not exceed d.remaining.
func (d *decoder) consumePayload(p []byte) {
	d.remaining -= len(p)
	if d.h.kind == frameMessage {
		d.appendToMessage(p)
		return
	}
	mem := d.targetMemory()
	if mem == nil {
		return
	}
	if d.h.kind == frameWrite {
		d.off += copy(mem[d.off:], p)
		return
	}
	d.storeWords(mem, p)
}

// appendToMessage allocates in proportion to the bytes received, not for the size that the header
// claims (K4). It grows the buffer in larger steps than append, which would copy a message of one MiB
// five times over.
func (d *decoder) appendToMessage(p []byte) {
	const growth = 8
	if size := len(d.msg) + len(p); size > cap(d.msg) {
		d.msg = append(make([]byte, 0, min(growth*size, d.h.size)), d.msg...)
	}
	d.msg = append(d.msg, p...)
}

// targetMemory returns the memory of the current frame's region, or nil if it is unknown or has
// been deregistered.
func (d *decoder) targetMemory() []byte {
	if d.target == nil {
		return nil
	}
	if d.target.mem == nil {
		d.target = nil
		d.discarded.Add(1)
		return nil
	}
	return d.target.mem
}

// storeWords stores complete words in ascending order (F2) and buffers a trailing partial word.
func (d *decoder) storeWords(mem, p []byte) {
	for len(p) > 0 {
		src := p
		if d.wordLen == 0 && len(p) >= 8 {
			p = p[8:]
		} else {
			k := copy(d.wordBuf[d.wordLen:], p)
			p = p[k:]
			d.wordLen += k
			if d.wordLen < 8 {
				return
			}
			src = d.wordBuf[:]
			d.wordLen = 0
		}
		atomic.StoreUint64((*uint64)(unsafe.Pointer(&mem[d.off])), binary.LittleEndian.Uint64(src))
		d.off += 8
	}
}

// finishFrame ends the current frame once its payload is complete.
func (d *decoder) finishFrame() {
	d.inFrame = false
	d.wordLen = 0
	if d.h.kind != frameMessage {
		d.landed = d.landed || d.target != nil
		if d.target != nil && d.onWritten != nil {
			d.onWritten(d.h.region)
		}
		d.target = nil
		return
	}
	msg := d.msg
	d.msg = nil
	d.regions.mu.RUnlock()
	defer d.regions.mu.RLock()
	d.onMessage(msg)
}

// takeLanded reports whether a write has completed since the previous call.
func (d *decoder) takeLanded() bool {
	landed := d.landed
	d.landed = false
	return landed
}

// direct returns the region memory into which the caller may read the next bytes of the stream, or
// nil if a direct read is not worthwhile. The caller passes the number of bytes read to advance,
// and holds the registry's lock across both calls.
func (d *decoder) direct() []byte {
	if !d.inFrame || d.h.kind != frameWrite || d.remaining < directMin {
		return nil
	}
	mem := d.targetMemory()
	if mem == nil {
		return nil
	}
	return mem[d.off : d.off+d.remaining]
}

func (d *decoder) advance(n int) {
	d.off += n
	d.remaining -= n
	if d.inFrame && d.remaining == 0 {
		d.finishFrame()
	}
}
