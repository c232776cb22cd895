package mux

import (
	"errors"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
)

type linkState int

const (
	idle        linkState = iota
	dialing               // Dial was sent
	established           // Up was reported
	closing               // Close was sent; Down is still to be reported
)

var (
	errPeerDisconnected = errors.New("the replica on the peer has dropped the link")
	errPeerStopped      = errors.New("the replica on the peer has stopped")
)

// link is the state of one channel for one peer. It is guarded by Mux.mu. The permanent channels
// use it only for Liveness.
type link struct {
	channel *Channel
	peer    *peer

	state   linkState
	session uint64
	token   uint64       // the peer's
	fence   fabric.Fence // enforces F5 across sessions
	cause   error        // why the session is closing
	asked   bool         // the owner has called Disconnect in this session

	liveness uint64 // the result of Liveness
	physical uint64 // the fabric's ReceivedFrom at the last call
	silent   int    // consecutive calls that found no traffic of this channel
	awaited  uint64 // a probe is unanswered while peer.echoes is below this
}

// dials reports whether this node starts the sessions with p.
func (m *Mux) dials(p *peer) bool { return m.self < p.id }

// dialLocked starts a session unless there is one.
func (m *Mux) dialLocked(l *link) {
	if l.state != idle {
		return
	}
	m.lastSession++
	l.state = dialing
	l.session = m.lastSession
	l.peer.sessions[l.session] = l
	m.sendLocked(l.peer, message{kind: kindDial, session: l.session, key: l.channel.key, token: l.channel.token})
}

func (l *link) establishLocked(token uint64) (notify func()) {
	l.state = established
	l.token = token
	l.fence.Connected()
	return func() { l.channel.up(l.peer.id) }
}

// closeLocked stops sending in an established session and asks the peer to do the same.
func (m *Mux) closeLocked(l *link, cause error) {
	if l.state == established {
		l.state = closing
		l.cause = cause
		l.fence.Disconnected()
		m.sendLocked(l.peer, message{kind: kindClose, session: l.session})
	}
}

// endLocked forgets the session. It reports whether Down is due.
func (l *link) endLocked() bool {
	wasUp := l.state >= established
	delete(l.peer.sessions, l.session)
	l.state = idle
	l.session = 0
	l.asked = false
	l.fence.Disconnected()
	return wasUp
}

// onControlLocked handles a message that starts or ends a session.
func (m *Mux) onControlLocked(p *peer, msg message) (notify func(), err error) {
	l := p.sessions[msg.session]
	switch {
	case msg.kind == kindAnnounce && m.dials(p):
		if c := m.findLocked(msg.key); c != nil {
			m.dialLocked(c.linkLocked(p)) // a Dial that is unanswered will find the channel
		}
	case msg.kind == kindDial && !m.dials(p) && l == nil && msg.session >= firstSession:
		return m.acceptLocked(p, msg)
	case l == nil && msg.kind != kindAnnounce && msg.kind != kindDial: // this node has sent Reset
	case msg.kind == kindAccept && l.state == dialing:
		return l.establishLocked(msg.token), nil
	case msg.kind == kindClose && l.state != dialing:
		m.closeLocked(l, errPeerDisconnected)
		m.sendLocked(p, message{kind: kindClosed, session: l.session})
	case msg.kind == kindClosed && l.state == closing:
		cause := l.cause
		l.endLocked()
		if m.dials(p) {
			m.dialLocked(l)
		}
		return func() { l.channel.down(p.id, cause) }, nil
	case msg.kind == kindReset:
		if l.endLocked() {
			return func() { l.channel.down(p.id, errPeerStopped) }, nil
		}
	default:
		return nil, errs.New(errs.Corrupt, "unexpected channel message of kind %d", msg.kind)
	}
	return nil, nil
}

func (m *Mux) acceptLocked(p *peer, dial message) (notify func(), err error) {
	c := m.findLocked(dial.key)
	if c == nil {
		m.sendLocked(p, message{kind: kindReset, session: dial.session})
		return nil, nil
	}
	l := c.linkLocked(p)
	if l.state != idle {
		return nil, errs.New(errs.Corrupt, "second session for group %d", c.key.Group)
	}
	l.session = dial.session
	p.sessions[l.session] = l
	m.sendLocked(p, message{kind: kindAccept, session: l.session, key: c.key, token: c.token})
	return l.establishLocked(dial.token), nil
}

// probeAfter is the number of calls of Liveness without traffic that cause a probe. One such
// call is normal, because callers poll at the rate of their peers' heartbeats.
const probeAfter = 2

// livenessLocked implements Liveness (MX3). A probe's echo travels behind everything that the
// peer has sent on the channel, so once it is here, the channel's silence is real.
func (m *Mux) livenessLocked(l *link) uint64 {
	p := l.peer
	bit := l.channel.bit()
	physical := m.fab.ReceivedFrom(p.id)
	progress := physical - l.physical
	l.physical = physical
	l.silent++
	switch {
	case p.heard.And(^bit)&bit != 0:
		l.silent = 0
		l.awaited = 0
		l.liveness += max(progress, 1)
	case p.echoes < l.awaited:
		l.liveness += progress
	case l.silent >= probeAfter && progress > 0 && p.up:
		l.awaited = p.echoes + 1
		if !p.probing {
			p.probing = true
			m.sendLocked(p, message{kind: kindProbe})
			m.fab.Flush()
		}
	}
	return l.liveness
}
