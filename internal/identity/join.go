package identity

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"io"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// Format is the version of the join and membership messages.
const Format = dataformat.Current

const versionHint = "use the same version of dfs on both nodes; see: dfs version"

// Message size limits in bytes (ID5).
const (
	maxRequest  = 16 << 10
	maxResponse = 256 << 10
)

// JoinRequest asks a member to admit a new node that listens at Address (host:port).
type JoinRequest struct {
	Format  int    `json:"format"`
	Token   string `json:"token"`
	CSR     []byte `json:"csr"` // PKCS #10: the public key and proof of possession
	Address string `json:"address"`
	// Nonce lets the member verify that Address leads to the joiner. Older joiners send none.
	Nonce []byte `json:"nonce,omitempty"`
}

// Response is the reply to a JoinRequest or a MembershipRequest. If Failure is set, the fields
// after it are empty. Certificates and keys are DER-encoded.
type Response struct {
	Format  int      `json:"format"`
	Failure *Failure `json:"failure,omitempty"`

	Cluster      string     `json:"cluster,omitempty"`
	Node         ids.NodeID `json:"node,omitempty"`
	Certificate  []byte     `json:"certificate,omitempty"`
	Authority    []byte     `json:"authority,omitempty"`
	AuthorityKey []byte     `json:"authority_key,omitempty"`
	Nodes        []Peer     `json:"nodes,omitempty"` // all configured nodes, including the joiner
	Shards       int        `json:"shards,omitempty"`
	Replicas     int        `json:"replicas,omitempty"`
	Insecure     bool       `json:"insecure,omitempty"` // links are not encrypted
}

// MembershipRequest asks a peer either to remove the sender from the configuration (Leave) or to
// confirm that the sender is a member (CheckMembership). The Response is empty on success.
type MembershipRequest struct {
	Format          int  `json:"format"`
	Leave           bool `json:"leave,omitempty"`
	CheckMembership bool `json:"belong,omitempty"`
	// Addresses may accompany CheckMembership. It lists the address at which the sender dials each
	// node.
	Addresses []Peer `json:"addresses,omitempty"`
}

// Check returns errs.NotSupported unless the request has the current format and exactly one action.
func (w *MembershipRequest) Check() error {
	if w.Format != Format || w.Leave == w.CheckMembership {
		err := errs.New(errs.NotSupported, "unsupported membership request: format %d, this node uses %d",
			w.Format, Format)
		return hint.Add(err, versionHint)
	}
	return nil
}

// Peer is a configured node and its address (host:port).
type Peer struct {
	Node ids.NodeID `json:"node"`
	Addr string     `json:"addr"`
	// Leaving is set while the node is being decommissioned and its data moves to other nodes.
	Leaving bool `json:"leaving,omitempty"`
}

// Failure is the wire form of an error.
type Failure struct {
	Kind errs.Kind `json:"kind"`
	Text string    `json:"text"`
	Hint string    `json:"hint,omitempty"`
}

// ErrorResponse returns a Response that carries the kind, message and hint of err.
func ErrorResponse(err error) Response {
	return Response{Format: Format, Failure: &Failure{Kind: errs.KindOf(err), Text: err.Error(), Hint: hint.Of(err)}}
}

// Err returns the error that the response carries, or nil.
func (a *Response) Err() error {
	if a.Failure == nil {
		return nil
	}
	err := errs.New(a.Failure.Kind, "%s", a.Failure.Text)
	if a.Failure.Hint != "" {
		err = hint.Add(err, "%s", a.Failure.Hint)
	}
	return err
}

// NewJoinRequest builds the request for a node that has the given key and listens at address.
func NewJoinRequest(t Token, key ed25519.PrivateKey, address string) (JoinRequest, error) {
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return JoinRequest{}, errs.Wrap(errs.Invalid, err, "create certificate request")
	}
	return JoinRequest{Format: Format, Token: t.Encode(), CSR: csr, Address: address}, nil
}

// Check parses the request and returns its token and the joiner's public key. It returns
// errs.NotSupported for another format and errs.Invalid for a malformed request. The caller must
// still verify the token with Authority.CheckToken.
func (r *JoinRequest) Check() (t Token, key ed25519.PublicKey, err error) {
	if r.Format != Format {
		err := errs.New(errs.NotSupported, "the joining node uses format %d, this node uses %d", r.Format, Format)
		return t, nil, hint.Add(err, versionHint)
	}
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
func (a *Response) Check(want Fingerprint, key ed25519.PrivateKey) (*Authority, error) {
	if a.Format != Format {
		return nil, errs.New(errs.NotSupported, "the member uses format %d, this binary uses %d", a.Format, Format)
	}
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
	return authority, nil
}

// EncodeAuthorityKey encodes the CA key as PKCS #8 for Response.AuthorityKey. It returns nil if a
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

// WriteMessage writes a request or response as length-prefixed JSON. It returns errs.Unavailable if
// the write fails.
func WriteMessage(w io.Writer, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return errs.Wrap(errs.Invalid, err, "encode message")
	}
	b := binary.LittleEndian.AppendUint32(make([]byte, 0, 4+len(body)), uint32(len(body)))
	if _, err := w.Write(append(b, body...)); err != nil {
		return errs.Wrap(errs.Unavailable, err, "send message")
	}
	return nil
}

// ReadJoinRequest reads a JoinRequest of at most 16 KiB. It returns errs.Unavailable if the read
// fails, errs.TooLarge if the message is too long, and errs.Invalid if it is malformed.
func ReadJoinRequest(r io.Reader) (req JoinRequest, err error) {
	err = readMessage(r, maxRequest, &req)
	return req, err
}

// ReadMembershipRequest reads a MembershipRequest of at most 256 KiB. The errors are those of
// ReadJoinRequest.
func ReadMembershipRequest(r io.Reader) (w MembershipRequest, err error) {
	err = readMessage(r, maxResponse, &w) // like a response, it can list every node
	return w, err
}

// ReadResponse reads a Response of at most 256 KiB. The errors are those of ReadJoinRequest.
func ReadResponse(r io.Reader) (a Response, err error) {
	err = readMessage(r, maxResponse, &a)
	return a, err
}

func readMessage(r io.Reader, limit int, into any) error {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return errs.Wrap(errs.Unavailable, err, "read message")
	}
	size := binary.LittleEndian.Uint32(head[:])
	if uint64(size) > uint64(limit) {
		return errs.New(errs.TooLarge, "message of %d bytes exceeds the limit of %d", size, limit)
	}
	// Grow the buffer as data arrives instead of trusting the length prefix.
	body, err := io.ReadAll(io.LimitReader(r, int64(size)))
	if err != nil {
		return errs.Wrap(errs.Unavailable, err, "read message")
	}
	if len(body) != int(size) {
		return errs.New(errs.Unavailable, "message truncated after %d of %d bytes", len(body), size)
	}
	return decodeJSON(body, limit, into)
}

// decodeJSON decodes one value and rejects unknown fields and trailing data (ID5).
func decodeJSON(b []byte, limit int, into any) error {
	if len(b) > limit {
		return errs.New(errs.TooLarge, "message of %d bytes exceeds the limit of %d", len(b), limit)
	}
	dec := json.NewDecoder(bytes.NewReader(b))
	dec.DisallowUnknownFields()
	if err := dec.Decode(into); err != nil {
		return hint.Add(errs.Wrap(errs.Invalid, err, "decode message"), versionHint)
	}
	if _, err := dec.Token(); err != io.EOF { // dec.More would miss a stray closing bracket
		return errs.New(errs.Invalid, "trailing data after message")
	}
	return nil
}
