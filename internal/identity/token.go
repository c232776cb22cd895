package identity

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"hash/crc32"
	"strings"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// Token is a single-use credential that admits one node to a cluster. It is signed by the CA, so
// any node can verify it and none has to store it.
//
// Its text form is "dfs2_" followed by these fields in unpadded URL-safe base64. Integers are
// little-endian.
//
//	bytes  field
//	32     CA fingerprint
//	16     token ID
//	8      expiry time in Unix seconds
//	4      ID of the node to replace, or 0
//	1+n    length and name of the cluster
//	1+n    length and text of an address, repeated for each address
//	64     CA signature over the preceding fields
//	4      CRC-32C of the preceding fields
//
// A client token admits a client mount instead. It begins with "dfsc_" and has no signature, so it
// cannot admit a node (ID6). It is valid only while the cluster stores its Digest.
type Token struct {
	Client    bool
	Authority Fingerprint
	ID        [16]byte // random
	Expires   time.Time
	Replace   ids.NodeID // ID of the node to replace, or 0 to add a node
	Cluster   string
	Addresses []string // host:port of cluster nodes, in order of preference
	Signature [ed25519.SignatureSize]byte
}

// MaxAddresses is the maximum number of addresses in a token.
const MaxAddresses = 8

// The longest validity periods of a token that is used once, and of that of an issuer.
const (
	maxLifetime       = 30 * 24 * time.Hour
	MaxIssuerLifetime = 10 * 365 * 24 * time.Hour
)

// signingPrefix is prepended to the signed bytes for domain separation: nothing else that the CA
// key signs starts with it.
const signingPrefix = "dfs token 2\x00"

// NewToken returns a signed token with the first MaxAddresses of addresses. It returns
// errs.NotPermitted if a.Key is nil, and errs.Invalid unless lifetime is between one second and 30
// days.
func (a *Authority) NewToken(
	cluster string, addresses []string, lifetime time.Duration, replace ids.NodeID, now time.Time,
) (Token, error) {
	if a.Key == nil {
		return Token{}, errs.New(errs.NotPermitted, "this node does not have the cluster's CA key")
	}
	t, err := NewClientToken(a.Fingerprint(), cluster, addresses, lifetime, now)
	if err != nil {
		return Token{}, err
	}
	t.Client = false
	t.Replace = replace
	copy(t.Signature[:], ed25519.Sign(a.Key, t.appendBody([]byte(signingPrefix))))
	return t, nil
}

// NewClientToken returns a client token with the first MaxAddresses of addresses. authority is zero
// for a cluster without a CA. It returns errs.Invalid unless lifetime is between one second and 30
// days.
func NewClientToken(
	authority Fingerprint, cluster string, addresses []string, lifetime time.Duration, now time.Time,
) (Token, error) {
	return newUnsigned(authority, cluster, addresses, lifetime, maxLifetime, now)
}

// NewIssuerToken is NewClientToken with a lifetime of up to MaxIssuerLifetime. Only the cluster's record tells the
// two kinds apart.
func NewIssuerToken(
	authority Fingerprint, cluster string, addresses []string, lifetime time.Duration, now time.Time,
) (Token, error) {
	return newUnsigned(authority, cluster, addresses, lifetime, MaxIssuerLifetime, now)
}

func newUnsigned(
	authority Fingerprint, cluster string, addresses []string, lifetime, limit time.Duration, now time.Time,
) (Token, error) {
	if lifetime < time.Second || lifetime > limit {
		return Token{}, errs.New(errs.Invalid, "token lifetime must be between 1s and %v", limit)
	}
	t := Token{
		Client: true, Authority: authority, Expires: time.Unix(now.Add(lifetime).Unix(), 0), Cluster: cluster,
		Addresses: addresses[:min(len(addresses), MaxAddresses)],
	}
	_, _ = rand.Read(t.ID[:]) // never fails
	return t, nil
}

// Digest returns a hash that identifies t, as 32 hexadecimal digits. The token cannot be derived
// from it (ID4).
func (t Token) Digest() string {
	sum := sha256.Sum256(t.appendBody([]byte(t.prefix())))
	return hex.EncodeToString(sum[:16])
}

func (t Token) prefix() string {
	if t.Client {
		return clientTokenPrefix
	}
	return tokenPrefix
}

// signature returns the part of t.Signature that the text form includes.
func (t *Token) signature() []byte {
	if t.Client {
		return nil
	}
	return t.Signature[:]
}

// IsToken reports whether text begins like a token of either kind.
func IsToken(text string) bool {
	return strings.HasPrefix(text, tokenPrefix) || strings.HasPrefix(text, clientTokenPrefix)
}

// CheckToken returns errs.AccessDenied unless the CA signed t for this cluster and t has not
// expired. It does not check whether t has already been used.
func (a *Authority) CheckToken(t Token, cluster string, now time.Time) error {
	key, ok := a.Cert.PublicKey.(ed25519.PublicKey)
	switch {
	case t.Client:
		return ErrClientToken
	case t.Authority != a.Fingerprint() && t.Cluster == cluster && a.Generation() > 1:
		return ErrOldToken
	case t.Authority != a.Fingerprint() || t.Cluster != cluster:
		return errs.New(errs.AccessDenied, "the token is for cluster %q (%s), but this is %q (%s)",
			t.Cluster, t.Authority.Short(), cluster, a.Fingerprint().Short())
	case !ok || !ed25519.Verify(key, t.appendBody([]byte(signingPrefix)), t.Signature[:]):
		return errs.New(errs.AccessDenied, "the token has an invalid signature")
	case !now.Before(t.Expires):
		return ErrExpired(t.Expires)
	}
	return nil
}

// ErrClientToken is the errs.AccessDenied error for an attempt to join with a client token.
var ErrClientToken = hint.Add(errs.New(errs.AccessDenied, "the token admits a client mount, not a node"),
	"use it with dfs mount, or create a join token: dfs token create")

// ErrOldToken is the errs.AccessDenied error for a token from before a rotation.
var ErrOldToken = errs.New(errs.AccessDenied, "the token was made before the cluster replaced its keys")

// ErrExpired returns the errs.AccessDenied error for a token that expired at the given time.
func ErrExpired(at time.Time) error {
	return errs.New(errs.AccessDenied, "the token expired at %s", at.UTC().Format(time.RFC3339))
}

// Token encoding; sizes are in bytes.
const (
	tokenPrefix       = "dfs2_"
	clientTokenPrefix = "dfsc_"
	maxToken          = 8192
	tokenHead         = 32 + 16 + 8 + 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// appendBody appends the signed fields to b. The cluster name and each address must be at most 255
// bytes long.
func (t Token) appendBody(b []byte) []byte {
	b = append(append(b, t.Authority[:]...), t.ID[:]...)
	b = binary.LittleEndian.AppendUint64(b, uint64(t.Expires.Unix()))
	b = binary.LittleEndian.AppendUint32(b, uint32(t.Replace))
	for _, s := range append([]string{t.Cluster}, t.Addresses...) {
		b = append(append(b, byte(len(s))), s...)
	}
	return b
}

// Encode returns the text form of the token.
func (t Token) Encode() string {
	b := append(t.appendBody(nil), t.signature()...)
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	return t.prefix() + base64.RawURLEncoding.EncodeToString(b)
}

// ParseToken parses the text form of a token, ignoring surrounding white space. It returns
// errs.Invalid if the text is malformed or fails its checksum. It does not verify the signature.
func ParseToken(text string) (Token, error) {
	text = strings.TrimSpace(text)
	t := Token{Client: strings.HasPrefix(text, clientTokenPrefix)}
	body, ok := strings.CutPrefix(text, t.prefix())
	if !ok || len(text) > maxToken {
		return Token{}, errs.New(errs.Invalid, "not a token: tokens begin with %s or %s",
			tokenPrefix, clientTokenPrefix)
	}
	damaged := errs.New(errs.Invalid, "the token is damaged: it was truncated or altered")
	b, err := base64.RawURLEncoding.Strict().DecodeString(body)
	if err != nil || len(b) < tokenHead+len(t.signature())+4 {
		return Token{}, damaged
	}
	sum := binary.LittleEndian.Uint32(b[len(b)-4:])
	b = b[:len(b)-4]
	if crc32.Checksum(b, castagnoli) != sum {
		return Token{}, damaged
	}
	signed := len(b) - len(t.signature())
	copy(t.signature(), b[signed:])
	b = b[:signed]
	copy(t.Authority[:], b)
	copy(t.ID[:], b[32:])
	t.Expires = time.Unix(int64(binary.LittleEndian.Uint64(b[48:])), 0)
	t.Replace = ids.NodeID(binary.LittleEndian.Uint32(b[56:]))
	var words []string
	for b = b[tokenHead:]; len(b) > 0; {
		n := int(b[0])
		if n > len(b)-1 {
			return Token{}, damaged
		}
		words = append(words, string(b[1:1+n]))
		b = b[1+n:]
	}
	if len(words) < 2 || len(words) > MaxAddresses+1 || !ValidCluster(words[0]) {
		return Token{}, damaged
	}
	t.Cluster = words[0]
	t.Addresses = words[1:]
	return t, nil
}
