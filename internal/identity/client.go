package identity

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"net"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// DialClient performs the TLS handshake of a client mount on nc, and returns the ID of the node
// that answered. It fails unless that node belongs to the cluster whose CA has the fingerprint
// want.
func DialClient(
	ctx context.Context, nc net.Conn, want Fingerprint, key ed25519.PrivateKey, clock func() time.Time,
) (net.Conn, ids.NodeID, error) {
	cert, err := clientCertificate(key)
	if err != nil {
		return nil, 0, err
	}
	var server Name
	tc := tls.Client(&gatherer{Conn: nc}, &tls.Config{
		MinVersion: tls.VersionTLS13, Time: clock, InsecureSkipVerify: true, NextProtos: []string{clientProtocol},
		Certificates: []tls.Certificate{cert},
		VerifyConnection: func(s tls.ConnectionState) (err error) {
			server, err = checkPinned(s, clientProtocol, want, clock())
			return err
		},
	})
	err = tc.HandshakeContext(ctx)
	return tc, server.Node, err
}

// clientCertificate returns a self-signed certificate for key. The peer looks only at the key.
func clientCertificate(key ed25519.PrivateKey) (tls.Certificate, error) {
	template := &x509.Certificate{SerialNumber: serial(), NotBefore: beginning, NotAfter: never}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return tls.Certificate{}, errs.Wrap(errs.Invalid, err, "create client certificate")
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}

// IsClientConn reports whether a connection returned by Secure comes from a client mount.
func IsClientConn(nc net.Conn) bool { return protocol(nc) == clientProtocol }

// ClientKey returns the key that the peer of a client connection has proved to possess. It returns
// nil for any other connection or type of key. The caller must check that the key is authorized.
func ClientKey(nc net.Conn) ed25519.PublicKey {
	if !IsClientConn(nc) {
		return nil
	}
	key, _ := nc.(*tls.Conn).ConnectionState().PeerCertificates[0].PublicKey.(ed25519.PublicKey)
	return key
}
