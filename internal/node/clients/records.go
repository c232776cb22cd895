package clients

import (
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/ids"
	"dfs/shards/registry"
)

const clientPrefix = "client/"

func init() { registry.Declare[record](clientPrefix) }

// A record is the registry entry of a client. That with the highest ID is never deleted, so IDs are not reused.
type record struct {
	ID    ids.NodeID       `json:"id"`
	Token string           `json:"token"` // digest of the token that admitted it
	Key   string           `json:"key"`   // see keyHash
	Grant clientlink.Grant `json:"grant,omitzero"`
	// Generation is that of the latest authority under which the client has connected.
	Generation int `json:"generation,omitempty"`
	// Build is what the client ran when it last connected.
	Build dataformat.Build `json:"build,omitzero"`
	// Revoked is final. The revocation is complete once State is control.ClientUnmounted.
	Revoked bool `json:"revoked,omitempty"`

	Incarnation uint32 `json:"incarnation,omitempty"`
	Kept        uint32 `json:"kept,omitempty"`      // clientlink.Hello.Keep of that incarnation
	Directory   string `json:"directory,omitempty"` // from the Hello of that incarnation
	Nonce       string `json:"nonce,omitempty"`     // likewise
	Name        string `json:"name,omitempty"`      // likewise

	State   string     `json:"state"` // control.ClientMounted, ClientUnmounted or ClientExpired
	Home    ids.NodeID `json:"home,omitempty"`
	Address string     `json:"address,omitempty"`
	Since   time.Time  `json:"since"`
}

func recordKey(id ids.NodeID) string { return fmt.Sprintf("%s%d", clientPrefix, id.ClientNumber()) }

func keyHash(key ed25519.PublicKey) string {
	sum := sha256.Sum256(key)
	return hex.EncodeToString(sum[:])
}

// mount returns the incarnation that made the client's mount. Locks and fences refer to that.
func (r *record) mount() uint32 { return cmp.Or(r.Kept, r.Incarnation) }

// live reports whether the client is a member.
func (r *record) live() bool { return r.State == control.ClientMounted && !r.Revoked }

// ended reports whether the client's revocation is complete.
func (r *record) ended() bool { return r.Revoked && r.State == control.ClientUnmounted }

// enter records a change of state or home. home is 0 unless the client is mounted.
func (r *record) enter(state string, home ids.NodeID, now time.Time) {
	if r.State != state || r.Home != home {
		r.State = state
		r.Home = home
		r.Since = now.UTC()
	}
}

func (r *record) describe() control.Client {
	c := control.Client{
		Number: r.ID.ClientNumber(), Name: r.Name, State: r.State, Since: r.Since, Home: r.Home, Address: r.Address,
		ReadOnly: r.Grant.ReadOnly, Path: r.Grant.Path, Objects: r.Grant.Objects, Label: r.Grant.Label,
	}
	if r.Grant.IsProgram() {
		c.State = control.ClientProgram
	}
	if r.Revoked {
		c.State = control.ClientRevoked
		c.Home = 0
	}
	return c
}

// A roll is the decoded client records of one registry snapshot. It is immutable.
type roll struct {
	changed  <-chan struct{} // closed when the snapshot is outdated
	records  map[ids.NodeID]*record
	fenced   map[ids.NodeID]uint32 // the highest fenced incarnation of each client
	members  []ids.NodeID          // the live clients, ascending
	attached []ids.NodeID          // those and the expired ones that are not fenced
	last     ids.NodeID            // the highest ID, or 0
}

func newRoll(s registry.Snapshot, changed <-chan struct{}) *roll {
	l := &roll{changed: changed, records: map[ids.NodeID]*record{}, fenced: map[ids.NodeID]uint32{}}
	for _, key := range s.Keys(clientPrefix) {
		if r, ok := registry.Get[record](s, key); ok {
			l.records[r.ID] = &r
			l.last = max(l.last, r.ID)
			l.fenced[r.ID], _ = registry.Get[uint32](s, registry.FenceKey(r.ID))
			if r.live() {
				l.members = append(l.members, r.ID)
			}
			if r.live() || r.State == control.ClientExpired && !r.Revoked && l.fenced[r.ID] < r.mount() {
				l.attached = append(l.attached, r.ID)
			}
		}
	}
	slices.Sort(l.members)
	return l
}

// admittedBy returns the client that a token has admitted, or nil.
func (l *roll) admittedBy(digest string) *record {
	for _, r := range l.records {
		if r.Token == digest {
			return r
		}
	}
	return nil
}

// describe lists the clients in the order of their IDs.
func (l *roll) describe() (all []control.Client) {
	for _, id := range slices.Sorted(maps.Keys(l.records)) {
		all = append(all, l.records[id].describe())
	}
	return all
}
