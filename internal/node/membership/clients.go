package membership

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"net"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/ids"
)

// A ClientServer serves client mounts and keeps the list of tokens; see package clients.
type ClientServer interface {
	// Greet reads the handshake of a client connection and returns the function that serves it.
	// key is the key that the client has proved to possess.
	Greet(nc net.Conn, key ed25519.PublicKey) (serve func(context.Context))
	// UseJoinToken fails if a join token was revoked.
	UseJoinToken(ctx context.Context, t identity.Token, key ed25519.PublicKey) error
	// Behind lists the clients that have not connected under the present authority yet.
	Behind() []control.Client
}

// ServeClients passes client connections and join tokens to s. Call it before Connect.
func (m *Manager) ServeClients(s ClientServer) {
	m.clients = s
	if !m.standalone() {
		m.admission.useToken = func(ctx context.Context, t identity.Token, key ed25519.PublicKey) error {
			return m.WrapTimeout(ctx, s.UseJoinToken(ctx, t, key))
		}
	}
}

// Trust returns what clients must know about the cluster's keys. It is zero on a standalone node.
func (m *Manager) Trust() identity.Trust {
	if m.standalone() {
		return identity.Trust{}
	}
	return m.keys.Rotator.Trust()
}

// Nodes returns the configured nodes and the addresses at which they are dialed, in order of ID.
func (m *Manager) Nodes() []identity.Peer {
	nodes := []identity.Peer{{Node: m.cfg.ID, Addr: m.cfg.Advertised()}}
	for id, address := range m.roster.Others() {
		nodes = append(nodes, identity.Peer{Node: id, Addr: address})
	}
	slices.SortFunc(nodes, func(a, b identity.Peer) int { return cmp.Compare(a.Node, b.Node) })
	return nodes
}

// NewClientToken returns a token for a client or an issuer. It is not valid until it has been recorded.
func (m *Manager) NewClientToken(lifetime time.Duration, issuer bool) (identity.Token, error) {
	if m.standalone() {
		return identity.Token{}, errStandalone(m.cfg)
	}
	if m.keys.Ring().Next != nil {
		return identity.Token{}, identity.ErrRotating
	}
	isRunning := func(id ids.NodeID) bool { return id == m.cfg.ID || m.links.connected(id) }
	var running, rest []string
	for _, p := range m.Nodes() {
		switch {
		case len(p.Addr) > config.MaxAddressLen:
		case isRunning(p.Node):
			running = append(running, p.Addr)
		default:
			rest = append(rest, p.Addr)
		}
	}
	create := identity.NewClientToken
	if issuer {
		create = identity.NewIssuerToken
	}
	return create(m.Trust().Authority, m.cfg.Cluster, append(running, rest...), lifetime, m.clock.Time())
}
