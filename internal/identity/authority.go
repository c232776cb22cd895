package identity

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"math/big"
	"net/url"
	"strconv"
	"time"

	"dfs/internal/leaf/errs"
)

// nodeCertLifetime is how long a node certificate lasts. Credentials renews the certificate when a third of
// that time remains.
const nodeCertLifetime = 365 * 24 * time.Hour

// The widest period of validity.
//
// Every certificate is valid from the beginning. A node whose clock is behind learns the right time from a
// peer, so the node must be able to connect to that peer first. A later start would keep no attacker out,
// because the attacker could wait.
//
// The certificate of an authority never expires (RFC 5280, section 4.1.2.5). Clients pin its fingerprint, so
// it cannot be renewed. A rotation is what ends an authority.
var (
	beginning = time.Unix(0, 0)
	never     = time.Date(9999, time.December, 31, 23, 59, 59, 0, time.UTC)
)

// Fingerprint is the SHA-256 hash of a CA certificate.
type Fingerprint [sha256.Size]byte

// String returns the fingerprint in hexadecimal.
func (f Fingerprint) String() string { return hex.EncodeToString(f[:]) }

// MarshalText returns the fingerprint in hexadecimal.
func (f Fingerprint) MarshalText() ([]byte, error) { return []byte(f.String()), nil }

// UnmarshalText is the inverse of MarshalText. It fails with errs.Corrupt.
func (f *Fingerprint) UnmarshalText(text []byte) error {
	b, err := hex.DecodeString(string(text))
	if err != nil || len(b) != len(f) {
		return errs.New(errs.Corrupt, "malformed fingerprint %q", text)
	}
	*f = Fingerprint(b)
	return nil
}

// UnmarshalBinary sets the fingerprint to b. It fails with errs.Corrupt if b has another length.
// Without this method, package rpc would pad or cut such a fingerprint.
func (f *Fingerprint) UnmarshalBinary(b []byte) error {
	if len(b) != len(f) {
		return errs.New(errs.Corrupt, "malformed fingerprint of %d bytes", len(b))
	}
	*f = Fingerprint(b)
	return nil
}

// Short returns the first eight hexadecimal digits, for use in messages.
func (f Fingerprint) Short() string { return hex.EncodeToString(f[:4]) }

// Authority is a cluster's certificate authority (CA). It signs node certificates and join tokens.
type Authority struct {
	Cert *x509.Certificate
	Key  ed25519.PrivateKey // nil if the Authority is used only for verification
}

// NewAuthority generates the key and the self-signed CA certificate of a new cluster.
func NewAuthority(cluster string) (*Authority, error) {
	return generateAuthority(pkix.Name{CommonName: "dfs " + cluster})
}

// Successor generates an authority of the next generation. Nothing of it is derived from the key of a.
func (a *Authority) Successor() (*Authority, error) {
	return generateAuthority(pkix.Name{
		CommonName: a.Cert.Subject.CommonName, OrganizationalUnit: []string{a.Origin()},
		SerialNumber: strconv.Itoa(a.Generation() + 1),
	})
}

// Generation returns 1 for the first authority of a cluster, and one more for each successor.
func (a *Authority) Generation() int { return generation(a.Cert.Subject) }

func generation(authority pkix.Name) int {
	n, _ := strconv.Atoi(authority.SerialNumber)
	return max(n, 1)
}

// Origin returns the fingerprint of the cluster's first authority in hexadecimal. It tells clusters
// apart, and proves nothing.
func (a *Authority) Origin() string {
	if unit := a.Cert.Subject.OrganizationalUnit; len(unit) > 0 {
		return unit[0]
	}
	return a.Fingerprint().String()
}

func generateAuthority(subject pkix.Name) (*Authority, error) {
	pub, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "generate CA key")
	}
	template := &x509.Certificate{
		SerialNumber: serial(), Subject: subject,
		NotBefore: beginning, NotAfter: never,
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, pub, key)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "create CA certificate")
	}
	return ParseAuthority(der, key)
}

// ParseAuthority parses a DER-encoded CA certificate. key may be nil. It returns errs.Corrupt
// unless the certificate is a self-signed Ed25519 CA certificate that matches key.
func ParseAuthority(der []byte, key ed25519.PrivateKey) (*Authority, error) {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "parse CA certificate")
	}
	pub, ok := cert.PublicKey.(ed25519.PublicKey)
	if !ok || !cert.IsCA ||
		cert.CheckSignature(cert.SignatureAlgorithm, cert.RawTBSCertificate, cert.Signature) != nil {
		return nil, errs.New(errs.Corrupt, "cluster certificate is not a self-signed Ed25519 CA certificate")
	}
	if key != nil && !pub.Equal(key.Public()) {
		return nil, errs.New(errs.Corrupt, "CA key does not match the CA certificate")
	}
	return &Authority{cert, key}, nil
}

// Fingerprint returns the fingerprint of the authority.
func (a *Authority) Fingerprint() Fingerprint { return sha256.Sum256(a.Cert.Raw) }

// Issue signs a certificate that binds pub to name until a year after now. It returns
// errs.NotPermitted if a.Key is nil, and errs.Invalid if name is malformed.
func (a *Authority) Issue(name Name, pub ed25519.PublicKey, now time.Time) (*x509.Certificate, error) {
	if a.Key == nil {
		return nil, errs.New(errs.NotPermitted, "this node does not have the cluster's CA key")
	}
	if err := name.validate(); err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: serial(), URIs: []*url.URL{name.url()},
		NotBefore: beginning, NotAfter: now.Add(nodeCertLifetime),
		KeyUsage: x509.KeyUsageDigitalSignature, BasicConstraintsValid: true,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.Cert, pub, a.Key)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "create certificate for node %d", name.Node)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "create certificate for node %d", name.Node)
	}
	return cert, nil
}

// serial returns a random serial number, so that issuers need no shared counter. It always has 127 bits, so
// that the size of a certificate does not depend on chance, and a simulated run can be repeated.
func serial() *big.Int {
	b := make([]byte, 16)
	_, _ = rand.Read(b) // never fails
	b[0] = b[0]&0x3f | 0x40
	return new(big.Int).SetBytes(b)
}

// NewKey generates a private key for a node.
func NewKey() (ed25519.PrivateKey, error) {
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "generate key")
	}
	return key, nil
}

// PEM block types (RFC 7468).
const (
	pemCertificate = "CERTIFICATE"
	pemKey         = "PRIVATE KEY"
)

// EncodeCertificate converts a certificate from DER to PEM.
func EncodeCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: pemCertificate, Bytes: der})
}

// DecodeCertificate converts a certificate from PEM to DER. It returns errs.Corrupt unless text
// holds exactly one certificate.
func DecodeCertificate(text []byte) ([]byte, error) { return decodePEM(text, pemCertificate) }

// EncodeKey encodes a private key as PKCS #8 in PEM.
func EncodeKey(key ed25519.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "encode key")
	}
	return pem.EncodeToMemory(&pem.Block{Type: pemKey, Bytes: der}), nil
}

// DecodeKey is the inverse of EncodeKey. It returns errs.Corrupt unless text holds exactly one
// Ed25519 key.
func DecodeKey(text []byte) (ed25519.PrivateKey, error) {
	der, err := decodePEM(text, pemKey)
	if err != nil {
		return nil, err
	}
	parsed, err := x509.ParsePKCS8PrivateKey(der)
	key, ok := parsed.(ed25519.PrivateKey)
	if err != nil || !ok {
		return nil, errs.New(errs.Corrupt, "not an Ed25519 key")
	}
	return key, nil
}

func decodePEM(text []byte, kind string) ([]byte, error) {
	block, rest := pem.Decode(text)
	if block == nil || block.Type != kind || len(rest) != 0 {
		return nil, errs.New(errs.Corrupt, "expected exactly one PEM block of type %s", kind)
	}
	return block.Bytes, nil
}
