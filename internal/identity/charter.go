package identity

import (
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/hpke"
	"encoding/binary"
	"maps"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A Charter announces a new authority to those who were absent when it was made. It holds nothing
// secret.
type Charter struct {
	Generation int                              `json:"generation"`
	Authority  []byte                           `json:"authority"` // its certificate
	Replaces   Fingerprint                      `json:"replaces"`
	Keys       map[ids.NodeID]ed25519.PublicKey `json:"keys"`      // of all nodes, from now on
	Signature  []byte                           `json:"signature"` // by the new authority

	// Endorsements are signatures by the keys that the nodes had until now.
	Endorsements map[ids.NodeID][]byte `json:"endorsements,omitempty"`
	// Handovers lead to those keys from the previous charter's, for nodes that had missed it.
	Handovers map[ids.NodeID]Offer `json:"handovers,omitempty"`
}

// signed returns the bytes that the signatures cover.
func (c *Charter) signed() []byte {
	b := appendField([]byte("dfs charter\x00"), uint32(c.Generation), c.Authority)
	b = append(b, c.Replaces[:]...)
	for _, node := range slices.Sorted(maps.Keys(c.Keys)) {
		b = appendField(b, uint32(node), c.Keys[node])
	}
	return b
}

func appendField(b []byte, number uint32, field []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, number)
	return append(binary.LittleEndian.AppendUint32(b, uint32(len(field))), field...)
}

// verify is ed25519.Verify for a key that may be malformed.
func verify(key ed25519.PublicKey, message, signature []byte) bool {
	return len(key) == ed25519.PublicKeySize && ed25519.Verify(key, message, signature)
}

// authority returns the new authority without its key, if that has signed c.
func (c *Charter) authority() (*Authority, bool) {
	a, err := ParseAuthority(c.Authority, nil)
	return a, err == nil && a.Generation() == c.Generation &&
		verify(a.Cert.PublicKey.(ed25519.PublicKey), c.signed(), c.Signature)
}

// A Witness is a node and its public key.
type Witness struct {
	Node ids.NodeID        `json:"node"`
	Key  ed25519.PublicKey `json:"key"`
}

// Trust is what a node or a client knows about the keys of its cluster.
type Trust struct {
	Authority  Fingerprint `json:"authority"` // zero for a cluster without a CA
	Generation int         `json:"generation"`
	Witnesses  []Witness   `json:"witnesses"` // they decide which authority comes next; ascending by ID
}

// endorses reports whether most witnesses other than self have endorsed c, and at least two if there
// are two (ID8).
func (t Trust) endorses(c *Charter, self ids.NodeID) bool {
	signed := c.signed()
	others := 0
	endorsed := 0
	for _, w := range t.Witnesses {
		if w.Node != self {
			others++
		}
		signature := c.Endorsements[w.Node]
		later := c.Handovers[w.Node]
		if verify(w.Key, signed, signature) || later.isFrom(w) && verify(later.Key, signed, signature) {
			endorsed++
		}
	}
	return endorsed > others/2 && endorsed >= min(2, len(t.Witnesses))
}

// Follow returns what to trust after reading charters, which are in ascending order and may come from
// anybody. It also returns those up to the last one that it believes, or nil if it believes none. self
// is the caller's ID if it is a node. The authorities in vouched need no endorsements, because the operator
// has named them or the caller has believed them before.
func (t Trust) Follow(charters []Charter, self ids.NodeID, vouched ...Fingerprint) (_ Trust, believed []Charter) {
	for i := range charters[:min(len(charters), maxCharters)] {
		c := &charters[i]
		if c.Generation <= t.Generation {
			continue
		}
		if a, ok := c.authority(); ok && (slices.Contains(vouched, a.Fingerprint()) || t.endorses(c, self)) {
			t = Trust{Authority: a.Fingerprint(), Generation: c.Generation}
			believed = charters[:i+1]
			for _, node := range slices.Sorted(maps.Keys(c.Keys)) {
				t.Witnesses = append(t.Witnesses, Witness{node, c.Keys[node]})
			}
		}
	}
	return t, believed
}

// An Offer names a key for which a node wants the key of an authority. The node signs it with the key
// that the cluster has recorded.
type Offer struct {
	Key       ed25519.PublicKey `json:"key"`
	Box       []byte            `json:"box"` // the HPKE public key that is derived from Key's private half
	Signature []byte            `json:"signature"`
}

// NewOffer returns the offer of key by a node whose recorded key is signer. They may be the same.
func NewOffer(node ids.NodeID, key, signer ed25519.PrivateKey) Offer {
	o := Offer{Key: PublicKey(key), Box: boxKey(key).PublicKey().Bytes()}
	o.Signature = ed25519.Sign(signer, o.signed(node))
	return o
}

func (o Offer) signed(node ids.NodeID) []byte {
	return append(appendField([]byte("dfs offer\x00"), uint32(node), o.Key), o.Box...)
}

func (o Offer) isFrom(w Witness) bool { return verify(w.Key, o.signed(w.Node), o.Signature) }

// PublicKey returns the public half of a key.
func PublicKey(key ed25519.PrivateKey) ed25519.PublicKey { return key.Public().(ed25519.PublicKey) }

// sealInfo separates this use of HPKE (RFC 9180) and of a node's key from all others.
const sealInfo = "dfs authority key\x00"

func boxKey(key ed25519.PrivateKey) hpke.PrivateKey {
	box, err := hpke.DHKEM(ecdh.X25519()).DeriveKeyPair(append([]byte(sealInfo), key.Seed()...))
	if err != nil {
		panic("identity: derive an X25519 key: " + err.Error()) // every input gives one
	}
	return box
}

// seal encrypts the key of a, so that only the holder of the offered key can read it.
func (o Offer) seal(a *Authority) ([]byte, error) {
	box, err := hpke.DHKEM(ecdh.X25519()).NewPublicKey(o.Box)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "malformed offer")
	}
	return hpke.Seal(box, hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), []byte(sealInfo), a.Key.Seed())
}

// Unseal returns the authority of c with its key, which was sealed for an offer of key. It fails with
// errs.Corrupt if sealed is anything else.
func (c *Charter) Unseal(sealed []byte, key ed25519.PrivateKey) (*Authority, error) {
	seed, err := hpke.Open(boxKey(key), hpke.HKDFSHA256(), hpke.ChaCha20Poly1305(), []byte(sealInfo), sealed)
	if err != nil || len(seed) != ed25519.SeedSize {
		return nil, errs.New(errs.Corrupt, "the key of the authority was not sealed for this node")
	}
	return ParseAuthority(c.Authority, ed25519.NewKeyFromSeed(seed))
}
