package verbs

import (
	"net"
	"strings"
	"testing"

	"dfs/internal/fabric"
	"dfs/internal/fabric/tcp"
	"dfs/internal/leaf/ids"
)

// forger plays node 2 and sends arbitrary setup messages to an honest node 1.
type forger struct {
	honest   *Fabric
	w        *watcher // records the honest node's callbacks
	tcp      *tcp.Fabric
	up       chan struct{}
	received chan setupMsg
	down     chan struct{}
}

func newForger(t *testing.T) *forger {
	t.Helper()
	listeners := map[ids.NodeID]net.Listener{}
	for id := ids.NodeID(1); id <= 2; id++ {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		listeners[id] = l
	}
	x := &forger{up: make(chan struct{}, 64), received: make(chan setupMsg, 64), down: make(chan struct{}, 64)}
	cfg := Config{TCP: tcp.Config{
		Self: 1, Listener: listeners[1], Peers: map[ids.NodeID]string{2: listeners[2].Addr().String()},
	}}
	inMemory()(&cfg)
	cfg.Mode = Auto
	x.w = watch(&cfg)
	var err error
	if x.honest, err = New(cfg); err != nil {
		t.Fatal(err)
	}
	x.tcp, err = tcp.New(tcp.Config{
		Self: 2, Listener: listeners[2], Peers: map[ids.NodeID]string{1: listeners[1].Addr().String()},
		Events: fabric.Events{
			Up:   func(ids.NodeID) { x.up <- struct{}{} },
			Down: func(ids.NodeID, error) { x.down <- struct{}{} },
			Message: func(_ ids.NodeID, b []byte) {
				if s, err := decodeSetup(b); err == nil {
					select {
					case x.received <- s:
					default: // the channel is full of messages from earlier connections
					}
				}
			},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	x.honest.Start()
	x.tcp.Start()
	t.Cleanup(func() { _ = x.honest.Close(); _ = x.tcp.Close() })
	<-x.up
	return x
}

func (x *forger) send(b []byte) {
	x.tcp.Send(1, b)
	x.tcp.Flush()
}

// goodOffer returns a well-formed Offer.
func goodOffer() setupMsg {
	return setupMsg{
		kind: setupOffer, ok: true,
		end:      endpoint{number: 77, sequence: 5, mtu: 3, ethernet: true},
		receives: 64, portion: 4096,
	}
}

// Q6: an invalid Offer drops the connection and leaks no queue pair or registration.
func TestForgedOffers(t *testing.T) {
	for name, forge := range map[string]func() []byte{
		"25-bit QPN":       func() []byte { s := goodOffer(); s.end.number = 1 << 24; return s.encode() },
		"25-bit PSN":       func() []byte { s := goodOffer(); s.end.sequence = 1 << 24; return s.encode() },
		"zero MTU":         func() []byte { s := goodOffer(); s.end.mtu = 0; return s.encode() },
		"unknown MTU":      func() []byte { s := goodOffer(); s.end.mtu = 6; return s.encode() },
		"too few slots":    func() []byte { s := goodOffer(); s.receives = minReceives - 1; return s.encode() },
		"empty slots":      func() []byte { s := goodOffer(); s.portion = 0; return s.encode() },
		"oversized slots":  func() []byte { s := goodOffer(); s.portion = fabric.MaxMessage + 1; return s.encode() },
		"truncated":        func() []byte { return goodOffer().encode()[:setupSize-1] },
		"oversized reason": func() []byte { return append(goodOffer().encode(), make([]byte, maxReason+1)...) },
		"unknown flag":     func() []byte { b := goodOffer().encode(); b[6] |= 1 << 7; return b },
		"unknown kind":     func() []byte { b := goodOffer().encode(); b[5] = 9; return b },
		"unknown format":   func() []byte { b := goodOffer().encode(); b[4]++; return b },
		"garbage":          func() []byte { return []byte("GET / HTTP/1.1\r\n\r\n") },
		"early Result":     func() []byte { return setupMsg{kind: setupResult, ok: true}.encode() },
		"early Connected":  func() []byte { return setupMsg{kind: setupConnected}.encode() },
	} {
		t.Run(name, func(t *testing.T) {
			x := newForger(t)
			x.send(forge())
			<-x.down
			x.w.mu.Lock()
			if n := x.w.ups[2]; n > 0 {
				t.Errorf("Q6: the link came up %d times", n)
			}
			x.w.mu.Unlock()
			if err := x.honest.Close(); err != nil {
				t.Error(err)
			}
			d := deviceOf(x.honest)
			if n, m := d.openPairs.Load(), d.registrations.Load(); n != 0 || m != 0 {
				t.Errorf("Q6: %d queue pairs and %d registrations are left", n, m)
			}
		})
	}
}

// Q6, Q7: a well-formed but unusable Offer causes a fallback to TCP. A second Offer or a premature
// Result drops the connection.
func TestForgedNegotiation(t *testing.T) {
	unreachable, iwarp := goodOffer(), goodOffer()
	iwarp.end.iwarp = true
	for reason, offer := range map[string]setupMsg{
		"no such queue pair":        unreachable,
		"different RDMA transports": iwarp,
	} {
		t.Run(reason, func(t *testing.T) {
			x := newForger(t)
			x.send(offer.encode())
			<-x.received // skip node 1's Offer
			if s := <-x.received; s.kind != setupResult || s.ok || !strings.Contains(s.reason, reason) {
				t.Errorf("Q7: node 1 sent %+v, want a failed Result with %q", s, reason)
			}
			x.send(setupMsg{kind: setupResult, ok: true}.encode())
			x.w.wait(t, "the link", func() bool { return x.w.ups[2] > 0 })
			if l := x.honest.Links()[0]; l.Transport != "tcp" {
				t.Errorf("Q7: link is %+v, want TCP", l)
			}
			if n := deviceOf(x.honest).openPairs.Load(); n != 0 {
				t.Errorf("Q6: %d queue pairs are left", n)
			}
		})
	}
	for name, second := range map[string]setupMsg{
		"second Offer":            goodOffer(),
		"Result before Connected": {kind: setupResult, ok: true},
	} {
		t.Run(name, func(t *testing.T) {
			x := newForger(t)
			dev := x.honest.dev.(*memDevice)
			remote, err := dev.open(queueSizes{sends: 64, receives: 64, portion: 4096, stage: 1 << 16})
			if err != nil {
				t.Fatal(err)
			}
			defer remote.close()
			offer := goodOffer()
			offer.end = remote.local()
			x.send(offer.encode())
			x.send(second.encode())
			<-x.down
			x.w.mu.Lock()
			defer x.w.mu.Unlock()
			if n := x.w.ups[2]; n > 0 {
				t.Errorf("Q6: the link came up %d times", n)
			}
		})
	}
}

// Q6: if a peer announces a region with the wrong size, address or key, its own adapter rejects the
// write and breaks the link, and no memory changes.
func TestForgedRegions(t *testing.T) {
	for name, forge := range map[string]func(n *notice){
		"wrong size":    func(n *notice) { n.size += 1 << 20 },
		"wrong address": func(n *notice) { n.addr -= 1 << 20 },
		"wrong key":     func(n *notice) { n.key += 1000 },
	} {
		t.Run(name, func(t *testing.T) {
			all, w := startPair(t, nil)
			mem := fabric.Alloc(4096)
			all[2].Register(3, mem)
			all[2].Send(1, []byte("ready"))
			all[2].Flush()
			w[1].wait(t, "node 2", func() bool { return len(w[1].messages) == 1 })
			p := all[2].peer(1)
			p.mu.Lock()
			n := p.link.localRegions[3].notice
			forge(&n)
			p.link.send(n.append(nil), immNotices<<immKindShift)
			p.link.post()
			p.mu.Unlock()
			all[2].Send(1, []byte("forged"))
			all[2].Flush()
			w[1].wait(t, "the forged notice", func() bool { return len(w[1].messages) == 2 })
			off := int(n.size) - 64
			all[1].Write(2, 3, off, []byte("somewhere"))
			all[1].Flush()
			w[1].wait(t, "Down", func() bool { return w[1].downs[2] > 0 })
			for i, b := range mem {
				if b != 0 {
					t.Fatalf("Q6: memory changed at byte %d", i)
				}
			}
		})
	}
}
