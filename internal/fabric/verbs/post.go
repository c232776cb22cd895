package verbs

import (
	"encoding/binary"
	"fmt"

	"dfs/internal/fabric"
)

// Values of op.kind.
const (
	kindWrite   = 1
	kindWords   = 2
	kindMessage = 3
)

// op is a queued Write, WriteWords or Send.
type op struct {
	kind       int
	region     fabric.RegionID
	off        int
	src        []byte // the caller's memory; nil if the payload was copied
	start, end int    // range of the copied payload in link.buf
	done       int    // payload bytes posted so far
}

func (l *link) payload(o *op) []byte {
	if o.src != nil {
		return o.src
	}
	return l.buf[o.start:o.end]
}

// checkOverflow fails the link if its queue exceeds Config.MaxQueued, so that no operation follows
// a dropped one (F5). It reports whether the link has ended.
func (l *link) checkOverflow() bool {
	if n := len(l.buf) - l.consumed; l.err == nil && n > l.f.cfg.MaxQueued {
		l.fail(fmt.Errorf("peer is too slow: %d bytes are queued", n)) // the reader drops the connection
	}
	return l.err != nil
}

// queue appends o to pending and returns n bytes of buf for its payload.
func (l *link) queue(o op, n int) []byte {
	o.start = len(l.buf)
	l.buf = append(l.buf, make([]byte, n)...)
	o.end = len(l.buf)
	l.pending = append(l.pending, o)
	return l.buf[o.start:]
}

func (l *link) queueWrite(id fabric.RegionID, off int, src []byte) {
	if len(src) <= copyMax {
		copy(l.queue(op{kind: kindWrite, region: id, off: off}, len(src)), src)
		return
	}
	l.pending = append(l.pending, op{kind: kindWrite, region: id, off: off, src: src})
}

// queueWords queues a WriteWords, coalescing it with the last queued operation if possible.
func (l *link) queueWords(id fabric.RegionID, off int, words []uint64) {
	var b []byte
	if k := len(l.pending) - 1; k >= l.head && l.pending[k].kind == kindWords && l.pending[k].done == 0 &&
		l.dequeued+uint64(k-l.head) >= l.lookup.before &&
		l.pending[k].region == id && l.pending[k].off == off && l.pending[k].end-l.pending[k].start == 8*len(words) {
		b = l.buf[l.pending[k].start:l.pending[k].end]
	} else {
		b = l.queue(op{kind: kindWords, region: id, off: off}, 8*len(words))
	}
	for i, w := range words {
		binary.NativeEndian.PutUint64(b[8*i:], w) // stored verbatim in the peer's memory
	}
}

func (l *link) queueMessage(msg []byte) {
	copy(l.queue(op{kind: kindMessage}, len(msg)), msg)
}

// pump posts as many queued operations as flow control allows (Q1, Q2) and wakes the peer. It also
// sends a credit update if one is due, and arms the send queue if a backlog remains.
func (l *link) pump() {
	for l.err == nil {
		for l.step() {
		}
		if len(l.reqs) == 0 {
			break
		}
		l.wakePeer()
		if l.hasBacklog() {
			l.signal(&l.reqs[len(l.reqs)-1])
		}
		l.post()
	}
	if l.err == nil && l.creditsOwed >= l.f.cfg.sizes.receives/2 && l.credits > 0 &&
		l.posted-l.completed < uint64(len(l.ring)-1) {
		l.addRequest(request{op: opSend, imm: immCredits<<immKindShift | l.grantCredits()}, 0)
		l.signal(&l.reqs[len(l.reqs)-1])
		l.credits--
		l.post()
	}
	if l.err == nil && l.hasBacklog() && !l.sendArmed {
		l.sendArmed = true
		l.failOnError(l.pair.arm(sendQueue))
		if before := l.completed; l.err == nil {
			l.pollSends()
			if l.completed != before {
				l.pump()
			}
		}
	}
}

// wakePeer makes the batch in reqs end with a request that raises a completion at the peer. That
// completion implies that all earlier writes have landed.
func (l *link) wakePeer() {
	last := &l.reqs[len(l.reqs)-1]
	switch {
	case last.op != opWrite:
		return // a SEND already raises a completion
	case l.f.dev.immediate():
		last.op = opWriteImm
		last.imm = immWake<<immKindShift | l.grantCredits()
	default:
		l.addRequest(request{op: opSend, imm: immWake<<immKindShift | l.grantCredits()}, 0)
	}
	l.credits--
}

func (l *link) hasBacklog() bool {
	return l.discards > 0 || l.head < len(l.pending) || len(l.notices) > 0
}

// grantCredits returns the credits to piggyback on a request and deducts them from creditsOwed.
func (l *link) grantCredits() uint32 {
	n := min(l.creditsOwed, maxCredits)
	l.creditsOwed -= n
	return uint32(n)
}

// post submits the batch in reqs to the adapter.
func (l *link) post() {
	l.failOnError(l.pair.post(l.reqs))
	l.reqs = l.reqs[:0]
}

// addRequest numbers r, records its resource usage and appends it to reqs.
func (l *link) addRequest(r request, size int) {
	r.id = l.posted
	l.postedBytes += uint64(size)
	l.ring[l.posted%uint64(len(l.ring))] = usage{l.stage.tail, l.postedBytes}
	l.posted++
	// Only completions free resources, so signal a request whenever unsignalled ones hold a quarter
	// of any resource.
	if l.posted-l.signalled >= uint64(len(l.ring)/4) ||
		l.stage.tail-l.signalledUsage.stage >= uint64(len(l.stage.mem)/4) ||
		l.postedBytes-l.signalledUsage.bytes >= maxInFlight/4 {
		l.signal(&r)
	}
	l.f.sent.Add(uint64(size))
	l.reqs = append(l.reqs, r)
}

// signal requests a completion for r, which must be the latest request.
func (l *link) signal(r *request) {
	r.flags |= flagSignalled
	l.signalled = l.posted
	l.signalledUsage = usage{l.stage.tail, l.postedBytes}
}

// canPost reports whether flow control allows another request (Q2).
func (l *link) canPost() bool {
	inFlight := l.postedBytes
	if l.completed > 0 {
		inFlight -= l.ring[(l.completed-1)%uint64(len(l.ring))].bytes
	}
	return l.credits > reservedCredits &&
		l.posted-l.completed < uint64(len(l.ring)-reservedSendSlots) &&
		inFlight < maxInFlight
}

// step adds one request to reqs, or dequeues an operation that needs none. It returns false if the
// queue is empty or blocked.
func (l *link) step() bool {
	if !l.canPost() {
		return false
	}
	var o *op
	if l.head < len(l.pending) {
		o = &l.pending[l.head]
	}
	if l.discards > 0 && (o == nil || o.kind == kindMessage) { // report discards ahead of later messages (F4)
		l.notices = notice{kind: noticeDiscarded, id: fabric.RegionID(l.discards)}.append(l.notices)
		l.discards = 0
	}
	switch {
	case len(l.notices) > 0:
		n := min(len(l.notices), l.remotePortion/noticeSize*noticeSize)
		if !l.send(l.notices[:n], immNotices<<immKindShift) {
			return false
		}
		l.notices = append(l.notices[:0], l.notices[n:]...)
	case o == nil:
		return false
	case o.kind == kindMessage:
		rest := l.payload(o)[o.done:]
		n := min(len(rest), l.remotePortion)
		imm := uint32(immMessage << immKindShift)
		if n == len(rest) {
			imm |= immLast
		}
		if !l.send(rest[:n], imm) {
			return false
		}
		l.advance(o, n)
	default:
		return l.stepWrite(o)
	}
	return true
}

// send adds a SEND of a copy of b. It returns false if the staging buffer is full.
func (l *link) send(b []byte, imm uint32) bool {
	r := request{op: opSend, imm: imm, size: uint32(len(b))}
	if !l.stage.fill(&r, b, l.pair.maxInline()) {
		return false
	}
	r.imm |= l.grantCredits()
	l.credits--
	l.addRequest(r, len(b))
	return true
}

// stepWrite is step for a Write or WriteWords: it adds a request for the next piece of o.
func (l *link) stepWrite(o *op) bool {
	b := l.payload(o)
	target, ok := l.remoteRegions[o.region]
	if !ok && !l.isAbsent(o.region) {
		return l.startLookup(o.region)
	}
	if !ok {
		delete(l.rows, o.region)
	}
	if !ok || o.off < 0 || uint64(o.off) > target.size || uint64(len(b)) > target.size-uint64(o.off) {
		l.discards++ // F4
		l.advance(o, len(b)-o.done)
		return true
	}
	row := l.rowCacheFor(o, len(b))
	if row != nil {
		o.done = row.skipUnchanged(b, o.done)
		if o.done == len(b) {
			l.advance(o, 0)
			return true
		}
	}
	if row != nil && !l.remoteOrdered {
		return l.sendWords(o, row, b)
	}
	rest := b[o.done:]
	at := o.off + o.done
	n := min(len(rest), maxWriteSize, len(l.stage.mem)/4)
	if row != nil {
		n = row.trimUnchanged(b, o.done, min(len(rest), 64-at%64)) // stay within one cache line (Q3)
	}
	r := request{op: opWrite, remote: target.addr + uint64(at), rkey: target.key, size: uint32(n)}
	if k, ok := l.sourceKey(rest[:n]); ok && o.src != nil {
		r.local = k.addr
		r.lkey = k.local
	} else if !l.stage.fill(&r, rest[:n], l.pair.maxInline()) {
		return false
	}
	if row != nil {
		row.update(rest[:n], o.done)
	}
	l.addRequest(r, n)
	l.advance(o, n)
	return true
}

// sendWords adds a SEND of words for the peer's reader to store.
func (l *link) sendWords(o *op, row *rowCache, b []byte) bool {
	n := row.trimUnchanged(b, o.done, min(len(b)-o.done, (l.remotePortion-wordsHeaderSize)&^7))
	part := b[o.done : o.done+n]
	l.scratch = binary.LittleEndian.AppendUint64(l.scratch[:0], uint64(o.region))
	l.scratch = binary.LittleEndian.AppendUint64(l.scratch, uint64(o.off+o.done))
	l.scratch = append(l.scratch, part...)
	if !l.send(l.scratch, immWords<<immKindShift) {
		return false
	}
	row.update(part, o.done)
	l.advance(o, n)
	return true
}

// isAbsent reports whether a lookup issued after the first pending operation was queued found that
// the peer has no such region.
func (l *link) isAbsent(id fabric.RegionID) bool {
	return l.lookup.absent && l.lookup.region == id && l.dequeued < l.lookup.before
}

// startLookup queues a lookup for a region, unless one is outstanding. It reports whether it did.
func (l *link) startLookup(id fabric.RegionID) bool {
	if l.lookup.waiting {
		return false
	}
	l.lookup = regionLookup{region: id, before: l.dequeued + uint64(len(l.pending)-l.head), waiting: true}
	l.notices = notice{kind: noticeLookup, id: id}.append(l.notices)
	return true
}

// advance records that n more bytes of o, the first pending operation, are posted, and dequeues o
// once it is complete.
func (l *link) advance(o *op, n int) {
	o.done += n
	if o.done < o.end-o.start || o.done < len(o.src) {
		return
	}
	l.consumed += o.end - o.start
	*o = op{}
	l.head++
	l.dequeued++
	switch {
	case l.head == len(l.pending):
		l.pending = l.pending[:0]
		l.head = 0
		l.consumed = 0
		l.buf = l.buf[:0]
		if cap(l.buf) > 4<<20 {
			l.buf = nil
		}
	case l.head >= 1024 && l.head >= len(l.pending)/2, l.consumed >= 1<<20 && l.consumed >= len(l.buf)/2:
		l.compact()
	}
}

// compact frees the memory of dequeued operations, for queues that never become empty.
func (l *link) compact() {
	rest := append([]op(nil), l.pending[l.head:]...)
	buf := make([]byte, 0, len(l.buf)/2)
	for i := range rest {
		start := len(buf)
		buf = append(buf, l.buf[rest[i].start:rest[i].end]...)
		rest[i].start = start
		rest[i].end = len(buf)
	}
	l.pending = rest
	l.head = 0
	l.buf = buf
	l.consumed = 0
}
