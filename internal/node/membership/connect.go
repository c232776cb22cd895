package membership

import (
	"context"
	"fmt"
	"net"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fabric"
	"dfs/internal/fabric/tcp"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Network is a fabric with a changeable set of peers. It is idle until Start.
type Network interface {
	fabric.Fabric
	Start()
	AddPeer(id ids.NodeID, addr string) error
	RemovePeer(id ids.NodeID)
	Conn(id ids.NodeID) net.Conn // see tcp.Fabric.Conn
}

// Connect creates the fabric. listener is nil for a standalone node.
func (m *Manager) Connect(listener net.Listener, events fabric.Events) (Network, error) {
	if listener == nil {
		m.fab = noNetwork{}
		return m.fab, nil
	}
	m.peers = m.desiredPeers()
	up := events.Up
	events.Up = func(p ids.NodeID) {
		up(p)
		m.wakePromoter()
		m.keys.Wake()
	}
	cfg := tcp.Config{
		Self: m.cfg.ID, Peers: m.peers, Listener: listener, Events: m.links.watch(events), Logger: m.log,
		Hello: func() []byte { return m.hello().encode() },
		Check: m.checkHello,
		Refused: func(peer ids.NodeID, reason string) {
			if strings.Contains(reason, outvoted) {
				m.stopOutvoted(peer)
			}
			m.links.recordRefusal(peer, fmt.Sprintf("node %d rejects this node: %s", peer, reason))
		},
	}
	m.secure(&cfg)
	var err error
	m.fab, err = m.newFabric(cfg)
	return m.fab, err
}

// hello returns this node's handshake message, with the current time.
func (m *Manager) hello() hello {
	build := dataformat.Self()
	build.Formats.Oldest = m.data.Promised()
	return hello{
		Build:       build,
		Cluster:     m.cfg.Cluster,
		Shards:      m.data.Shards,
		Replicas:    m.data.Replicas,
		Authority:   m.data.Identity.Authority,
		Clock:       hlc.FromTime(m.clock.Time()),
		ClockReport: m.clock.Report(m.engine.Serving()),
		Incarnation: m.data.Incarnation,
		Landmark:    m.engine.Landmark(),
		Serving:     m.engine.Serving(),
	}
}

// checkHello accepts or rejects a peer's handshake message, and records the outcome.
func (m *Manager) checkHello(peer ids.NodeID, b []byte) error {
	m.links.recordHello(peer)
	theirs, err := decodeHello(b)
	if err == nil {
		if theirs.Cluster == m.cfg.Cluster && theirs.Authority == m.data.Identity.Authority {
			m.clock.Compare(theirs.Clock, theirs.ClockReport, time.Duration(m.cfg.MaxSkew))
		}
		ours := m.hello()
		if peer < m.cfg.ID {
			theirs = theirs.expectCorrection(ours).discountQueueing(ours)
		}
		err = ours.check(peer, theirs, time.Duration(m.cfg.MaxSkew))
	}
	if err == nil {
		err = m.checkHistory(peer, theirs)
	}
	if err == nil {
		err = m.links.checkIncarnation(peer, theirs)
	}
	if err != nil {
		m.links.recordRefusal(peer, err.Error())
	}
	return err
}

// secure configures TLS and the handlers for clients and for join and membership requests.
func (m *Manager) secure(cfg *tcp.Config) {
	m.creds.Accept = m.keys.accept
	cfg.Divert = func(nc net.Conn) func(context.Context) {
		switch {
		case identity.IsJoinConn(nc):
			return m.admission.readJoin(nc)
		case identity.IsKeysConn(nc):
			m.keys.answerInquiry(nc) // within the limits on unauthenticated connections
			return func(context.Context) {}
		case identity.IsSecretConn(nc):
			return func(ctx context.Context) { m.serveIntroduction(ctx, nc) }
		case identity.IsClientConn(nc) && m.clients != nil:
			return m.clients.Greet(nc, identity.ClientKey(nc))
		case identity.IsMembershipConn(nc):
			return func(ctx context.Context) { m.admission.serveMembershipConn(ctx, nc) }
		}
		return nil
	}
	if !m.data.Identity.Insecure {
		cfg.Identify = m.creds.Identify
		cfg.Secure = func(ctx context.Context, nc net.Conn, peer ids.NodeID) (net.Conn, error) {
			tc, err := m.creds.Secure(ctx, nc, peer)
			if err != nil {
				m.keys.Doubt()
			}
			return tc, err
		}
		return
	}
	// Links are unencrypted, but clients and join and membership requests still use TLS on the same port.
	cfg.Secure = func(ctx context.Context, nc net.Conn, peer ids.NodeID) (net.Conn, error) {
		if peer != 0 || !startsWith(nc, tlsHandshake) {
			return nc, nil
		}
		tc, err := m.creds.Secure(ctx, nc, 0)
		if err == nil && identity.IsLinkConn(tc) {
			err = errs.New(errs.Invalid, "the peer uses TLS, but the links of this cluster are not encrypted")
		}
		return tc, err
	}
}

// tlsHandshake is the first byte of a TLS connection. The other protocols start with a letter.
const tlsHandshake = 22

// startsWith peeks at the first byte of a connection.
func startsWith(nc net.Conn, want byte) bool {
	socket, ok := nc.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return false
	}
	first := make([]byte, 1)
	err = raw.Read(func(fd uintptr) bool {
		_, _, err := unix.Recvfrom(int(fd), first, unix.MSG_PEEK)
		return err != unix.EAGAIN
	})
	return err == nil && first[0] == want
}

// noNetwork is the no-op fabric of a standalone node.
type noNetwork struct{}

func (noNetwork) Register(fabric.RegionID, []byte)                      {}
func (noNetwork) Deregister(fabric.RegionID)                            {}
func (noNetwork) Source([]byte) func()                                  { return func() {} }
func (noNetwork) Write(ids.NodeID, fabric.RegionID, int, []byte)        {}
func (noNetwork) WriteWords(ids.NodeID, fabric.RegionID, int, []uint64) {}
func (noNetwork) Send(ids.NodeID, []byte)                               {}
func (noNetwork) Disconnect(ids.NodeID, error)                          {}
func (noNetwork) ReceivedFrom(ids.NodeID) uint64                        { return 0 }
func (noNetwork) Start()                                                {}
func (noNetwork) AddPeer(ids.NodeID, string) error                      { return nil }
func (noNetwork) RemovePeer(ids.NodeID)                                 {}
func (noNetwork) Conn(ids.NodeID) net.Conn                              { return nil }
func (noNetwork) Flush()                                                {}
func (noNetwork) Stats() fabric.Stats                                   { return fabric.Stats{} }
func (noNetwork) Close() error                                          { return nil }
