package rotation

import (
	"context"
	"iter"
	"log/slog"
	"testing"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/shards/registry"
)

// quietHost is the leader of some members, none of which answers an inquiry.
type quietHost struct {
	Host
	members []ids.NodeID
}

func (quietHost) SaveKeyState(datadir.KeyState) error { return nil }
func (h quietHost) Members() []ids.NodeID             { return h.members }
func (h quietHost) Configured() []ids.NodeID          { return h.members }
func (quietHost) IsLeader() bool                      { return true }
func (quietHost) Serving() bool                       { return true }
func (quietHost) CheckLinks(context.Context) bool     { return true }

func (quietHost) Inquire(context.Context, identity.Inquiry) iter.Seq[identity.InquiryReply] {
	return func(func(identity.InquiryReply) bool) {}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Node 1 has missed a rotation, whose ring is in the registry. The node waits for the key while a member has it. If
// a forced recovery has left no such member, the cluster goes back to the keys of the node.
func TestRingWithLostKeys(t *testing.T) {
	for _, c := range []struct {
		name    string
		other   identity.NodeKey // of node 2
		members []ids.NodeID
		want    int // the generation
	}{
		{"a member has the key", identity.NodeKey{Made: 2, Done: 2}, []ids.NodeID{1, 2}, 2},
		{"a member can unseal the key", identity.NodeKey{Made: 2, Done: 1, Sealed: []byte{1}}, []ids.NodeID{1, 2}, 2},
		{"the other survivor has missed the rotation too", identity.NodeKey{Made: 1, Done: 1}, []ids.NodeID{1, 2}, 1},
		{"the node with the key is lost", identity.NodeKey{Made: 2, Done: 2}, []ids.NodeID{1}, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			authority := must(identity.NewAuthority("test"))
			key := must(identity.NewKey())
			name := identity.Name{Cluster: "test", Node: 1, AdmittedAt: 1}
			cert := must(authority.Issue(name, identity.PublicKey(key), time.Now()))
			k := New(Config{
				Credentials: must(identity.NewCredentials(authority, cert.Raw, key, time.Now)),
				State:       datadir.KeyState{Ring: new(identity.Ring)},
				Host:        quietHost{members: c.members},
				Logger:      slog.New(slog.DiscardHandler),
			})
			k.registry = new(registry.Memory).NewClient()
			err := Update(t.Context(), k.registry, func(r *identity.Ring) error {
				r.Charters = []identity.Charter{{Generation: 2}}
				r.Nodes = map[ids.NodeID]identity.NodeKey{1: {Key: identity.PublicKey(key), Made: 1, Done: 1}, 2: c.other}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}

			if _, err := k.step(t.Context(), must(k.registry.Refresh(t.Context()))); err != nil {
				t.Fatal(err)
			}
			registered, _ := registry.Get[identity.Ring](must(k.registry.Refresh(t.Context())), RingKey)
			if own := k.Ring(); own.Generation() != c.want || registered.Generation() != c.want {
				t.Errorf("the node has generation %d and the registry %d, want %d",
					own.Generation(), registered.Generation(), c.want)
			}
		})
	}
}
