package identity

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// ALPN protocol names (RFC 7301). They tell apart the kinds of connections on a node's port.
const (
	linkProtocol       = "dfs-link/1"
	joinProtocol       = "dfs-join/1"
	membershipProtocol = "dfs-ask/1"
	clientProtocol     = "dfs-client/1"
	secretProtocol     = "dfs-secret/1"
	keysProtocol       = "dfs-keys/1"
)

// Credentials holds the certificates and keys with which a node authenticates itself and verifies
// its peers. Its methods are safe for concurrent use.
type Credentials struct {
	Name  Name
	Clock func() time.Time
	// SystemClock, if set, is the clock of the machine, whose jumps Clock does not follow. See Certificate.
	SystemClock func() time.Time
	// Accept, if set, is called with the name and the key of each verified peer. It returns an error to
	// reject the peer, for example because it was replaced (ID2).
	Accept func(Name, ed25519.PublicKey) error
	// Secret, if set, also admits the connections of Secret.Dial.
	Secret *Secret

	mu        sync.Mutex // guards the rest
	authority *Authority
	key       ed25519.PrivateKey
	cert      *x509.Certificate
}

// Authority returns the authority that the node trusts.
func (c *Credentials) Authority() *Authority {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.authority
}

// Key returns the node's key.
func (c *Credentials) Key() ed25519.PrivateKey {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.key
}

// Replace makes later handshakes use another authority, key and certificate.
func (c *Credentials) Replace(a *Authority, key ed25519.PrivateKey, cert *x509.Certificate) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.authority = a
	c.key = key
	c.cert = cert
}

// NewCredentials returns the credentials for a DER-encoded node certificate. It returns
// errs.Corrupt if the certificate is malformed or does not match key, and errs.AccessDenied if a
// did not issue it.
func NewCredentials(
	a *Authority, certificate []byte, key ed25519.PrivateKey, clock func() time.Time,
) (*Credentials, error) {
	cert, err := x509.ParseCertificate(certificate)
	if err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "parse node certificate")
	}
	if pub, ok := cert.PublicKey.(ed25519.PublicKey); !ok || !pub.Equal(key.Public()) {
		return nil, errs.New(errs.Corrupt, "node key does not match the node certificate")
	}
	// Accept an expired certificate; Certificate renews it.
	name, err := a.Verify(cert, cert.NotAfter)
	if err != nil {
		return nil, errs.Wrap(errs.KindOf(err), err, "verify node certificate")
	}
	return &Credentials{Name: name, Clock: clock, authority: a, key: key, cert: cert}, nil
}

// Certificate returns the node's certificate. If the node has the CA key, it first renews a
// certificate that has less than a third of its lifetime left, by Clock or by SystemClock.
//
// SystemClock matters after the cluster has been off for more than a year. All nodes then go on with their
// old time, until the operator accepts the new time on one node. The other nodes hear of that in a
// handshake, so their certificates must already be valid at the new time.
func (c *Credentials) Certificate() *x509.Certificate {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.certificateLocked()
}

func (c *Credentials) certificateLocked() *x509.Certificate {
	now := c.Clock()
	if c.SystemClock != nil && c.SystemClock().After(now) {
		now = c.SystemClock()
	}
	if c.authority.Key != nil && now.After(c.cert.NotAfter.Add(-nodeCertLifetime/3)) {
		if fresh, err := c.authority.Issue(c.Name, PublicKey(c.key), now); err == nil {
			c.cert = fresh
		}
	}
	return c.cert
}

// tlsCertificate returns the chain to present in a handshake. It includes the CA certificate for
// joining nodes, which know only its fingerprint.
func (c *Credentials) tlsCertificate() *tls.Certificate {
	c.mu.Lock()
	defer c.mu.Unlock()
	return &tls.Certificate{Certificate: [][]byte{c.certificateLocked().Raw, c.authority.Cert.Raw}, PrivateKey: c.key}
}

// Secure wraps nc in TLS and performs the handshake. peer is the expected node for an outgoing
// connection, and 0 for an incoming one. An incoming connection is not necessarily a link; see
// IsJoinConn, IsMembershipConn, IsClientConn, IsKeysConn and IsSecretConn.
func (c *Credentials) Secure(ctx context.Context, nc net.Conn, peer ids.NodeID) (net.Conn, error) {
	tc := tls.Client(nc, c.clientConfig(peer, linkProtocol))
	if peer == 0 {
		tc = tls.Server(&gatherer{Conn: nc}, c.serverConfig())
	}
	return tc, tc.HandshakeContext(ctx)
}

// baseConfig returns the settings common to client and server. It disables the standard
// verification, which is based on host names; both ends call Authority.Verify instead. Session
// resumption is off, so every handshake verifies a certificate.
func (c *Credentials) baseConfig() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Time: c.Clock, SessionTicketsDisabled: true,
		InsecureSkipVerify: true,
	}
}

func (c *Credentials) clientConfig(peer ids.NodeID, protocol string) *tls.Config {
	cfg := c.baseConfig()
	cfg.NextProtos = []string{protocol}
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return c.tlsCertificate(), nil
	}
	cfg.VerifyConnection = func(s tls.ConnectionState) error {
		name, err := c.verify(s)
		if err == nil {
			err = c.accept(name, s.PeerCertificates[0])
		}
		if err == nil && name.Node != peer {
			err = errs.New(errs.AccessDenied, "node %d answers at the address of node %d", name.Node, peer)
		}
		return err
	}
	return cfg
}

func (c *Credentials) serverConfig() *tls.Config {
	link := c.baseConfig()
	link.NextProtos = []string{linkProtocol, membershipProtocol}
	link.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.tlsCertificate(), nil }
	link.ClientAuth = tls.RequireAnyClientCert
	link.VerifyConnection = func(s tls.ConnectionState) error {
		name, err := c.verify(s)
		// For membership requests, Identify calls Accept after the handshake, so that the peer can
		// be told why it is rejected.
		if err == nil && s.NegotiatedProtocol != membershipProtocol {
			err = c.accept(name, s.PeerCertificates[0])
		}
		return err
	}
	link.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		guest := c.baseConfig()
		guest.GetCertificate = link.GetCertificate
		switch {
		case slices.Contains(hello.SupportedProtos, joinProtocol):
			guest.NextProtos = []string{joinProtocol}
		case slices.Contains(hello.SupportedProtos, keysProtocol):
			guest.NextProtos = []string{keysProtocol}
		case slices.Contains(hello.SupportedProtos, clientProtocol):
			guest.NextProtos = []string{clientProtocol}
			guest.ClientAuth = tls.RequireAnyClientCert
		case slices.Contains(hello.SupportedProtos, secretProtocol) && c.Secret != nil:
			return c.Secret.config(), nil
		default:
			return nil, nil
		}
		return guest, nil
	}
	return link
}

// verify checks the peer's certificate and returns the name in it.
func (c *Credentials) verify(s tls.ConnectionState) (Name, error) {
	if s.NegotiatedProtocol == "" || len(s.PeerCertificates) == 0 {
		return Name{}, errs.New(errs.AccessDenied, "peer did not negotiate protocol %s", linkProtocol)
	}
	name, err := c.Authority().Verify(s.PeerCertificates[0], c.Clock())
	if err == nil && name.Cluster != c.Name.Cluster {
		err = errs.New(errs.AccessDenied, "node %d belongs to cluster %q, not to %q",
			name.Node, name.Cluster, c.Name.Cluster)
	}
	return name, err
}

func (c *Credentials) accept(name Name, cert *x509.Certificate) error {
	if c.Accept == nil {
		return nil
	}
	key, _ := cert.PublicKey.(ed25519.PublicKey)
	return c.Accept(name, key)
}

// Identify returns the ID of the peer on a connection returned by Secure, or errs.AccessDenied if
// the peer is not authenticated. If Accept denies access to the peer of a membership connection, Identify
// returns errs.NotFound, so that the caller can tell a replaced node that it is no longer a member.
func (c *Credentials) Identify(nc net.Conn) (ids.NodeID, error) {
	p := protocol(nc)
	if p != linkProtocol && p != membershipProtocol {
		return 0, errs.New(errs.AccessDenied, "peer did not present a certificate")
	}
	state := nc.(*tls.Conn).ConnectionState()
	name, err := c.verify(state) // again: the authority may have been replaced since the handshake
	if err == nil && p == membershipProtocol {
		if refused := c.accept(name, state.PeerCertificates[0]); errs.KindOf(refused) == errs.AccessDenied {
			err = errs.Wrap(errs.NotFound, refused, "not in the cluster any more")
		} else {
			err = refused
		}
	}
	return name.Node, err
}

// PeerOf returns the certificate of the peer on a link or a membership connection, and a value that
// only the two ends of that connection have. It returns nil for any other connection.
func PeerOf(nc net.Conn) (cert *x509.Certificate, binding []byte) {
	if p := protocol(nc); p != linkProtocol && p != membershipProtocol {
		return nil, nil
	}
	state := nc.(*tls.Conn).ConnectionState()
	binding, _ = state.ExportKeyingMaterial("EXPORTER-Channel-Binding", nil, 32) // RFC 9266
	return state.PeerCertificates[0], binding
}

// IsLinkConn reports whether a connection returned by Secure is a link between nodes.
func IsLinkConn(nc net.Conn) bool { return protocol(nc) == linkProtocol }

// IsJoinConn reports whether a connection returned by Secure carries a JoinRequest. The peer of
// such a connection has no certificate.
func IsJoinConn(nc net.Conn) bool { return protocol(nc) == joinProtocol }

// IsMembershipConn reports whether a connection returned by Secure carries a MembershipRequest.
// Identify returns the requesting node.
func IsMembershipConn(nc net.Conn) bool { return protocol(nc) == membershipProtocol }

// protocol returns the negotiated ALPN protocol, or "" if there is none.
func protocol(nc net.Conn) string {
	tc, ok := nc.(*tls.Conn)
	if !ok {
		return ""
	}
	return tc.ConnectionState().NegotiatedProtocol
}

// DialMembership performs the mutual TLS handshake on nc for a MembershipRequest to peer.
func (c *Credentials) DialMembership(ctx context.Context, nc net.Conn, peer ids.NodeID) (net.Conn, error) {
	tc := tls.Client(nc, c.clientConfig(peer, membershipProtocol))
	return tc, tc.HandshakeContext(ctx)
}

// DialJoin performs the TLS handshake on nc for a JoinRequest. It fails unless the server is a node
// of the cluster whose CA has the fingerprint want.
func DialJoin(ctx context.Context, nc net.Conn, want Fingerprint, clock func() time.Time) (net.Conn, error) {
	tc := tls.Client(nc, &tls.Config{
		MinVersion: tls.VersionTLS13, Time: clock, InsecureSkipVerify: true, NextProtos: []string{joinProtocol},
		VerifyConnection: func(s tls.ConnectionState) error {
			_, err := checkPinned(s, joinProtocol, want, clock())
			return err
		},
	})
	return tc, tc.HandshakeContext(ctx)
}

// ErrOtherAuthority is part of the error of DialJoin and DialClient if the node has another authority
// than the caller wants.
var ErrOtherAuthority = errs.New(errs.AccessDenied, "the remote node does not belong to the cluster of the token")

// checkPinned verifies that the server speaks protocol and presented a node certificate issued by
// the CA with the fingerprint want. It returns the server's name.
func checkPinned(s tls.ConnectionState, protocol string, want Fingerprint, now time.Time) (Name, error) {
	if s.NegotiatedProtocol != protocol {
		return Name{}, errs.New(errs.AccessDenied, "peer did not negotiate protocol %s", protocol)
	}
	if n := len(s.PeerCertificates); n != 2 || sha256.Sum256(s.PeerCertificates[1].Raw) != want {
		if n == 2 && generation(s.PeerCertificates[1].Subject) > 1 {
			return Name{}, fmt.Errorf("%w (%s), or has replaced its keys since", ErrOtherAuthority, want.Short())
		}
		return Name{}, fmt.Errorf("%w (%s)", ErrOtherAuthority, want.Short())
	}
	a, err := ParseAuthority(s.PeerCertificates[1].Raw, nil)
	if err != nil {
		return Name{}, err
	}
	return a.Verify(s.PeerCertificates[0], now)
}
