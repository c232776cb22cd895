package namespace

import (
	"encoding/binary"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// TokenID identifies a join token.
type TokenID [16]byte

// KeyHash is the hash of a node's public key.
type KeyHash [32]byte

// ClaimState is the progress of a joining node. It never decreases. A claim is open until its state
// is Closed.
type ClaimState byte

// The states of a claim.
const (
	Claimed  ClaimState = 1 // the node has an ID, but the node it replaces must be removed first
	Expected ClaimState = 2 // the node will be added to the configuration once it is running
	Closed   ClaimState = 3 // the node has joined, or the claim was abandoned
)

// Claim redeems a join token. The first key to claim a token owns it permanently, and a new node
// gets an ID that was never used. A retry with the same key only updates the address, and only
// while the claim is open. Any other open claim for the same node ID is closed.
//
// Result: ClaimResult. Errors: AccessDenied if the token has expired, Exists if another open claim
// has the address, Invalid.
type Claim struct {
	Token   TokenID
	Key     KeyHash
	Address string     // the node's listen address
	Expires int64      // token expiry, in nanoseconds since the Unix epoch
	Replace ids.NodeID // ID of the node to replace, or 0 to allocate an ID
	Highest ids.NodeID // highest ID known to be in use; an allocated ID is greater
}

// AdvanceClaim moves a claim to State, unless the claim is already further along. Result: none.
type AdvanceClaim struct {
	Token TokenID
	State ClaimState
}

// ClaimRecord describes the node that redeemed a token.
type ClaimRecord struct {
	State   ClaimState
	Key     KeyHash
	Node    ids.NodeID
	Address string
	At      int64 // time of redemption, in nanoseconds since the Unix epoch
	Expires int64
}

// ClaimResult is the result of Claim: the token's owner, which may be a different key.
type ClaimResult struct{ ClaimRecord }

// Limits of a claim.
const (
	MaxAddress = 1 << 10
	// MaxNode is the highest node ID. It is far below the point of wraparound.
	MaxNode ids.NodeID = 1 << 30
	// claimRetention is how long a closed claim is stored after its token expires.
	claimRetention = int64(30 * 24 * time.Hour)
)

// ChangesClaims reports whether an encoded operation may change the join claims.
func ChangesClaims(op []byte) bool {
	if len(op) == 0 {
		return false
	}
	c := code(op[0])
	return c == codeClaim || c == codeAdvanceClaim
}

// Claims calls fn for each stored claim until fn returns false.
func Claims(r index.Reader, fn func(TokenID, ClaimRecord) bool) {
	from, to := tableRange(tableClaim)
	r.Scan(from, to, func(k, v []byte) bool { return fn(TokenID(k[1:]), mustClaim(k, v)) })
}

// Encode implements Op.
func (o Claim) Encode() []byte {
	b := append(append([]byte{byte(codeClaim)}, o.Token[:]...), o.Key[:]...)
	b = binary.AppendVarint(codec.AppendBytes(b, o.Address), o.Expires)
	return codec.AppendUvarints(b, uint64(o.Replace), uint64(o.Highest))
}

// Encode implements Op.
func (o AdvanceClaim) Encode() []byte {
	return append(append([]byte{byte(codeAdvanceClaim)}, o.Token[:]...), byte(o.State))
}

// claimOp decodes a claim operation.
func (d *decoder) claimOp(c code) Op {
	switch c {
	case codeClaim:
		o := Claim{}
		copy(o.Token[:], d.Take(len(o.Token)))
		copy(o.Key[:], d.Take(len(o.Key)))
		o.Address, o.Expires = d.String(MaxAddress), d.Varint()
		o.Replace, o.Highest = d.node(), d.node()
		return o
	case codeAdvanceClaim:
		o := AdvanceClaim{}
		copy(o.Token[:], d.Take(len(o.Token)))
		o.State = d.claimState()
		return o
	}
	return nil
}

func (d *decoder) claimState() ClaimState {
	s := ClaimState(d.Byte())
	d.Require(Claimed <= s && s <= Closed)
	return s
}

func (r ClaimRecord) encode() []byte {
	b := append([]byte{byte(r.State)}, r.Key[:]...)
	b = codec.AppendBytes(binary.AppendUvarint(b, uint64(r.Node)), r.Address)
	return binary.AppendVarint(binary.AppendVarint(b, r.At), r.Expires)
}

func (d *decoder) claim() (r ClaimRecord) {
	r.State = d.claimState()
	copy(r.Key[:], d.Take(len(r.Key)))
	r.Node, r.Address = d.node(), d.String(MaxAddress)
	r.At, r.Expires = d.Varint(), d.Varint()
	return r
}

// DecodeClaimResult parses the result of Claim.
func DecodeClaimResult(b []byte) (ClaimResult, error) {
	d := decoder{codec.NewDecoder(b)}
	r := ClaimResult{d.claim()}
	return r, d.resultErr("claim", b)
}

func decodeClaim(v []byte) (ClaimRecord, error) {
	r, err := DecodeClaimResult(v)
	return r.ClaimRecord, err
}

func mustClaim(k, v []byte) ClaimRecord {
	r, err := decodeClaim(v)
	if err != nil {
		panicf("T6: claim %x: %v", k[1:], err)
	}
	return r
}

func (o Claim) apply(c *change) (errs.Kind, []byte) {
	key := claimKey(o.Token)
	v, used := c.r.Get(key)
	if !used {
		return o.redeem(c, key)
	}
	r := mustClaim(key, v)
	if r.Key == o.Key && r.State < Closed && r.Address != o.Address {
		r.Address = o.Address
		if !o.supersede(c, &r) {
			return errs.Exists, nil
		}
		c.put(key, r.encode())
	}
	return errs.OK, r.encode()
}

// redeem records the first claim of a token.
func (o Claim) redeem(c *change, key []byte) (errs.Kind, []byte) {
	if c.now >= o.Expires {
		return errs.AccessDenied, nil
	}
	r := ClaimRecord{State: Claimed, Key: o.Key, Node: o.Replace, Address: o.Address, At: c.now, Expires: o.Expires}
	if o.Replace == 0 {
		r.State, r.Node = Expected, max(o.Highest, lastNode(c.r))+1
	}
	if r.Node > MaxNode {
		return errs.Invalid, nil
	}
	if o.Replace == 0 {
		c.put(nodeKey(), binary.AppendUvarint(nil, uint64(r.Node)))
	}
	if !o.supersede(c, &r) {
		return errs.Exists, nil
	}
	c.put(key, r.encode())
	return errs.OK, r.encode()
}

// supersede closes the claims that r replaces and deletes closed claims past claimRetention. It
// reports whether r's address is available.
func (o Claim) supersede(c *change, r *ClaimRecord) (free bool) {
	free = true
	Claims(c.r, func(t TokenID, other ClaimRecord) bool {
		switch {
		case t == o.Token:
		case other.State < Closed && other.Node != r.Node && other.Address == r.Address:
			free = false
		case other.State < Closed && other.Node == r.Node:
			other.State = Closed
			c.put(claimKey(t), other.encode())
		case other.State == Closed && c.now-other.Expires > claimRetention:
			c.delete(claimKey(t))
		}
		return free
	})
	return free
}

func (o AdvanceClaim) apply(c *change) (errs.Kind, []byte) {
	key := claimKey(o.Token)
	if v, ok := c.r.Get(key); ok {
		if r := mustClaim(key, v); r.State < o.State {
			r.State = o.State
			c.put(key, r.encode())
		}
	}
	return errs.OK, nil
}

// lastNode returns the highest node ID allocated so far.
func lastNode(r index.Reader) ids.NodeID {
	v, ok := r.Get(nodeKey())
	if !ok {
		return 0
	}
	d := decoder{codec.NewDecoder(v)}
	n := d.node()
	if !d.Done() {
		panicf("T6: malformed node ID counter %x", v)
	}
	return n
}

func claimKey(t TokenID) []byte { return append([]byte{tableClaim}, t[:]...) }

func nodeKey() []byte { return []byte{tableNode} }
