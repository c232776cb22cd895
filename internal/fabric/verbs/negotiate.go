package verbs

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

var errClosed = errors.New("closed by this node")

// state is the progress of the transport negotiation with a peer.
type state int

const (
	stateOffline   state = iota
	stateOffered         // this end has sent its Offer
	stateConnected       // both offered a queue pair, and this end has tried to connect its own
	stateUp
)

// peer holds the negotiation state and the link for another node.
type peer struct {
	f  *Fabric
	id ids.NodeID

	// dirty is set while the peer is in Fabric.dirty. Only the owner's goroutine uses it.
	dirty bool

	received atomic.Uint64 // total bytes reported by receive completions

	mu          sync.Mutex
	fence       fabric.Fence
	state       state
	reason      string // why RDMA is not in use, or why the last link ended
	candidate   *link  // the link being negotiated
	link        *link  // the established link; nil if disconnected or using TCP
	connectedAt time.Time

	earlyFailures int       // consecutive links that failed within minStableUptime
	localResult   *setupMsg // each end's Result; nil until known
	remoteResult  *setupMsg
	required      bool // the peer's Mode is Required
}

// onTCPUp starts the negotiation on a new TCP connection.
func (f *Fabric) onTCPUp(id ids.NodeID) {
	p := f.peer(id)
	p.mu.Lock()
	p.state = stateOffered
	p.localResult = nil
	p.remoteResult = nil
	p.connectedAt = time.Now()
	offer := setupMsg{kind: setupOffer, required: f.cfg.Mode == Required, reason: f.noDevReason}
	switch {
	case f.dev == nil || f.closing.Load():
	case f.cfg.Mode == Auto && p.earlyFailures >= maxEarlyFailures:
		offer.reason = fmt.Sprintf("%d consecutive queue pairs failed early; using TCP until the next connection: %s",
			p.earlyFailures, p.reason)
		p.earlyFailures = 0 // the next TCP connection tries again
	default:
		if err := p.prepare(&offer); err != nil {
			offer.reason = "cannot create queue pair: " + err.Error()
		}
	}
	p.reason = offer.reason
	p.mu.Unlock()
	f.sendSetup(id, offer)
}

// prepare creates the candidate link and fills in offer with its endpoint and limits.
func (p *peer) prepare(offer *setupMsg) error {
	pair, err := p.f.dev.open(p.f.cfg.sizes)
	if err != nil {
		return err
	}
	p.candidate = newLink(p, pair)
	if err := p.candidate.fillReceives(); err != nil {
		p.candidate.close(err)
		p.candidate = nil
		return err
	}
	offer.ok = true
	offer.end = pair.local()
	offer.receives = p.f.cfg.sizes.receives
	offer.portion = p.f.cfg.sizes.portion
	offer.ordered = p.f.dev.ordered()
	return nil
}

func (f *Fabric) sendSetup(id ids.NodeID, s setupMsg) {
	f.tcpMu.Lock()
	defer f.tcpMu.Unlock()
	f.inner.Send(id, s.encode())
	f.inner.Flush()
}

// onTCPMessage handles a message from the TCP connection. Messages belong to the negotiation until
// the link is up, and to the owner afterwards.
func (f *Fabric) onTCPMessage(id ids.NodeID, msg []byte) {
	p := f.peer(id)
	p.mu.Lock()
	up := p.state == stateUp
	overTCP := p.link == nil
	p.mu.Unlock()
	if up {
		if overTCP {
			f.cfg.TCP.Events.Message(id, msg)
		} else {
			f.disconnect(p, errs.New(errs.Corrupt, "unexpected TCP message on an RDMA link"))
		}
		return
	}
	s, err := decodeSetup(msg)
	if err == nil {
		err = p.handleSetup(s)
	}
	if err != nil {
		f.disconnect(p, err)
	}
}

// handleSetup advances the negotiation. On error, the caller drops the connection.
func (p *peer) handleSetup(s setupMsg) error {
	p.mu.Lock()
	current := p.state
	p.mu.Unlock()
	switch {
	case s.kind == setupOffer && current == stateOffered:
		return p.handleOffer(s)
	case s.kind == setupConnected && current == stateConnected:
		p.probe()
		return p.decide()
	case s.kind == setupResult && current == stateConnected:
		p.mu.Lock()
		p.remoteResult = &s
		resultPending := p.localResult == nil
		p.mu.Unlock()
		if resultPending {
			if s.ok {
				return errs.New(errs.Corrupt, "node %d reported a successful probe before connecting", p.id)
			}
			p.sendResult(errors.New("the peer could not connect its queue pair"))
		}
		return p.decide()
	case current == stateOffline:
		return nil // the connection is shutting down
	}
	return errs.New(errs.Corrupt, "node %d sent an unexpected setup message of kind %d", p.id, s.kind)
}

// handleOffer connects the queue pair if both ends have one, and otherwise falls back to TCP.
func (p *peer) handleOffer(s setupMsg) error {
	p.mu.Lock()
	p.required = s.required
	l := p.candidate
	p.mu.Unlock()
	if l == nil || !s.ok {
		reason := p.fallbackReason()
		if l != nil {
			reason = fmt.Sprintf("node %d: %s", p.id, s.reason)
		}
		return p.fallBackToTCP(reason)
	}
	p.mu.Lock()
	p.state = stateConnected
	// every SEND must fit in the staging buffer
	l.remotePortion = min(s.portion, len(l.stage.mem)/8)
	l.remoteOrdered = s.ordered
	l.credits = s.receives
	err := l.connect(s.end)
	p.mu.Unlock()
	if err != nil {
		p.sendResult(fmt.Errorf("connecting the queue pair: %w", err))
		return p.decide()
	}
	p.f.sendSetup(p.id, setupMsg{kind: setupConnected})
	return nil
}

// probe tests the candidate link and sends the Result, unless one was already sent.
func (p *peer) probe() {
	p.mu.Lock()
	l := p.candidate
	answered := p.localResult != nil
	p.mu.Unlock()
	if l == nil || answered {
		return
	}
	p.sendResult(l.probe(time.Now().Add(p.f.cfg.ProbeTimeout)))
}

// sendResult tells the peer whether the queue pair works.
func (p *peer) sendResult(err error) {
	s := setupMsg{kind: setupResult, ok: err == nil}
	if err != nil {
		s.reason = err.Error()
	}
	p.mu.Lock()
	p.localResult = &s
	p.mu.Unlock()
	p.f.sendSetup(p.id, s)
}

// decide selects the transport and brings the link up once both Results are known (Q7).
func (p *peer) decide() error {
	p.mu.Lock()
	local := p.localResult
	remote := p.remoteResult
	p.mu.Unlock()
	switch {
	case local == nil || remote == nil:
		return nil
	case !local.ok:
		return p.fallBackToTCP(local.reason)
	case !remote.ok:
		return p.fallBackToTCP(fmt.Sprintf("node %d: %s", p.id, remote.reason))
	}
	p.f.regionsMu.Lock()
	p.mu.Lock()
	l := p.candidate
	if l == nil || p.state != stateConnected {
		p.mu.Unlock()
		p.f.regionsMu.Unlock()
		return nil
	}
	p.candidate = nil
	p.link = l
	for s := range p.f.sources {
		l.addSource(s)
	}
	for id, r := range p.f.regions {
		l.announce(id, r)
	}
	l.pump()
	p.markUpAndUnlock("")
	p.f.regionsMu.Unlock()
	p.f.cfg.TCP.Events.Up(p.id)
	p.f.wg.Go(l.run)
	return nil
}

// markUpAndUnlock marks the link as up and releases p.mu.
func (p *peer) markUpAndUnlock(reason string) {
	p.state = stateUp
	p.reason = reason
	p.fence.Connected()
	p.mu.Unlock()
}

// fallBackToTCP brings the link up without a queue pair. It fails if either end requires RDMA.
func (p *peer) fallBackToTCP(reason string) error {
	p.mu.Lock()
	if p.candidate != nil {
		p.candidate.close(errors.New(reason))
		p.candidate = nil
	}
	required := p.required || p.f.cfg.Mode == Required
	if p.state == stateOffline {
		p.mu.Unlock()
		return nil
	}
	if required {
		p.reason = reason
		p.mu.Unlock()
		if refused := p.f.cfg.TCP.Refused; refused != nil {
			refused(p.id, fmt.Sprintf("the link to node %d must use verbs but cannot: %s", p.id, reason))
		}
		return errs.New(errs.NotSupported, "the link must use verbs but cannot: %s", reason)
	}
	p.markUpAndUnlock(reason)
	p.f.cfg.TCP.Events.Up(p.id)
	return nil
}

// onTCPDown tears down the link or negotiation of a broken TCP connection, and calls Down if the
// link was up.
func (f *Fabric) onTCPDown(id ids.NodeID, err error) {
	p := f.peer(id)
	p.mu.Lock()
	prev := p.state
	l := p.link
	candidate := p.candidate
	p.state = stateOffline
	p.link = nil
	p.candidate = nil
	p.fence.Disconnected()
	for _, l := range []*link{l, candidate} {
		if l != nil {
			l.close(err) // no write lands after this (Q4)
		}
	}
	if l != nil {
		err = l.err
	}
	if prev == stateUp {
		p.reason = err.Error()
		switch {
		case time.Since(p.connectedAt) > minStableUptime:
			p.earlyFailures = 0
		case l != nil && l.failed:
			p.earlyFailures++
		}
	} else if p.reason == "" {
		p.reason = err.Error()
	}
	p.mu.Unlock()
	if l != nil {
		<-l.done
	}
	if prev == stateUp && !f.closing.Load() {
		f.cfg.TCP.Events.Down(id, err)
	}
}

// disconnect drops the TCP connection to p, and with it the link. The TCP fabric then reconnects.
func (f *Fabric) disconnect(p *peer, reason error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.disconnectLocked(reason)
}

// disconnectLocked implements disconnect. Holding p.mu throughout ensures that it drops this link's
// connection and not a newer one, because onTCPDown needs the lock before the next connection can
// come up.
func (p *peer) disconnectLocked(reason error) {
	for _, l := range []*link{p.candidate, p.link} {
		if l != nil {
			l.fail(reason)
		}
	}
	if p.state != stateUp {
		p.reason = reason.Error()
	}
	if !p.f.closing.Load() {
		p.f.inner.Disconnect(p.id, reason)
	}
}

// fallbackReason returns why this end offered no queue pair.
func (p *peer) fallbackReason() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.reason
}
