package membership

import (
	"errors"
	"testing"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

var epoch = time.Unix(1_800_000_000, 0)

func tokenFor(id byte, replace ids.NodeID) identity.Token {
	return identity.Token{ID: tokenID{id}, Expires: epoch.Add(time.Hour), Replace: replace}
}

// ID3, ND6: a token belongs to the first key for good, and only an open claim can move.
func TestTokenIsClaimedOnce(t *testing.T) {
	var table claimTable
	redeem := func(key byte, address string, now time.Time) claim {
		t.Helper()
		c, err := table.redeem(tokenFor(1, 0), keyHash{key}, address, 3, now)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	first := redeem(1, "a", epoch)
	if first.Node != 4 || first.State != expected {
		t.Fatalf("the first claim is %+v", first)
	}
	if c := redeem(2, "b", epoch); c != first {
		t.Errorf("another key got %+v", c)
	}
	if c := redeem(1, "b", epoch.Add(2*time.Hour)); c.Node != 4 || c.Address != "b" {
		t.Errorf("a repetition after the token has expired got %+v", c)
	}
	table.advance(closed, func(claim) bool { return true })
	table.advance(expected, func(claim) bool { return true })
	if c := redeem(1, "c", epoch); c.State != closed || c.Address != "b" {
		t.Errorf("the closed claim has become %+v", c)
	}
	if _, err := table.redeem(tokenFor(2, 0), keyHash{1}, "d", 3, epoch.Add(time.Hour)); !errors.Is(err, errs.AccessDenied) {
		t.Errorf("an expired token: %v", err)
	}
	if _, err := table.redeem(tokenFor(2, 0), keyHash{1}, "d", maxNode, epoch); !errors.Is(err, errs.Invalid) {
		t.Errorf("without a free ID: %v", err)
	}
}

// A closed claim is forgotten long after its token has expired, but its ID stays used.
func TestClosedClaimsExpire(t *testing.T) {
	table := claimTable{LastNode: 7, Claims: []claim{
		{Token: tokenID{1}, Node: 6, State: expected, Address: "a", Expires: epoch.Add(-2 * claimRetention)},
		{Token: tokenID{2}, Node: 7, State: closed, Expires: epoch.Add(-2 * claimRetention)},
	}}
	c, err := table.redeem(tokenFor(3, 0), keyHash{3}, "b", 1, epoch)
	if err != nil || c.Node != 8 || table.find(tokenID{1}) == nil || table.find(tokenID{2}) != nil {
		t.Errorf("got %+v, %v, and the table %+v", c, err, table)
	}
}

// ND6: whatever is claimed, no ID is allocated twice, and no two open claims share an ID or an address.
func TestRandomClaims(t *testing.T) {
	rng := testenv.Rand(t)
	var table claimTable
	allocated := map[ids.NodeID]tokenID{}
	for range 2000 {
		token := tokenFor(byte(rng.IntN(200)), ids.NodeID(max(0, rng.IntN(12)-8)))
		if rng.IntN(3) == 0 {
			table.advance(claimState(1+rng.IntN(3)), func(c claim) bool { return c.Token == token.ID })
			continue
		}
		c, err := table.redeem(token, keyHash{byte(rng.IntN(2))}, string(rune('a'+rng.IntN(40))), 3, epoch)
		if err != nil && !errors.Is(err, errAddressClaimed) {
			t.Fatal(err)
		}
		if owner, used := allocated[c.Node]; err == nil && c.Node > 3 && used && owner != c.Token {
			t.Fatalf("ID %d was allocated twice", c.Node)
		}
		allocated[c.Node] = c.Token
		taken := map[any]bool{}
		for _, c := range table.open() {
			if taken[c.Node] || taken[c.Address] {
				t.Fatalf("two open claims share the ID or the address of %+v", c)
			}
			taken[c.Node], taken[c.Address] = true, true
		}
	}
}
