package identity

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// JoinRequest asks a member to admit a new node that listens at Address (host:port).
type JoinRequest struct {
	Build   dataformat.Build // see rpc.BuildOf
	Token   string
	CSR     []byte // PKCS #10: the public key and proof of possession
	Address string
	Nonce   []byte // if set, the member verifies that Address leads to the joiner
	// Former, unless it is zero, is the node that has used the joiner's disks.
	Former FormerNode `cbor:",omitzero"`
}

// A FormerNode names a node of any cluster.
type FormerNode struct {
	Cluster   string
	Authority string // see Authority.Origin
	Node      ids.NodeID
}

// JoinReply admits a new node. Certificates and keys are DER-encoded.
type JoinReply struct {
	Cluster      string
	Node         ids.NodeID
	Certificate  []byte
	Authority    []byte
	AuthorityKey []byte
	Ring         Ring
	Nodes        []Peer // all configured nodes, including the joiner
	Shards       int
	Replicas     int
	Format       dataformat.Format // for the identity of the joiner
	Insecure     bool              // links are not encrypted
	Reassembling bool              // the cluster is being made from the disks of JoinRequest.Former's cluster
}

// Peer is a configured node and its address (host:port).
type Peer struct {
	Node ids.NodeID `json:"node" cbor:"1,keyasint,omitempty"`
	Addr string     `json:"addr" cbor:"2,keyasint,omitempty"`
	// Leaving is set while the node is being decommissioned and its data moves to other nodes.
	Leaving bool `json:"leaving,omitempty" cbor:"3,keyasint,omitempty"`
}

// NewJoinRequest builds the request for a node that has the given key and listens at address.
func NewJoinRequest(t Token, key ed25519.PrivateKey, address string) (JoinRequest, error) {
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return JoinRequest{}, errs.Wrap(errs.Invalid, err, "create certificate request")
	}
	return JoinRequest{Build: dataformat.Self(), Token: t.Encode(), CSR: csr, Address: address}, nil
}

// Check parses the request and returns its token and the joiner's public key. It returns
// errs.Invalid for a malformed request. The caller must still verify the token with
// Authority.CheckToken.
func (r *JoinRequest) Check() (t Token, key ed25519.PublicKey, err error) {
	if t, err = ParseToken(r.Token); err != nil {
		return t, nil, err
	}
	csr, err := x509.ParseCertificateRequest(r.CSR)
	if err == nil {
		err = csr.CheckSignature()
	}
	if err != nil {
		return t, nil, errs.Wrap(errs.Invalid, err, "invalid certificate request")
	}
	key, ok := csr.PublicKey.(ed25519.PublicKey)
	if !ok {
		return t, nil, errs.New(errs.Invalid, "the request has no Ed25519 key")
	}
	return t, key, nil
}

// Check validates a successful join response: the CA must have the fingerprint want, and the node
// certificate must match key. It returns the CA, with its private key if the response includes it.
func (a *JoinReply) Check(want Fingerprint, key ed25519.PrivateKey) (*Authority, error) {
	var authorityKey ed25519.PrivateKey
	if a.AuthorityKey != nil {
		parsed, err := x509.ParsePKCS8PrivateKey(a.AuthorityKey)
		k, ok := parsed.(ed25519.PrivateKey)
		if err != nil || !ok {
			return nil, errs.New(errs.Corrupt, "join response has an invalid CA key")
		}
		authorityKey = k
	}
	authority, err := ParseAuthority(a.Authority, authorityKey)
	if err != nil {
		return nil, err
	}
	if authority.Fingerprint() != want {
		return nil, errs.New(errs.AccessDenied, "join response is from cluster %s, but the token is for %s",
			authority.Fingerprint().Short(), want.Short())
	}
	c, err := NewCredentials(authority, a.Certificate, key, nil)
	if err != nil {
		return nil, err
	}
	if c.Name.Node != a.Node || c.Name.Cluster != a.Cluster || a.Shards < 1 || a.Replicas < 1 || len(a.Nodes) == 0 {
		return nil, errs.New(errs.Corrupt, "join response is inconsistent")
	}
	if err := dataformat.Self().CheckOpens("the cluster", a.Format); err != nil { // it was finalized during the join
		return nil, err
	}
	return authority, nil
}

// EncodeAuthorityKey encodes the CA key as PKCS #8 for JoinReply.AuthorityKey. It returns nil if a
// has no key.
func EncodeAuthorityKey(a *Authority) ([]byte, error) {
	if a.Key == nil {
		return nil, nil
	}
	der, err := x509.MarshalPKCS8PrivateKey(a.Key)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "encode CA key")
	}
	return der, nil
}
