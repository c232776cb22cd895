package rotation

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"iter"
	"log/slog"
	"slices"
	"testing"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/shards/registry"
)

// quietHost is the leader of some members, none of which answers an inquiry.
type quietHost struct {
	Host
	configured []ids.NodeID
	joining    []ids.NodeID
}

func (quietHost) SaveKeyState(datadir.KeyState) error { return nil }
func (h quietHost) Members() []ids.NodeID             { return slices.Concat(h.configured, h.joining) }
func (h quietHost) Configured() []ids.NodeID          { return h.configured }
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

// A survivor is node 1 after a forced recovery.
type survivor struct {
	*Rotator
	t *testing.T
}

// newSurvivor returns a survivor with the keys of a generation, and with the ring that a forced recovery leaves it.
func newSurvivor(t *testing.T, generation int, host quietHost) survivor {
	authority := must(identity.NewAuthority("test"))
	for authority.Generation() < generation {
		authority = must(authority.Successor())
	}
	key := must(identity.NewKey())
	name := identity.Name{Cluster: "test", Node: 1, AdmittedAt: 1}
	cert := must(authority.Issue(name, identity.PublicKey(key), time.Now()))
	k := New(Config{
		Credentials: must(identity.NewCredentials(authority, cert.Raw, key, time.Now)),
		State:       datadir.KeyState{Ring: &identity.Ring{Charters: chartersUpTo(generation)}},
		Host:        host,
		Logger:      slog.New(slog.DiscardHandler),
	})
	k.registry = new(registry.Memory).NewClient()
	return survivor{k, t}
}

func chartersUpTo(generation int) (all []identity.Charter) {
	for g := 2; g <= generation; g++ {
		all = append(all, identity.Charter{Generation: g})
	}
	return all
}

// record returns the record of the survivor's present key.
func (s survivor) record() identity.NodeKey {
	generation := s.creds.Authority().Generation()
	return identity.NodeKey{Key: identity.PublicKey(s.creds.Key()), Made: generation, Done: generation}
}

// settle puts a ring into the registry, and lets the survivor take steps. It returns the ring that the survivor and the
// registry then agree on.
func (s survivor) settle(start identity.Ring) *identity.Ring {
	s.t.Helper()
	ctx := s.t.Context()
	err := Update(ctx, s.registry, func(r *identity.Ring) error {
		*r = start
		return nil
	})
	if err != nil {
		s.t.Fatal(err)
	}
	for range 5 {
		if _, err := s.step(ctx, must(s.registry.Refresh(ctx))); err != nil {
			s.t.Fatal(err)
		}
	}
	registered := must(s.registry.Refresh(ctx))[RingKey].Value
	if own := encodeRing(s.Ring()); !bytes.Equal(own, registered) {
		s.t.Fatalf("the node has the ring %s, and the registry %s", own, registered)
	}
	return s.Ring()
}

// Node 1 has missed two rotations, and the ring of the second is in the registry. The node waits for the key while a
// member has it. If a forced recovery has left no such member, the cluster goes back to the latest keys that it has.
func TestRingWithLostKeys(t *testing.T) {
	both := quietHost{configured: []ids.NodeID{1, 2}}
	alone := quietHost{configured: []ids.NodeID{1}}
	joining := quietHost{configured: []ids.NodeID{1}, joining: []ids.NodeID{2}}
	for _, c := range []struct {
		name  string
		other identity.NodeKey // of node 2
		host  quietHost
		want  int // the generation
	}{
		{"a member has the key", identity.NodeKey{Made: 3, Done: 3}, both, 3},
		{"a member can unseal the key", identity.NodeKey{Made: 3, Done: 1, Sealed: []byte{1}}, both, 3},
		{"the other survivor has missed only one rotation", identity.NodeKey{Made: 2, Done: 2}, both, 2},
		{"the other survivor has never unsealed its key", identity.NodeKey{Made: 2, Done: 1}, both, 1},
		{"the other survivor has missed both rotations", identity.NodeKey{Made: 1, Done: 1}, both, 1},
		{"the node with the key is lost", identity.NodeKey{Made: 3, Done: 3}, alone, 1},
		{"the node with the key is still joining", identity.NodeKey{Made: 3}, joining, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newSurvivor(t, 1, c.host)
			r := s.settle(identity.Ring{
				Charters: chartersUpTo(3),
				Nodes:    map[ids.NodeID]identity.NodeKey{1: s.record(), 2: c.other},
			})
			if r.Generation() != c.want {
				t.Errorf("the ring has generation %d, want %d", r.Generation(), c.want)
			}
			if n := r.Nodes[2]; n.Made > c.want || n.Done > c.want {
				t.Errorf("node 2 has the record %+v in a ring of generation %d", n, c.want)
			}
		})
	}
}

// A draftlessHost fails its test if the node stores the draft of an authority.
type draftlessHost struct {
	Host
	t *testing.T
}

func (h draftlessHost) SaveKeyState(s datadir.KeyState) error {
	if next := s.Ring.Next; next != nil && next.Draft != nil {
		h.t.Errorf("the ring has a draft whose key is sealed for %d nodes", len(next.Sealed))
	}
	return nil
}

// Node 1 is absent from a rotation, and all other nodes are lost. The rotation would refuse new nodes for ever, or end
// with an authority whose key no node has.
func TestRotationWithoutNodes(t *testing.T) {
	prepared := func(s survivor) identity.Ring {
		return identity.Ring{
			Nodes: map[ids.NodeID]identity.NodeKey{1: s.record(), 2: {Made: 1, Done: 1}},
			Next:  &identity.Rotation{ID: "first", Absent: []ids.NodeID{1}},
		}
	}
	finished := func(s survivor) identity.Ring {
		return identity.Ring{
			Charters: chartersUpTo(2),
			Nodes:    map[ids.NodeID]identity.NodeKey{1: s.record(), 2: {Made: 2, Done: 2}},
		}
	}
	for name, registered := range map[string]func(survivor) identity.Ring{"prepared": prepared, "finished": finished} {
		t.Run(name, func(t *testing.T) {
			s := newSurvivor(t, 1, quietHost{configured: []ids.NodeID{1}})
			s.host = draftlessHost{s.host, t}
			own := prepared(s)
			s.publish(&own)
			r := s.settle(registered(s))
			if err := r.Admit(3, nil, 1); err != nil {
				t.Errorf("the ring %s admits no node: %v", encodeRing(r), err)
			}
		})
	}
}

// Node 1 has missed the first rotation, whose charter therefore has a key that the node has replaced since. When the
// cluster goes back to that charter, a copy of the node's old disk must stay locked out.
func TestRewindKeepsRecordedKeys(t *testing.T) {
	s := newSurvivor(t, 2, quietHost{configured: []ids.NodeID{1}})
	old := must(identity.NewKey())
	charters := chartersUpTo(3)
	charters[0].Keys = map[ids.NodeID]ed25519.PublicKey{1: identity.PublicKey(old)}
	s.publish(identity.RingOf(charters[:1]))
	r := s.settle(identity.Ring{
		Charters: charters,
		Nodes:    map[ids.NodeID]identity.NodeKey{1: s.record(), 2: {Made: 3, Done: 3}},
	})
	if r.Generation() != 2 || len(r.Waiting()) > 0 {
		t.Errorf("the ring has generation %d and waits for %v, want 2 and no node", r.Generation(), r.Waiting())
	}
	if _, err := r.Grant(s.creds.Authority(), 1, identity.NewOffer(1, old, old)); errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("the old key asks for that of the authority: got %v", err)
	}
}
