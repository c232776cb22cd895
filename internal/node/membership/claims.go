package membership

import (
	"context"
	"slices"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/registry"
)

const (
	// claimsKey is the registry key of the claimTable.
	claimsKey = "claims"
	// maxNode is the highest node ID. It is far below the point of wraparound.
	maxNode ids.NodeID = 1 << 30
	// claimRetention is how long a closed claim is stored after its token expires.
	claimRetention = 30 * 24 * time.Hour
)

func init() { registry.Declare[claimTable](claimsKey) }

// claimState is the progress of a joining node. It never decreases. The values are stored.
type claimState int

const (
	claimed  claimState = 1 // the node has an ID, but the node that it replaces must be removed first
	expected claimState = 2 // the node will be added to the configuration once it is running
	closed   claimState = 3 // the node has joined, or the claim was abandoned
)

type (
	tokenID = [16]byte
	keyHash = [32]byte // of a node's public key
)

// A claim describes the node that has redeemed a join token. It is open until its state is closed.
type claim struct {
	Token   tokenID    `json:"token"`
	Key     keyHash    `json:"key"`
	State   claimState `json:"state"`
	Node    ids.NodeID `json:"node"`
	Address string     `json:"address"`
	At      time.Time  `json:"at"`      // when the token was redeemed
	Expires time.Time  `json:"expires"` // of the token
}

// A claimTable has the claims of the cluster. It is one value in the registry, so that a change is
// atomic: a token works once, no ID is allocated twice, and no two open claims share an ID or an address.
type claimTable struct {
	Claims   []claim    `json:"claims"`
	LastNode ids.NodeID `json:"last_node"` // the highest ID allocated so far
}

var errAddressClaimed = errs.New(errs.Exists, "another new node is expected at that address")

// redeem binds a token to a key, and returns the token's claim. That belongs to the first key for good.
// A repetition with the same key only updates the address of an open claim. A new node gets an ID above
// highest. redeem fails with errAddressClaimed, and if the token has expired or no ID is left.
func (t *claimTable) redeem(
	token identity.Token, key keyHash, address string, highest ids.NodeID, now time.Time,
) (claim, error) {
	if c := t.find(token.ID); c != nil {
		var err error
		if c.Key == key {
			err = t.move(c, address)
		}
		return *c, err
	}
	if !now.Before(token.Expires) {
		return claim{}, identity.ErrExpired(token.Expires)
	}
	c := claim{Token: token.ID, Key: key, State: claimed, Node: token.Replace, At: now, Expires: token.Expires}
	if token.Replace == 0 {
		c.State = expected
		c.Node = max(highest, t.LastNode) + 1
	}
	if c.Node > maxNode {
		return claim{}, errs.New(errs.Invalid, "node IDs are exhausted: the highest is %d", c.Node-1)
	}
	if err := t.move(&c, address); err != nil {
		return claim{}, err
	}
	t.advance(closed, func(other claim) bool { return other.Node == c.Node })
	t.Claims = slices.DeleteFunc(t.Claims, func(old claim) bool {
		return old.State == closed && now.Sub(old.Expires) > claimRetention
	})
	t.Claims = append(t.Claims, c)
	t.LastNode = max(t.LastNode, c.Node)
	return c, nil
}

func (t *claimTable) find(token tokenID) *claim {
	if i := slices.IndexFunc(t.Claims, func(c claim) bool { return c.Token == token }); i >= 0 {
		return &t.Claims[i]
	}
	return nil
}

// move changes the address of a claim, unless it is closed. It fails with errAddressClaimed.
func (t *claimTable) move(c *claim, address string) error {
	if c.State == closed {
		return nil
	}
	if slices.ContainsFunc(t.open(), func(o claim) bool { return o.Address == address && o.Node != c.Node }) {
		return errAddressClaimed
	}
	c.Address = address
	return nil
}

// advance brings the claims that match to a state, unless they are further along.
func (t *claimTable) advance(to claimState, match func(claim) bool) {
	for i, c := range t.Claims {
		if c.State < to && match(c) {
			t.Claims[i].State = to
		}
	}
}

// open returns the claims that are not closed.
func (t *claimTable) open() []claim {
	return slices.DeleteFunc(slices.Clone(t.Claims), func(c claim) bool { return c.State == closed })
}

// claims returns this node's copy of the table. It needs no quorum, because a node must dial the
// learners before it has one: the view change that adds one of them may be pending.
func (a *admission) claims() *claimTable {
	t, _ := registry.Get[claimTable](a.applied(), claimsKey)
	return &t
}

// updateClaims changes the table atomically, and returns once that is durable. fn may be called several
// times. updateClaims fails with errs.Unavailable without a quorum.
func (a *admission) updateClaims(ctx context.Context, fn func(*claimTable) error) error {
	return a.wrapTimeout(ctx, registry.Update(ctx, a.registry, claimsKey, func(t *claimTable) (*claimTable, error) {
		if t == nil {
			t = new(claimTable)
		}
		return t, fn(t)
	}))
}

// advanceClaims is claimTable.advance for the replicated table. It needs no quorum if no claim matches.
func (a *admission) advanceClaims(ctx context.Context, to claimState, match func(claim) bool) error {
	if !slices.ContainsFunc(a.claims().Claims, func(c claim) bool { return c.State < to && match(c) }) {
		return nil
	}
	return a.updateClaims(ctx, func(t *claimTable) error {
		t.advance(to, match)
		return nil
	})
}

// refresh waits until this node has the current claims and configuration. It needs a quorum.
func (a *admission) refresh(ctx context.Context) error {
	_, err := a.registry.Refresh(ctx)
	return err
}
