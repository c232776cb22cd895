package tcp

import (
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
)

// pendingHandshakes tracks accepted connections that are not yet authenticated (K6). Any host can
// open them, so a full set must not block new arrivals. Instead, the host with the most pending
// connections loses its oldest one. A real peer finishes its handshake quickly, and a host that
// opens many stalled connections evicts only its own.
type pendingHandshakes struct {
	mu     sync.Mutex
	conns  []net.Conn           // oldest first
	logged map[string]time.Time // time at which each error text, without digits, was logged
}

// maxPendingHandshakes bounds the resources that unauthenticated clients can consume.
const maxPendingHandshakes = 64

// Handshake errors of unknown clients are rate-limited so that they cannot fill the disk. Each
// distinct error is logged once per logInterval, up to maxLoggedErrors of them.
const (
	logInterval     = time.Minute
	maxLoggedErrors = 32
)

var errEvicted = errs.New(errs.Busy,
	"handshake: evicted because more than %d connections are unauthenticated", maxPendingHandshakes)

// add tracks nc. If that exceeds the limit, it evicts and closes one connection.
func (p *pendingHandshakes) add(nc net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = append(p.conns, nc)
	if len(p.conns) <= maxPendingHandshakes {
		return
	}
	perHost := map[string]int{}
	for _, other := range p.conns {
		perHost[remoteHost(other)]++
	}
	victim := 0
	for i, other := range p.conns {
		if perHost[remoteHost(other)] > perHost[remoteHost(p.conns[victim])] {
			victim = i
		}
	}
	_ = p.conns[victim].Close()
	p.conns = slices.Delete(p.conns, victim, victim+1)
}

// remove stops tracking nc. It returns false if nc was evicted.
func (p *pendingHandshakes) remove(nc net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(p.conns, nc)
	if i >= 0 {
		p.conns = slices.Delete(p.conns, i, i+1)
	}
	return i >= 0
}

// shouldLog reports whether the rate limit allows logging err, and records it if so.
func (p *pendingHandshakes) shouldLog(err error) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	text := stripDigits(err.Error())
	maps.DeleteFunc(p.logged, func(_ string, at time.Time) bool { return now.Sub(at) >= logInterval })
	if _, known := p.logged[text]; known || len(p.logged) >= maxLoggedErrors {
		return false
	}
	if p.logged == nil {
		p.logged = map[string]time.Time{}
	}
	p.logged[text] = now
	return true
}

// remoteHost returns the host at the other end of nc. All Unix sockets count as one host.
func remoteHost(nc net.Conn) string {
	host, _, _ := net.SplitHostPort(nc.RemoteAddr().String())
	return host
}
