package identity

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

// A disk is what a node stores.
type disk struct {
	authority *Authority
	key       ed25519.PrivateKey
	spare     Spare
}

// A site is a cluster whose nodes take the steps of a rotation in any order.
type site struct {
	t     testing.TB
	ring  Ring
	disks map[ids.NodeID]*disk
	down  []ids.NodeID
	log   [][]byte // every value that the ring has had
	begun int
}

func newSite(t testing.TB, nodes int) *site {
	s, a := &site{t: t, disks: map[ids.NodeID]*disk{}}, newAuthority(t, "photos")
	for node := range ids.NodeID(nodes) {
		s.check(s.join(node+1, a))
	}
	s.settle()
	return s
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) newKey() ed25519.PrivateKey { return must[ed25519.PrivateKey](s.t)(NewKey()) }
func (s *site) runs(node ids.NodeID) bool  { return !slices.Contains(s.down, node) }
func (s *site) nodes() []ids.NodeID        { return slices.Sorted(maps.Keys(s.disks)) }

func (s *site) join(node ids.NodeID, a *Authority) error {
	d := &disk{authority: a, key: s.newKey()}
	err := s.ring.Admit(node, PublicKey(d.key), a.Generation())
	if err == nil {
		s.disks[node] = d
	}
	return err
}

func (s *site) remove(node ids.NodeID) {
	delete(s.disks, node)
	s.ring.Prune(s.nodes())
}

func (s *site) begin() error {
	s.begun++
	absent := slices.DeleteFunc(s.nodes(), s.runs)
	return s.ring.Begin(fmt.Sprint(s.begun), s.runs, absent, noon)
}

// step lets a node do one thing, as its rotator would.
func (s *site) step(node ids.NodeID) {
	d, r := s.disks[node], &s.ring
	key := d.key
	if !r.Nodes[node].Key.Equal(key.Public()) {
		if key = d.spare.Key; key == nil || !r.Nodes[node].Key.Equal(key.Public()) {
			s.t.Fatalf("node %d does not have its recorded key", node)
		}
	}
	switch purpose := r.Purpose(node); {
	case d.authority.Generation() < r.Generation():
		sealed := r.Nodes[node].Sealed
		for _, peer := range s.disks {
			if sealed == nil {
				sealed, _ = r.Grant(peer.authority, node, NewOffer(node, key, key))
			}
		}
		if sealed != nil {
			*d = disk{authority: must[*Authority](s.t)(r.Charter().Unseal(sealed, key)), key: key}
		}
	case !key.Equal(d.key):
		*d = disk{authority: d.authority, key: key}
	case purpose != "" && purpose != d.spare.Purpose:
		d.spare = Spare{s.newKey(), purpose}
	default:
		r.Contribute(node, d.key, d.spare)
		s.check(r.Advance(d.authority))
	}
	text := must[[]byte](s.t)(json.Marshal(r))
	s.log, s.ring = append(s.log, text), Ring{}
	s.check(json.Unmarshal(text, &s.ring))
}

// settle lets the nodes that run finish what they can.
func (s *site) settle() {
	for range 12 {
		for _, node := range s.nodes() {
			if s.runs(node) {
				s.step(node)
			}
		}
	}
}

func (s *site) rotate(down ...ids.NodeID) {
	s.t.Helper()
	s.down = down
	want := s.ring.Generation() + 1
	s.check(s.begin())
	if s.settle(); !s.ring.Reached(want, s.runs) || !slices.Equal(s.ring.Waiting(), down) {
		s.t.Fatalf("generation %d, waiting for %v", s.ring.Generation(), s.ring.Waiting())
	}
}

func (s *site) trust() Trust {
	return Trust{Generation: s.ring.Generation(), Witnesses: s.ring.Witnesses()}
}

// checkSecret fails the test if a stolen disk and the whole log lead to the key of a (ID7).
func (s *site) checkSecret(stolen disk, a *Authority) {
	s.t.Helper()
	charter, tried := Charter{Authority: a.Cert.Raw}, map[string]bool{}
	keys := slices.DeleteFunc([]ed25519.PrivateKey{stolen.key, stolen.spare.Key, stolen.authority.Key},
		func(key ed25519.PrivateKey) bool { return key == nil })
	for _, text := range s.log {
		if bytes.Contains(text, []byte(base64.StdEncoding.EncodeToString(a.Key.Seed()[:30]))) {
			s.t.Fatal("the key is in the log")
		}
		var r Ring
		if s.check(json.Unmarshal(text, &r)); r.Next == nil {
			continue
		}
		for _, sealed := range r.Next.Sealed {
			for _, key := range keys {
				if tried[string(sealed)] {
					break
				}
				if _, err := charter.Unseal(sealed, key); err == nil {
					s.t.Fatal("the thief has unsealed the key")
				}
			}
			tried[string(sealed)] = true
		}
	}
	for _, key := range keys {
		for node := range ids.NodeID(10) {
			if _, err := s.ring.Grant(a, node, NewOffer(node, key, key)); err == nil {
				s.t.Fatalf("the thief got the key as node %d", node)
			}
		}
	}
}

// Whatever has happened before, a rotation finishes once the nodes run, and locks out a disk that was
// stolen before it began.
func TestRotationInAnyOrder(t *testing.T) {
	for seed := range testenv.Seeds(t, 1, 12) {
		rng, s := rand.New(rand.NewPCG(seed, 0)), newSite(t, 5)
		last := ids.NodeID(5)
		for range 150 {
			node := s.nodes()[rng.IntN(len(s.disks))]
			switch n := rng.IntN(100); {
			case n < 5:
				_ = s.begin()
			case n < 9:
				s.down = []ids.NodeID{node}[:rng.IntN(2)]
			case n < 11 && last < 9:
				last++
				if err := s.join(last, s.disks[node].authority); err == nil && s.ring.Next != nil {
					t.Fatal("a node has joined during a rotation")
				}
			case n < 13 && len(s.disks) > 3 && s.ring.Nodes[node].Sealed == nil:
				s.remove(node)
			case s.runs(node):
				s.step(node)
			}
		}
		s.down = nil
		for s.begin() != nil { // it needs nodes that have started
			s.settle()
		}
		s.step(s.nodes()[0])
		stolen := *s.disks[s.nodes()[0]]
		s.rotate()
		s.checkSecret(stolen, s.disks[s.nodes()[1]].authority)
	}
}

// ID7: a node that is removed after the key was sealed for it does not learn the one that comes into force.
func TestRemovalDuringRotation(t *testing.T) {
	s := newSite(t, 3)
	s.check(s.begin())
	for node := ids.NodeID(0); s.ring.Next.Draft == nil; node++ {
		s.step(node%3 + 1)
	}
	stolen := *s.disks[3]
	s.remove(3)
	if s.settle(); !s.ring.Reached(2, s.runs) {
		t.Fatalf("waiting for %v", s.ring.Waiting())
	}
	s.checkSecret(stolen, s.disks[1].authority)
}

// ID7, ID9: a certificate does not let the thief take part in the place of another node.
func TestImpostorDuringRotation(t *testing.T) {
	s := newSite(t, 3)
	thief, next := s.newKey(), s.newKey()
	s.check(s.ring.Check(3, PublicKey(thief))) // a replacement looks the same to a node that was away
	s.check(s.begin())
	if s.ring.Check(3, PublicKey(thief)) == nil || s.ring.Check(9, PublicKey(thief)) == nil {
		t.Error("a key that is not recorded passes")
	}
	s.down = []ids.NodeID{3}
	put(&s.ring.Next.Offers, 3, NewOffer(3, next, thief))
	if s.settle(); s.ring.Next == nil || s.ring.Next.Draft != nil || !slices.Equal(s.ring.Waiting(), s.down) {
		t.Errorf("the rotation goes on with the thief's offer: %+v", s.ring.Next)
	}
}

// A node that was absent needs its own key once, and that is refused afterwards.
func TestAbsentNode(t *testing.T) {
	s := newSite(t, 3)
	s.down = []ids.NodeID{3}
	if err := s.ring.Begin("x", s.runs, nil, noon); !errors.Is(err, errs.Busy) {
		t.Errorf("nobody vouches for node 3: %v", err)
	}
	s.down = []ids.NodeID{2, 3}
	if err := s.begin(); !errors.Is(err, errs.Unavailable) {
		t.Errorf("with one witness of three: %v", err)
	}
	old := *s.disks[3]
	s.rotate(3)
	if err := s.join(4, old.authority); !errors.Is(err, ErrRotating) {
		t.Errorf("joining under the old authority: %v", err)
	}
	s.down = nil
	if s.settle(); len(s.ring.Waiting()) > 0 || s.ring.Check(3, PublicKey(old.key)) == nil {
		t.Errorf("waiting for %v, or the old key passes", s.ring.Waiting())
	}
	s.checkSecret(old, s.disks[3].authority)
}

// ID8: a party follows several rotations with different nodes absent, and none that the thief has made.
func TestFollow(t *testing.T) {
	for _, nodes := range []int{2, 3, 5} {
		s := newSite(t, nodes)
		known, stolen := s.trust(), *s.disks[1]
		alone := &site{t: t, disks: map[ids.NodeID]*disk{1: &stolen}}
		for node := range ids.NodeID(nodes - 1) { // the thief makes up the others
			alone.check(alone.join(node+2, stolen.authority))
		}
		alone.check(alone.ring.Admit(1, PublicKey(stolen.key), 1))
		alone.settle()
		alone.rotate()
		for _, self := range []ids.NodeID{0, 2} {
			if _, believed := known.Follow(alone.ring.Charters, self); believed != nil {
				t.Errorf("%d nodes: party %d follows the thief", nodes, self)
			}
		}
		if nodes == 2 {
			continue
		}
		s.rotate(3)
		s.down = nil
		s.settle()
		s.rotate(2)
		want := s.disks[1].authority.Fingerprint()
		mixed := slices.Concat(alone.ring.Charters, s.ring.Charters)
		if got, _ := known.Follow(mixed, 0); got.Authority != want {
			t.Errorf("%d nodes: the client is at generation %d", nodes, got.Generation)
		}
		if _, believed := s.trust().Follow(s.ring.Charters[:1], 0); believed != nil {
			t.Errorf("%d nodes: the client goes back", nodes)
		}

		// The operator's word replaces the endorsements, but not the signature over the keys.
		if got, _ := (Trust{}).Follow(s.ring.Charters, 3, want); got.Authority != want {
			t.Errorf("%d nodes: the named authority is refused", nodes)
		}
		s.ring.Charter().Keys[2] = PublicKey(stolen.key)
		if _, believed := (Trust{}).Follow(s.ring.Charters, 3, want); believed != nil {
			t.Errorf("%d nodes: an altered charter is believed", nodes)
		}
	}
}

// ID5, ID8.
func FuzzFollow(f *testing.F) {
	other := newSite(f, 3)
	other.rotate()
	f.Add(must[[]byte](f)(json.Marshal(InquiryReply{Charters: other.ring.Charters, Sealed: []byte("x")})))
	s := newSite(f, 3)
	f.Fuzz(func(t *testing.T, text []byte) {
		var reply InquiryReply
		_ = json.Unmarshal(text, &reply)
		if _, believed := s.trust().Follow(reply.Charters, 0); believed != nil {
			t.Error("a charter of another cluster is believed")
		}
		for _, c := range reply.Charters {
			_, _ = c.Unseal(reply.Sealed, s.disks[1].key)
			_, _ = s.ring.Grant(s.disks[1].authority, 1, c.Handovers[1])
		}
	})
}

// ID9: a node without an old key has no key that an empty one could match.
func TestMissingKeyIsRefused(t *testing.T) {
	r := &Ring{Nodes: map[ids.NodeID]NodeKey{4: {Key: make([]byte, 32), Made: 1}}, Next: &Rotation{ID: "x"}}
	if r.Check(4, nil) == nil {
		t.Error("a certificate without an Ed25519 key passes")
	}
}

// A node has learned of a rotation that it has missed, and all nodes with the new key are lost. After a forced
// recovery the node goes on with the authority that it has, and so do its peers.
func TestKeyIsLost(t *testing.T) {
	s := newSite(t, 3)
	s.rotate()
	s.rotate(3)
	heard := RingOf(s.ring.Charters)
	if got, _ := heard.Reachable(3, 2); got.Generation() != 2 || !got.Nodes[3].Key.Equal(s.disks[3].key.Public()) {
		t.Errorf("a node with authority 2 continues with the ring %+v", got)
	}
	first, believed := heard.Reachable(3, 1)
	if first.Generation() != 1 {
		t.Errorf("a node with the first authority continues with generation %d", first.Generation())
	}
	known := Trust{Generation: first.Generation(), Witnesses: first.Witnesses()}
	for generation := 2; generation <= 3; generation++ {
		if got, _ := known.Follow(s.ring.Charters[:generation-1], 3, believed...); got.Generation != generation {
			t.Errorf("beside a survivor with authority %d, that node follows to generation %d", generation, got.Generation)
		}
	}
	if got, _ := heard.Reachable(1, 3); got != heard {
		t.Errorf("a node with the latest authority continues with the ring %+v", got)
	}
}
