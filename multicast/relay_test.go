package multicast

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/versionlog/record"
)

// newRelayCluster returns a group of n members that relays all data.
func newRelayCluster(t *testing.T, n, ring int) *cluster {
	w := newCluster(t, rand.New(rand.NewPCG(1, uint64(n))), n, ring)
	w.limits = Config{Relay: RelayOn, RelayFrom: 1}
	w.install()
	return w
}

// For every sender, size and number of members, the shares are contiguous, cover the data, and are as
// equal as block alignment allows.
func TestRoute(t *testing.T) {
	for n := 2; n <= 16; n++ {
		w := newCluster(t, nil, n, 1<<12)
		w.install()
		for sender := range w.nodes {
			for _, size := range []int{1, 4095, 4096, 4097, 60_000, 1<<20 + 1} {
				route := w.nodes[0].g.Route(nil, ids.Rank(sender), size)
				end, least, most := 0, size, 0
				for i, s := range route {
					if s.Off != end || s.Member == ids.Rank(sender) || i > 0 && s.Member <= route[i-1].Member {
						t.Fatalf("%d members, sender %d, %d bytes: %v", n, sender, size, route)
					}
					end, least, most = s.End, min(least, s.End-s.Off), max(most, s.End-s.Off)
				}
				if len(route) > 0 && (end != size || most-least > 2*record.BlockSize) {
					t.Fatalf("%d members, sender %d, %d bytes: %v", n, sender, size, route)
				}
			}
		}
	}
}

// In a group of any size, the sender writes the data once and each peer receives each byte once.
func TestRelayedOnce(t *testing.T) {
	for n := 3; n <= 16; n++ {
		for _, size := range []int{1, 4097, 60_001} {
			w := newRelayCluster(t, n, 1<<18)
			sent, got := make([]int, n), make([]int, n)
			if !w.reserve(w.nodes[0], 10, size) {
				t.Fatal("ring is full")
			}
			w.commit(w.nodes[0], 0)
			for range 4 {
				for _, a := range w.nodes {
					w.step(a, false)
					for _, b := range w.nodes {
						a.g.WritesFor(b.rank, func(_ ids.Rank, r Range) {
							if a != b {
								sent[a.index] += r.Len
								got[b.index] += r.Len
							}
						})
					}
				}
				w.transmitAll()
			}
			head := record.Size(10, size) - (size+63)&^63
			if want := (size+63)&^63 + (n-1)*head; sent[0] != want {
				t.Errorf("%d members, %d bytes: the sender wrote %d bytes, want %d", n, size, sent[0], want)
			}
			for i := 1; i < n; i++ {
				if got[i] != record.Size(10, size) {
					t.Errorf("%d members, %d bytes: member %d received %d bytes, want %d",
						n, size, i, got[i], record.Size(10, size))
				}
			}
			w.quiesce()
			if len(w.order) != 1 {
				t.Errorf("%d members, %d bytes: not delivered", n, size)
			}
		}
	}
}

// M12, M13: a relay fails after forwarding its share to no member, to some, or in part. No survivor
// delivers an incomplete message, and the message is either delivered or resent.
func TestRelayDies(t *testing.T) {
	for n := 3; n <= 16; n++ {
		for _, carried := range []int{0, 2, n} {
			w := newRelayCluster(t, n, 1<<16)
			sender, relay := w.nodes[0], w.nodes[1]
			w.reserve(sender, 10, 16_001)
			w.commit(sender, 0)
			w.step(sender, false)
			w.transmitAll()
			for _, a := range w.nodes[1:] {
				w.step(a, false)
			}
			for to := range w.nodes {
				for w.transmit(relay, to, 1+w.rng.IntN(5000)) && (to < carried || w.rng.IntN(3) > 0) {
				}
			}
			relay.dead, relay.links = true, nil
			for range w.nodes {
				relay.links = append(relay.links, &link{})
			}
			for range 3 {
				w.transmitAll()
				for _, a := range w.nodes {
					if !a.dead {
						w.step(a, false)
					}
				}
			}
			survivors := slices.DeleteFunc(slices.Clone(w.nodes), func(a *testNode) bool { return a.dead })
			for _, a := range survivors {
				a.g.Wedge()
				a.table.Set(a.table.Layout().Wedged(), 1)
				w.push(a, true)
			}
			w.transmitAll()
			unsent := map[int][]record.Record{}
			w.trim(survivors, unsent)
			if len(w.order)+len(unsent[0]) != 1 {
				t.Fatalf("%d members: %d delivered and %d unsent, want 1 in total", n, len(w.order), len(unsent[0]))
			}
			w.nodes = survivors
			w.install()
			w.resend(sender, unsent[0])
			w.quiesce()
			if w.last[0] != 1 {
				t.Fatalf("%d members: the message is lost", n)
			}
		}
	}
}

// M13: shares are verified against the checksums. The error names the member that wrote the corrupt
// share, whether relay or sender.
func TestCorruptShare(t *testing.T) {
	for _, c := range []struct {
		what  string
		at    int // index of the corrupt share
		blame ids.Rank
	}{
		{"a relay's", 1, 2}, {"the sender's", 0, 0},
	} {
		w := newRelayCluster(t, 4, 1<<18)
		sender, victim := w.nodes[0], w.nodes[1]
		w.reserve(sender, 10, 30_000)
		w.commit(sender, 0)
		w.step(sender, false)
		w.transmitAll()
		shares := sender.g.Route(nil, 0, 30_000)
		r := record.Record(sender.rings[0][:record.Size(10, 30_000)])
		corrupt := func() { victim.rings[0][r.DataOffset()+shares[c.at].Off+5]++ }
		if c.at == 0 {
			corrupt()
		} else {
			for _, a := range w.nodes[1:] {
				w.step(a, false)
			}
			w.transmitAll()
			corrupt()
		}
		if err := victim.table.Snapshot(victim.snap); err != nil {
			t.Fatal(err)
		}
		_, err := victim.g.Step(victim.snap, w.now)
		var m *MemberError
		if !errors.As(err, &m) || m.Rank != c.blame || errs.KindOf(err) != errs.Corrupt {
			t.Errorf("%s share is corrupt: got %v", c.what, err)
		}
		victim.g.WritesFor(2, func(ids.Rank, Range) { t.Errorf("%s share is corrupt, but data was forwarded", c.what) })
	}
}

// The selector mostly uses the faster mode but keeps probing the other.
func TestRelaySelector(t *testing.T) {
	for _, c := range []struct {
		direct, relayed hlc.Timestamp // nanoseconds per message
		want            bool
	}{
		{2000, 1000, true}, {1000, 2000, false}, {1000, 950, false},
	} {
		var p relaySelector
		now, relayed, total := hlc.Timestamp(0), 0, 100*messagesPerRun*runsPerRound
		for i := range total {
			took := c.direct
			if p.choose(now, uint64(i), 1000) {
				took = c.relayed
				relayed++
			}
			now += took
			p.onStable(uint64(i+1), now)
			now += 5000 // idle time is not measured
		}
		share := float64(relayed) / float64(total)
		if c.want != (share > 0.9) || !c.want != (share < 0.1) || relayed == 0 || relayed == total {
			t.Errorf("direct %d ns, relayed %d ns: relayed fraction = %.2f", c.direct, c.relayed, share)
		}
		if len(p.inFlight) != 0 {
			t.Errorf("%d messages are still in flight", len(p.inFlight))
		}
	}
}

// M8: a message with a missing share holds back the time frontier, regardless of its sender's later
// promises.
func TestIncompleteMessageBlocksFrontier(t *testing.T) {
	w := newRelayCluster(t, 4, 1<<16)
	sender, needsShares, relay := w.nodes[0], w.nodes[1], w.nodes[2]
	w.reserve(sender, 10, 12_000)
	w.commit(sender, 0)
	w.step(sender, false)
	w.transmitAll()
	w.now += 1000
	for _, a := range w.nodes {
		if a != relay {
			w.step(a, false)
		}
		a.g.PromiseFrontier(w.now)
		w.push(a, true)
	}
	w.transmitAll()
	w.step(needsShares, false)
	if f, stamp := w.checkFrontier(needsShares), record.Record(sender.rings[0]).Timestamp(); f >= stamp {
		t.Fatalf("M8: time frontier is %d, but a message stamped %d is incomplete", f, stamp)
	}
	w.quiesce()
}
