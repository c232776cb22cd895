package mux

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"dfs/internal/fabric"
	"dfs/internal/fabric/fabrictest"
	"dfs/internal/fabric/sim"
	"dfs/internal/leaf/ids"
)

func newMux(network *sim.Network, id ids.NodeID, root fabric.Events) *Mux {
	m := New(id, 1, root, fabric.Events{})
	m.Attach(network.Endpoint(id, m.Events()))
	return m
}

// MX1: the root channel and an opened channel conform, whether links or only sessions break.
func TestConformance(t *testing.T) {
	for _, mode := range []string{"root", "link", "session"} {
		t.Run(mode, func(t *testing.T) {
			fabrictest.Run(t, func(t *testing.T, n int, events func(ids.NodeID) fabric.Events) *fabrictest.Net {
				network := sim.New(sim.Config{Seed: 5, Early: 0.5, Tear: 0.3})
				net := &fabrictest.Net{Nodes: map[ids.NodeID]fabric.Fabric{}, Step: network.Step, Break: network.Break}
				for id := ids.NodeID(1); id <= ids.NodeID(n); id++ {
					if mode == "root" {
						net.Nodes[id] = newMux(network, id, events(id)).Root()
						continue
					}
					c, err := newMux(network, id, fabric.Events{}).Open(Key{Group: 1}, events(id))
					if err != nil {
						t.Fatal(err)
					}
					net.Nodes[id] = c
				}
				if mode == "session" {
					net.Break = func(a, b ids.NodeID) { net.Nodes[a].Disconnect(b, errors.New("test")) }
				}
				net.Stall = func(id ids.NodeID) func() {
					network.Pause(id)
					return func() { network.Resume(id) }
				}
				return net
			})
		})
	}
}

// owner records the events of a channel that has one peer.
type owner struct {
	*Channel
	up           bool
	downs, wakes int
	messages     []string
	mem          []byte
}

func (o *owner) events(t testing.TB) fabric.Events {
	setUp := func(up bool) {
		if o.up == up {
			t.Errorf("F3: up is %v twice", up)
		}
		o.up = up
	}
	return fabric.Events{
		Up:      func(ids.NodeID) { setUp(true) },
		Down:    func(ids.NodeID, error) { setUp(false); o.downs++ },
		Message: func(_ ids.NodeID, msg []byte) { o.messages = append(o.messages, string(msg)) },
		Wake:    func() { o.wakes++ },
	}
}

// pair is nodes 1 and 2.
type pair struct {
	t       testing.TB
	network *sim.Network
	muxes   [3]*Mux
	roots   [3]owner
}

func newPair(t testing.TB, seed uint64) *pair {
	p := &pair{t: t, network: sim.New(sim.Config{Seed: seed})}
	for id := ids.NodeID(1); id <= 2; id++ {
		p.muxes[id] = newMux(p.network, id, p.roots[id].events(t))
		p.roots[id].Channel = p.muxes[id].Root()
	}
	return p
}

func (p *pair) settle() {
	for p.network.Step() {
	}
}

// open opens a channel and registers region 1.
func (p *pair) open(id ids.NodeID, key Key) *owner {
	o := &owner{mem: fabric.Alloc(64)}
	var err error
	if o.Channel, err = p.muxes[id].Open(key, o.events(p.t)); err != nil {
		p.t.Fatal(err)
	}
	o.Register(1, o.mem)
	return o
}

// MX2: channels share neither regions nor messages, wakeups or failures.
func TestIsolation(t *testing.T) {
	p := newPair(t, 1)
	a1, b1 := p.open(1, Key{1, 1}), p.open(1, Key{2, 1})
	b2, a2, other := p.open(2, Key{2, 1}), p.open(2, Key{1, 1}), p.open(2, Key{1, 2})
	p.settle()
	a1.Write(2, 1, 0, []byte("a"))
	a1.Send(2, []byte("a"))
	a1.Flush()
	p.settle()
	if a2.mem[0] != 'a' || a2.wakes == 0 || len(a2.messages) != 1 {
		t.Fatalf("the addressee has %+v", a2)
	}
	if other.up || b2.mem[0] != 0 || b2.wakes+p.roots[2].wakes+len(b2.messages) > 0 {
		t.Fatalf("other channels have %+v and %+v", b2, other)
	}
	a1.Disconnect(2, errors.New("test"))
	p.settle()
	a1.Write(2, 2, 0, []byte("late"))
	a1.Flush()
	_ = a2.Close()
	reopened := p.open(2, Key{1, 1})
	reopened.Register(2, reopened.mem)
	p.settle()
	if reopened.mem[0] != 0 || !reopened.up || !a1.up || a1.downs != 2 {
		t.Errorf("after reopening, the ends have %+v and %+v", a1, reopened)
	}
	if downs := b1.downs + b2.downs + p.roots[1].downs; downs > 0 {
		t.Errorf("other channels saw Down %d times", downs)
	}
}

// MX1: after any interleaving of opens, closes and failures, a link is up exactly if both ends are
// open.
func TestSessionsConverge(t *testing.T) {
	for seed := range uint64(500) {
		p, rng := newPair(t, seed), rand.New(rand.NewPCG(seed, 0))
		var ends [3]*owner
		breaks := false
		for range 30 {
			switch id := ids.NodeID(1 + rng.IntN(2)); {
			case ends[id] == nil:
				ends[id] = p.open(id, Key{Group: 1})
			case rng.IntN(2) == 0:
				_ = ends[id].Close()
				ends[id] = nil
			case seed%2 == 0 && rng.IntN(4) == 0:
				p.network.Break(1, 2)
				breaks = true
			case ends[id].up && !ends[id].links[3-id].asked:
				ends[id].Disconnect(3-id, errors.New("test"))
			}
			for range rng.IntN(6) {
				p.network.Step()
			}
		}
		p.settle()
		for _, end := range ends {
			if want := ends[1] != nil && ends[2] != nil; end != nil && end.up != want {
				t.Fatalf("seed %d: up is %v, want %v", seed, end.up, want)
			}
		}
		if !breaks && p.roots[1].downs > 0 {
			t.Fatalf("seed %d: the physical link was dropped", seed)
		}
	}
}

// MX1: a second Disconnect ends the session of a peer that does not answer.
func TestDisconnectUnresponsivePeer(t *testing.T) {
	p := newPair(t, 1)
	a := p.open(1, Key{Group: 1})
	p.open(2, Key{Group: 1})
	p.settle()
	p.network.Pause(2)
	for range 2 {
		a.Disconnect(2, errors.New("test"))
	}
	for a.downs == 0 && p.network.Step() {
	}
	if a.downs != 1 {
		t.Errorf("Down was called %d times", a.downs)
	}
}

// MX3: a busy channel hides a silent one only while it delays the echo of a probe.
func TestLiveness(t *testing.T) {
	p := newPair(t, 1)
	silent, busy := p.open(1, Key{Group: 1}), &p.roots[2]
	p.open(2, Key{Group: 1})
	p.settle()
	advances := func() bool {
		before := silent.Liveness(2)
		for range 5 {
			busy.Send(1, []byte("noise"))
			busy.Flush()
			p.settle()
			silent.Liveness(2)
		}
		return silent.Liveness(2) != before
	}
	if advances() {
		t.Error("the count advances although probes are answered")
	}
	p.network.Clog(1, 2)
	if !advances() {
		t.Error("the count stands still although the probe is delayed")
	}
}

// MX4: no sequence of messages causes a panic or violates F3.
func FuzzMessages(f *testing.F) {
	for k := kindData; k <= kindEcho; k++ {
		f.Add(message{kind: kindDial, session: 7, key: Key{Group: 1}}.append(nil),
			message{kind: k, session: firstSession, key: Key{Group: 1}}.append(nil))
	}
	f.Fuzz(func(t *testing.T, first, second []byte) {
		if m, err := decode(first); err == nil && !bytes.Equal(m.append(nil), first) {
			t.Errorf("%x decodes to %+v", first, m)
		}
		for id := ids.NodeID(1); id <= 2; id++ {
			p := newPair(t, 1)
			p.open(1, Key{Group: 1})
			p.open(2, Key{Group: 1})
			p.settle()
			p.muxes[id].onMessage(3-id, first)
			p.muxes[id].onMessage(3-id, second)
			p.settle()
		}
	})
}

func TestOpenLimits(t *testing.T) {
	p := newPair(t, 1)
	for g := range ids.Group(slots - firstSession) {
		p.open(1, Key{Group: g})
	}
	for _, key := range []Key{{Group: 0}, {Group: slots}} {
		if _, err := p.muxes[1].Open(key, fabric.Events{}); err == nil {
			t.Errorf("opened %v", key)
		}
	}
}
