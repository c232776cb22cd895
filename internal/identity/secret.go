package identity

import (
	"context"
	"crypto/ed25519"
	"crypto/pbkdf2"
	"crypto/sha256"
	"crypto/tls"
	"net"

	"dfs/internal/leaf/errs"
)

const (
	// MinSecret is the least length of a shared secret in bytes. Anyone who can connect learns its
	// public key, and can test guesses offline.
	MinSecret = 16

	secretIterations = 50_000
)

// ErrOtherSecret says that the peer speaks the protocol of a Secret, but has another one.
var ErrOtherSecret = errs.New(errs.AccessDenied, "it has another secret")

// A Secret authenticates programs to each other before they have certificates. All of them derive the
// same key from it, and each end of a connection proves that it has that key.
type Secret struct {
	public ed25519.PublicKey
	cert   tls.Certificate
}

// NewSecret derives the key of a shared secret. It fails with errs.Invalid if text is too short.
func NewSecret(text string) (*Secret, error) {
	if len(text) < MinSecret {
		return nil, errs.New(errs.Invalid, "the secret has %d bytes, and needs at least %d", len(text), MinSecret)
	}
	seed, err := pbkdf2.Key(sha256.New, text, []byte(secretProtocol), secretIterations, ed25519.SeedSize)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "derive a key from the secret")
	}
	key := ed25519.NewKeyFromSeed(seed)
	cert, err := clientCertificate(key)
	return &Secret{key.Public().(ed25519.PublicKey), cert}, err
}

func (s *Secret) config() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, InsecureSkipVerify: true,
		NextProtos: []string{secretProtocol}, Certificates: []tls.Certificate{s.cert},
		ClientAuth: tls.RequireAnyClientCert,
		VerifyConnection: func(state tls.ConnectionState) error {
			if state.NegotiatedProtocol != secretProtocol || len(state.PeerCertificates) == 0 {
				return errs.New(errs.AccessDenied, "peer did not negotiate protocol %s", secretProtocol)
			}
			if !s.public.Equal(state.PeerCertificates[0].PublicKey) {
				return ErrOtherSecret
			}
			return nil
		},
	}
}

// Dial performs the TLS handshake on an outgoing connection. It may fail with ErrOtherSecret.
func (s *Secret) Dial(ctx context.Context, nc net.Conn) (net.Conn, error) {
	tc := tls.Client(nc, s.config())
	return tc, tc.HandshakeContext(ctx)
}

// Accept is the other end of Dial in a program that has no Credentials yet.
func (s *Secret) Accept(ctx context.Context, nc net.Conn) (net.Conn, error) {
	tc := tls.Server(nc, s.config())
	return tc, tc.HandshakeContext(ctx)
}

// IsSecretConn reports whether the peer of a connection from Secure has proved that it has
// Credentials.Secret.
func IsSecretConn(nc net.Conn) bool { return protocol(nc) == secretProtocol }
