package verbs

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
)

// link is the state of one queue pair. Its fields are guarded by p.mu, which methods expect the
// caller to hold unless they lock it themselves.
type link struct {
	p    *peer
	f    *Fabric
	pair queuePair
	done chan struct{} // closed when run returns

	err    error // why the link ended; nil while it is alive
	failed bool  // ended through fail, rather than by the loss of the TCP connection
	closed bool  // pair is closed

	// Queued operations are pending[head:]. Their copied payloads are in buf.
	pending  []op
	head     int
	dequeued uint64 // total operations removed from pending
	lookup   regionLookup
	buf      []byte
	consumed int    // bytes in buf that belong to dequeued operations
	notices  []byte // encoded notices, sent ahead of pending

	discards uint64 // discarded writes not yet reported to the peer (F4)

	// Work requests are numbered consecutively. Those in [completed, posted) are outstanding, and
	// ring records the resource usage as of each.
	posted, completed uint64
	signalled         uint64 // value of posted after the last signalled request
	signalledUsage    usage  // usage as of the last signalled request
	ring              []usage
	stage             stagingBuffer
	postedBytes       uint64    // total payload bytes posted
	reqs              []request // the batch being built for the next post
	sendArmed         bool      // the next send completion wakes the reader

	credits       int  // free receive slots at the peer
	remotePortion int  // maximum payload of one SEND
	remoteOrdered bool // the peer's device.ordered; if false, words are sent by SEND
	creditsOwed   int  // reposted receive slots not yet reported to the peer

	remoteRegions map[fabric.RegionID]notice // regions announced by the peer
	localRegions  map[fabric.RegionID]*localRegion
	rows          map[fabric.RegionID]*rowCache // words last posted to each remote region
	sources       map[*source]registration
	draining      []drainingSource // released sources with outstanding requests

	scratch   []byte       // buffer for assembling a SEND
	comps     []completion // buffer for polling
	usedSlots []uint32     // receive slots waiting to be reposted
	msg       []byte       // the part of the current message received so far
	inbox     [][]byte     // complete messages not yet passed to the owner
	landed    bool         // writes may have landed since the last pollEvents
}

// usage is a snapshot of stage.tail and link.postedBytes at a request. The request's completion
// frees everything up to those positions.
type usage struct{ stage, bytes uint64 }

func newLink(p *peer, pr queuePair) *link {
	s := p.f.cfg.sizes
	mem, k := pr.stage()
	return &link{
		p: p, f: p.f, pair: pr, done: make(chan struct{}),
		ring: make([]usage, s.sends), stage: stagingBuffer{mem: mem, key: k},
		remoteRegions: map[fabric.RegionID]notice{},
		localRegions:  map[fabric.RegionID]*localRegion{},
		sources:       map[*source]registration{},
		rows:          map[fabric.RegionID]*rowCache{},
		comps:         make([]completion, 64), usedSlots: make([]uint32, 0, 64),
	}
}

// fillReceives posts all receive slots.
func (l *link) fillReceives() error {
	all := make([]uint32, l.f.cfg.sizes.receives)
	for i := range all {
		all[i] = uint32(i)
	}
	return l.pair.postReceives(all)
}

func (l *link) connect(remote endpoint) error {
	if l.closed {
		return l.err
	}
	if local := l.pair.local(); local.iwarp != remote.iwarp || local.ethernet != remote.ethernet {
		return errors.New("the adapters use different RDMA transports")
	}
	return l.pair.connect(remote)
}

// probe sends an empty message and waits for the peer's adapter to acknowledge it. The caller must
// not hold p.mu.
func (l *link) probe(deadline time.Time) error {
	first, err := l.pair.establish(deadline)
	l.p.mu.Lock()
	l.failOnError(err)
	for !first && l.err == nil && len(l.usedSlots) == 0 { // wait for the peer to send first
		l.await(receiveQueue, func() bool {
			l.poll(1)
			return len(l.usedSlots) > 0
		}, deadline)
	}
	if l.err == nil {
		l.addRequest(request{op: opSend, imm: immCredits << immKindShift}, 0)
		l.signal(&l.reqs[0])
		l.credits--
		l.post()
	}
	for l.err == nil && l.completed != l.posted {
		l.await(sendQueue, func() bool {
			l.pollSends()
			return l.completed == l.posted
		}, deadline)
	}
	defer l.p.mu.Unlock()
	if errors.Is(l.err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("the peer's adapter did not respond within %v", l.f.cfg.ProbeTimeout)
	}
	return l.err
}

// await arms q and, unless ready then returns true, sleeps until a completion or the deadline. It
// releases p.mu while sleeping.
func (l *link) await(q queue, ready func() bool, deadline time.Time) {
	l.failOnError(l.pair.arm(q))
	if l.err != nil || ready() || l.err != nil {
		return
	}
	l.p.mu.Unlock()
	err := l.pair.wait(deadline)
	l.p.mu.Lock()
	if err != nil && l.err == nil {
		l.err = fmt.Errorf("no response on the queue pair: %w", err)
	}
}

// run is the reader goroutine. It processes completions and invokes callbacks with no lock held.
func (l *link) run() {
	defer close(l.done)
	idleSince := time.Time{} // zero while completions are arriving
	spin := l.f.cfg.Spin     // doubles when spinning finds work, halves when it does not
	for {
		inbox, landed, more, err := l.pollEvents()
		for _, msg := range inbox {
			l.f.cfg.TCP.Events.Message(l.p.id, msg)
		}
		if landed {
			l.f.cfg.TCP.Events.WrittenAnywhere()
		}
		switch {
		case landed && more:
			l.f.cfg.TCP.Events.Wake()
		case landed:
			l.f.cfg.TCP.Events.Drained()
		}
		if err != nil {
			l.disconnectIfFailed()
			return
		}
		if landed || more || len(inbox) > 0 {
			if !idleSince.IsZero() {
				spin = min(2*spin, l.f.cfg.Spin)
			}
			idleSince = time.Time{}
			continue
		}
		if idleSince.IsZero() {
			idleSince = time.Now()
		}
		if time.Since(idleSince) < spin {
			runtime.Gosched()
			continue
		}
		if l.sleep() {
			spin = max(spin/2, l.f.cfg.Spin/16)
			idleSince = time.Time{}
		}
	}
}

// pollEvents locks the peer, polls, and returns the events to report to the owner.
func (l *link) pollEvents() (inbox [][]byte, landed, more bool, err error) {
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	more = l.poll(pollAttempts)
	inbox = l.inbox
	landed = l.landed
	l.inbox = nil
	l.landed = false
	return inbox, landed, more, l.err
}

// sleep blocks until the next completion, unless work is pending (Q8). It reports whether it slept.
func (l *link) sleep() bool {
	l.p.mu.Lock()
	if l.err == nil {
		l.failOnError(l.pair.arm(receiveQueue))
	}
	more := l.poll(1) // completions from before arm raise no event
	busy := more || l.err != nil || l.landed || len(l.inbox) > 0
	l.p.mu.Unlock()
	if busy {
		return false
	}
	if err := l.pair.wait(time.Time{}); err != nil {
		l.p.mu.Lock()
		l.fail(err)
		l.p.mu.Unlock()
	}
	return true
}

func (l *link) failOnError(err error) {
	if err != nil {
		l.fail(err)
	}
}

// fail marks the link as failed and tears it down. The reader then drops the TCP connection, which
// leads to Down.
func (l *link) fail(err error) {
	if l.err == nil {
		l.err = fmt.Errorf("verbs: %w", err)
		l.failed = true
		l.teardown()
	}
}

// disconnectIfFailed drops the TCP connection of a failed link, unless the link is no longer
// current: the connection may belong to its successor by now.
func (l *link) disconnectIfFailed() {
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	if l.failed && l.p.link == l {
		l.p.disconnectLocked(l.err)
	}
}

// close tears the link down for an external reason, without marking it as failed.
func (l *link) close(err error) {
	if l.err == nil {
		l.err = err
	}
	l.teardown()
}

// teardown destroys the queue pair and its registrations. After it returns, the adapter accesses no
// memory (Q4) and all keys are invalid (Q5).
func (l *link) teardown() {
	if l.closed {
		return
	}
	l.closed = true
	l.pair.close()
	for _, o := range l.localRegions {
		_ = o.close()
	}
	for s, r := range l.sources {
		_ = r.close()
		s.unref()
	}
	for _, s := range l.draining {
		_ = s.close()
		s.source.unref()
	}
	l.draining = nil
	clear(l.localRegions)
	clear(l.sources)
	l.pair.release()
	l.pending = nil
	l.buf = nil
	l.notices = nil
	l.head = 0
}

// receivePortion appends a portion to the current message, and moves the message to the inbox after the
// last portion.
func (l *link) receivePortion(portion []byte, last bool) error {
	if len(l.msg)+len(portion) > fabric.MaxMessage {
		return errs.New(errs.Corrupt, "message exceeds the limit of %d bytes", fabric.MaxMessage)
	}
	l.msg = append(l.msg, portion...)
	if last {
		l.inbox = append(l.inbox, bytes.Clone(l.msg))
		l.msg = l.msg[:0]
		if cap(l.msg) > 1<<20 {
			l.msg = nil
		}
	}
	return nil
}
