package verbs

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
)

// poll processes send and receive completions, then posts the queued operations that now fit. It
// tries an empty receive queue up to attempts times. It reports whether more completions may be
// pending.
func (l *link) poll(attempts int) (more bool) {
	if l.err != nil {
		return false
	}
	l.pollSends()
	n := 0
	if l.err == nil {
		var err error
		n, err = l.pair.poll(receiveQueue, l.comps, attempts)
		l.failOnError(err)
	}
	for i := 0; i < n && l.err == nil; i++ {
		l.failOnError(l.handleReceive(&l.comps[i]))
	}
	// Repost receive slots in batches, which is safe because the peer tracks its credits. Do not
	// let batching delay a credit update that is due.
	all := l.f.cfg.sizes.receives
	if l.err == nil && (len(l.usedSlots) >= all/8 || l.creditsOwed+len(l.usedSlots) >= all/2) {
		l.failOnError(l.pair.postReceives(l.usedSlots))
		l.creditsOwed += len(l.usedSlots)
		l.usedSlots = l.usedSlots[:0]
	}
	l.pump()
	return n == len(l.comps)
}

// handleReceive processes one receive completion.
func (l *link) handleReceive(c *completion) error {
	s := &l.f.cfg.sizes
	if c.status != 0 {
		return fmt.Errorf("receiving: %s", statusText(c.status))
	}
	if c.id >= uint64(s.receives) || c.hasImm == 0 {
		return errs.New(errs.Corrupt, "unexpected receive completion")
	}
	l.credits += int(c.imm & maxCredits)
	if l.credits > maxCredits {
		return errs.New(errs.Corrupt, "peer granted too many credits")
	}
	l.usedSlots = append(l.usedSlots, uint32(c.id))
	l.f.received.Add(uint64(c.size))
	l.p.received.Add(uint64(c.size) + immSize)
	kind := c.imm >> immKindShift
	l.landed = l.landed || kind != immCredits // writes may precede any other kind
	if kind == immWake {
		return nil
	}
	if c.size > uint32(s.portion) {
		return errs.New(errs.Corrupt, "received %d bytes in a slot of %d", c.size, s.portion)
	}
	portion := l.pair.slot(int(c.id))[:c.size]
	switch kind {
	case immMessage:
		return l.receivePortion(portion, c.imm&immLast != 0)
	case immNotices:
		return eachNotice(portion, l.handleNotice)
	case immCredits:
		return nil
	case immWords:
		return l.storeWords(portion)
	}
	return errs.New(errs.Corrupt, "invalid immediate data %#x", c.imm)
}

// storeWords stores words that the peer sent by SEND (F2). They arrive after all earlier writes,
// and before the peer acknowledges a revocation of the region.
func (l *link) storeWords(b []byte) error {
	if len(b) > wordsHeaderSize && len(b)%8 == 0 {
		id := fabric.RegionID(binary.LittleEndian.Uint64(b))
		off := binary.LittleEndian.Uint64(b[8:])
		b = b[wordsHeaderSize:]
		o := l.localRegions[id]
		if o != nil && off%8 == 0 && off <= uint64(len(o.mem)) && uint64(len(b)) <= uint64(len(o.mem))-off {
			words := fabric.Words(o.mem[off:])
			for i := range len(b) / 8 {
				atomic.StoreUint64(&words[i], binary.NativeEndian.Uint64(b[8*i:]))
			}
			return nil
		}
	}
	return errs.New(errs.Corrupt, "peer sent words for an invalid region or range")
}

// pollSends processes send completions and frees the resources of the completed requests.
func (l *link) pollSends() {
	for l.err == nil && l.completed < l.signalled {
		n, err := l.pair.poll(sendQueue, l.comps, 1)
		if err != nil {
			l.fail(err)
			return
		}
		for _, c := range l.comps[:n] {
			if c.status != 0 {
				l.fail(fmt.Errorf("sending: %s", statusText(c.status)))
				return
			}
			if c.id+1 > l.completed && c.id < l.posted {
				l.completed = c.id + 1
				l.stage.head = l.ring[c.id%uint64(len(l.ring))].stage
			}
		}
		l.releaseDrained()
		l.sendArmed = l.sendArmed && n == 0
		if n < len(l.comps) {
			return
		}
	}
}

// statusText describes a value of enum ibv_wc_status.
func statusText(status uint32) string {
	names := []string{
		"success", "local length error", "local queue pair operation error", "local EE context error",
		"local protection error",
		"flushed: the queue pair is in the error state", "memory window bind error", "bad response",
		"local access error", "the peer refused the request",
		"the peer refused the memory access", "the peer's operation failed",
		"the peer does not respond", "the peer has no receive slots",
	}
	if int(status) < len(names) {
		return names[status]
	}
	return fmt.Sprintf("status %d", status)
}
