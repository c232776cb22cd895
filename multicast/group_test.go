package multicast

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/sst"
	"dfs/versionlog/record"
)

// pair is a two-member group. Member 0 is real; the test acts as its peer by writing the peer's
// ring and row.
type pair struct {
	t     testing.TB
	table *sst.Table
	snap  *sst.Snapshot
	rings [][]byte
	row   []uint64 // the peer's row
	g     *Group
	l     sst.Layout
	now   hlc.Timestamp
	tail  uint64 // tail of the peer's ring
}

func newPair(t testing.TB) *pair {
	l := sst.Layout{Members: 2}
	mem := make([]uint64, l.Words())
	p := &pair{t: t, table: sst.New(l, 0, mem), snap: sst.NewSnapshot(l), row: mem[l.RowWords():], l: l, now: 1000}
	p.rings = [][]byte{make([]byte, 4096), make([]byte, 4096)}
	g, err := New(Config{
		Table: p.table, View: 1, Rings: p.rings, Clock: &hlc.Clock{}, After: 100, MaxAhead: 500, Subgroups: 4,
	})
	if err != nil {
		t.Fatal(err)
	}
	p.g = g
	return p
}

// put appends a record to the peer's ring and returns its bytes.
func (p *pair) put(kind record.Kind, stamp hlc.Timestamp, position uint64, dataLen int) []byte {
	off := p.tail & 4095
	n := record.Size(0, dataLen)
	if kind == record.Pad {
		n = dataLen
	}
	b := p.rings[1][off : off+uint64(n)]
	h := record.Header{Kind: kind, Timestamp: stamp, Position: position}
	if kind == record.Pad {
		record.BuildPad(b, h)
	} else {
		record.Build(b, h, nil, make([]byte, dataLen))
	}
	p.tail += uint64(n)
	p.row[p.l.Tail()] = p.tail
	return b
}

func (p *pair) sent(slots uint64) { p.row[p.l.Sent()] = slots }

func (p *pair) step() (*Effects, error) {
	if err := p.table.Snapshot(p.snap); err != nil {
		return nil, err
	}
	return p.g.Step(p.snap, p.now)
}

// M11: invalid peer input stops the group with a permanent error that names the peer. The input is
// neither acknowledged nor delivered.
func TestFaultyPeer(t *testing.T) {
	cases := []struct {
		name string
		do   func(p *pair)
		want string
	}{
		{"no record", func(p *pair) { p.row[p.l.Tail()] = 64; p.sent(2) }, "magic"},
		{"corrupt record", func(p *pair) { p.put(record.Op, 900, 3, 0)[20] ^= 1; p.sent(2) }, "checksum"},
		{"another member's position", func(p *pair) { p.put(record.Op, 900, 2, 0); p.sent(2) }, "position 2"},
		{"slot already counted", func(p *pair) { p.put(record.Op, 900, 1, 0); p.sent(2) }, "position 1"},
		{
			"slots out of order", func(p *pair) {
				p.put(record.Op, 900, 5, 0)
				p.put(record.Op, 901, 3, 0)
				p.sent(3)
			}, "position 3",
		},
		{"slot out of range", func(p *pair) { p.put(record.Op, 900, 1<<50+1, 0); p.sent(3) }, "position"},
		{"same stamp", func(p *pair) { p.put(record.Op, 900, 3, 0); p.put(record.Op, 900, 5, 0); p.sent(3) }, "M8"},
		{"stamp before the view", func(p *pair) { p.put(record.Op, 100, 3, 0); p.sent(2) }, "M8"},
		{"stamp ahead", func(p *pair) { p.put(record.Op, 1502, 3, 0); p.sent(2) }, "too far ahead"},
		{"broken promise", func(p *pair) {
			p.row[p.l.Frontier()] = 950
			if _, err := p.step(); err != nil {
				p.t.Fatal(err)
			}
			p.put(record.Op, 950, 3, 0)
			p.sent(2)
		}, "M8"},
		{"promise ahead", func(p *pair) { p.row[p.l.Frontier()] = 1502 }, "too far ahead"},
		{"requested frontier ahead", func(p *pair) { p.row[p.l.WantFrontier()] = 1502 }, "too far ahead"},
		{"log-only record kind", func(p *pair) { p.put(record.Mark, 900, 3, 0); p.sent(2) }, "kind 4"},
		{"large record", func(p *pair) { p.put(record.Op, 900, 3, 1024); p.sent(2) }, "message of"},
		{"unknown subgroup", func(p *pair) {
			h := record.Header{Kind: record.Op, Timestamp: 900, Position: 3, Subgroup: 4}
			record.Build(p.put(record.Op, 900, 3, 0), h, nil)
			p.sent(2)
		}, "subgroup 4 of 4"},
		{"pad in the middle", func(p *pair) { p.put(record.Pad, 0, 0, 128); p.sent(2) }, "pad"},
		{"pad beyond tail", func(p *pair) {
			p.put(record.Pad, 0, 0, 4096)
			p.row[p.l.Tail()] = 64
			p.sent(2)
		}, "pad"},
		{"odd tail", func(p *pair) { p.row[p.l.Tail()] = 63; p.sent(2) }, "M1"},
		{"overrun", func(p *pair) {
			for i := range uint64(8) {
				p.put(record.Op, hlc.Timestamp(900+i), 3+2*i, 64*6)
			}
			p.row[p.l.Tail()] += 64
			p.sent(12)
		}, "M1"},
		{"delivered past local slots", func(p *pair) { p.row[p.l.Delivered()] = 5 }, "this member"},
		{"delivered past own slots", func(p *pair) { p.publish(9); p.row[p.l.Delivered()] = 5 }, "its own next"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			p := newPair(t)
			p.sent(1)
			if _, err := p.step(); err != nil {
				t.Fatal(err)
			}
			c.do(p)
			var bad *MemberError
			e, err := p.step()
			if !errors.As(err, &bad) || bad.Rank != 1 || !errors.Is(err, errs.Corrupt) ||
				!strings.Contains(err.Error(), c.want) {
				t.Fatalf("M11: got %v, want an error with %q", err, c.want)
			}
			if got := p.table.Get(p.l.Received(1)); got != 1 || len(e.Deliveries) != 0 {
				t.Errorf("M11: received %d slots, %d deliveries", got, len(e.Deliveries))
			}
			if _, again := p.step(); again != err {
				t.Errorf("M11: next step returned %v, want the same error", again)
			}
			// The group can still be wedged and trimmed.
			p.g.Wedge()
			if _, err := p.g.Trim(p.g.ReceivedVector(nil), p.g.PendingSlots()); err != nil {
				t.Errorf("trim: %v", err)
			}
		})
	}
}

// publish commits and publishes n local messages.
func (p *pair) publish(n int) {
	p.commit(n)
	p.g.Collect()
	if _, err := p.step(); err != nil {
		p.t.Fatal(err)
	}
}

// M4, M8: a wedged group only logs and persists.
func TestWedgedGroupOnlyPersists(t *testing.T) {
	p := newPair(t)
	p.publish(1)
	p.row[p.l.Received(0)] = 1
	p.sent(1)
	e, err := p.step()
	if err != nil || len(e.Deliveries) != 1 {
		t.Fatalf("%v, %d deliveries", err, len(e.Deliveries))
	}
	before := append([]uint64(nil), p.table.Row()...)
	p.commit(1)
	p.g.Collect()
	p.commit(1)
	p.g.Wedge()
	if got := len(p.g.Unsent()); got != 2 {
		t.Errorf("M9: %d unsent messages, want 2", got)
	}
	p.put(record.Op, 900, 3, 0)
	p.sent(2)
	p.row[p.l.WantFrontier()] = 1400
	p.row[p.l.WantPersisted()] = 1
	e, err = p.step()
	p.g.PromiseFrontier(1200)
	p.g.WantFrontier(1200)
	if err != nil || len(p.g.writes)+len(e.Deliveries) != 0 || !p.g.Wedged() {
		t.Fatalf("M4: %v, %+v", err, e)
	}
	for c, v := range p.table.Row() {
		if v != before[c] {
			t.Errorf("M4: word %d went from %d to %d", c, before[c], v)
		}
	}
	if _, ok := p.g.Outbox().Reserve(0, 0); ok {
		t.Error("M4: Reserve succeeded in a wedged group")
	}
	p.g.Logged(1)
	if !p.g.NeedsSync() {
		t.Error("the peer's persistence request was ignored")
	}
	p.g.SetPersisted(1)
	if p.table.Get(p.l.Persisted()) != 1 || !p.table.Dirty() {
		t.Error("Persisted was not updated and marked for a push")
	}
}

// M14: Trim does not modify unstable messages in place, because a link to an excluded peer may
// still be reading them.
func TestTrimLeavesTheRingAlone(t *testing.T) {
	p := newPair(t)
	p.publish(2)
	own := p.rings[0]
	before := slices.Clone(own)
	p.g.Wedge()
	ds, err := p.g.Trim(p.g.ReceivedVector(nil), p.g.PendingSlots())
	if err != nil || len(ds) != 2 {
		t.Fatalf("%d deliveries, %v", len(ds), err)
	}
	for _, d := range ds {
		d.Record.Finish(1<<20, 0) // as the log does
		if h := d.Record.Header(); h.Version == 0 || h.Timestamp != d.Timestamp {
			t.Errorf("delivered %+v", h)
		}
	}
	if !bytes.Equal(own, before) {
		t.Error("M14: a message changed in the ring")
	}
}

// commit commits n local messages without publishing them.
func (p *pair) commit(n int) {
	for range n {
		r, _ := p.g.Outbox().Reserve(0, 0)
		record.Build(r.Buf, record.Header{Kind: record.Op}, nil)
		p.g.Outbox().Commit(r)
	}
}

// S3: Tail may be fresher than Sent. A message is not received until Sent covers it, so it arrives
// in the step that acknowledges it.
func TestTailAheadOfSent(t *testing.T) {
	p := newPair(t)
	p.put(record.Op, 900, 1, 0)
	p.put(record.Op, 901, 3, 0)
	for slots := uint64(1); slots <= 2; slots++ {
		p.sent(slots)
		if _, err := p.step(); err != nil {
			t.Fatal(err)
		}
		var arrived []uint64
		p.g.Arrived(func(_ ids.Rank, r record.Record) { arrived = append(arrived, r.Position()) })
		if len(arrived) != 1 || arrived[0] != 2*slots-1 || p.g.Acknowledged() != Slot(2*slots) {
			t.Errorf("%d slots sent: arrived %v, acknowledged up to %d", slots, arrived, p.g.Acknowledged())
		}
	}
}

// M3: delivery does not assume that all positions before a stable message are known. Here a faulty
// peer acknowledges slot 1 without skipping its own slot 0.
func TestStableIsNotEnough(t *testing.T) {
	p := newPair(t)
	p.publish(2)
	p.row[p.l.Received(0)] = 2
	if e, err := p.step(); err != nil || len(e.Deliveries) != 1 || e.Deliveries[0].Record.Position() != 0 {
		t.Fatalf("M3: %v, %+v", err, e)
	}
	p.put(record.Op, 900, 1, 0)
	p.sent(1)
	p.row[p.l.Received(1)] = 1
	e, err := p.step()
	if err != nil || len(e.Deliveries) != 2 || e.Deliveries[0].Sender != 1 || e.Deliveries[1].Sender != 0 {
		t.Fatalf("M2: %v, %+v", err, e)
	}
}

// M1: ring space is not reused until the sender has logged the message, even if all peers have.
func TestOwnUnloggedBytesStay(t *testing.T) {
	p := newPair(t)
	p.publish(1)
	p.row[p.l.Received(0)] = 1
	p.sent(1)
	e, err := p.step()
	if err != nil || len(e.Deliveries) != 1 {
		t.Fatalf("%v, %+v", err, e)
	}
	p.row[p.l.Delivered()] = 1
	if e, err = p.step(); err != nil || !e.More || p.g.Collect() {
		t.Fatalf("M1: err %v, More %v; want nil, true and no space released", err, e.More)
	}
	p.g.Logged(1)
	if !p.g.Collect() {
		t.Error("M1: no space released after all members logged")
	}
}

// API misuse panics with the number of the violated invariant.
func TestMisuse(t *testing.T) {
	p := newPair(t)
	mustPanic(t, "M9", func() { p.g.Outbox().Reserve(0, 1025) })
	r, _ := p.g.Outbox().Reserve(0, 0)
	if p.g.Outbox().Open() != 1 {
		t.Error("want one open reservation")
	}
	mustPanic(t, "M9", func() { p.g.Outbox().Commit(r) }) // Buf holds no record
	p.g.Wedge()
	mustPanic(t, "M9", func() { p.g.Unsent() })
	record.Build(r.Buf, record.Header{Kind: record.Op}, nil)
	p.g.Outbox().Commit(r)
	mustPanic(t, "M9", func() { p.g.Outbox().Commit(r) })
	mustPanic(t, "M10", func() { p.g.Logged(1) })
	mustPanic(t, "M10", func() { p.g.SetPersisted(1) })
	p = newPair(t)
	mustPanic(t, "M4", func() { _, _ = p.g.Trim([]uint64{0, 0}, nil) })
	mustPanic(t, "M9", func() { p.g.Unsent() })
}

func mustPanic(t *testing.T, number string, fn func()) {
	t.Helper()
	defer func() {
		t.Helper()
		if p := fmt.Sprint(recover()); !strings.HasPrefix(p, "multicast: "+number+":") {
			t.Errorf("panic %q, want %s", p, number)
		}
	}()
	fn()
}

func TestConfig(t *testing.T) {
	l := sst.Layout{Members: 3}
	table := sst.New(l, 1, make([]uint64, l.Words()))
	ring := func(n int) []byte { return make([]byte, n) }
	cases := []struct {
		cfg  Config
		want []string
	}{
		{Config{}, []string{"Table and Clock"}},
		{Config{
			Table: table, Clock: &hlc.Clock{},
			Rings: [][]byte{ring(4096), ring(2048), ring(5000)}, MaxInFlight: -1,
		}, []string{
			"Rings[1] has 2048", "Rings[2] has 5000", "MaxInFlight -1",
		}},
		{Config{Table: table, Clock: &hlc.Clock{}, Rings: [][]byte{ring(4096)}}, []string{"1 Rings for 3"}},
	}
	for i, c := range cases {
		_, err := New(c.cfg)
		if !errors.Is(err, errs.Invalid) {
			t.Fatalf("%d: %v", i, err)
		}
		for _, want := range c.want {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%d: %v lacks %q", i, err, want)
			}
		}
	}
	g, err := New(Config{
		Table: table, Clock: &hlc.Clock{}, Rings: [][]byte{ring(4096), ring(4096), ring(4096)}, After: 7,
	})
	if err != nil {
		t.Fatal(err)
	}
	if seq, at := g.LastLogged(); seq != 0 || at != 7 || g.TimeFrontier() != 7 || g.NeedsRollover() {
		t.Errorf("new group: %d, %d, %d", seq, at, g.TimeFrontier())
	}
	if seq, at := g.LastDelivered(); seq != 0 || at != 7 {
		t.Errorf("new group: %d, %d", seq, at)
	}
}

// M11: arbitrary ring and row contents, with or without valid checksums, are either rejected or
// delivered in order. They never cause a panic.
func FuzzPeer(f *testing.F) {
	f.Add(uint64(1), []byte("\x00\x10\x20\x03\x44\x55\x66"))
	f.Add(uint64(2), []byte{1, 1, 1, 2, 1, 1, 3, 3, 3, 7, 7, 7})
	f.Fuzz(func(t *testing.T, seed uint64, script []byte) {
		p, rng := newPair(t), rand.New(rand.NewPCG(seed, 1))
		last := hlc.Timestamp(0)
		slot := uint64(0)
		for i := 0; i+1 < len(script) && i < 200; i += 2 {
			p.now += 10
			p.fuzzAction(script[i], uint64(script[i+1]), &slot, rng)
			if rng.IntN(3) == 0 {
				p.tryCommit()
			}
			p.g.Collect()
			e, err := p.step()
			if err != nil {
				if !errors.Is(err, errs.Corrupt) {
					t.Fatalf("M11: got %v, want errs.Corrupt", err)
				}
				break
			}
			p.g.Arrived(func(_ ids.Rank, r record.Record) { _ = r.Header() })
			for _, d := range e.Deliveries {
				if d.Timestamp <= last {
					t.Fatalf("M7: %d after %d", d.Timestamp, last)
				}
				last = d.Timestamp
				p.g.Logged(d.Seq)
			}
			_ = p.g.TimeFrontier()
		}
		p.g.Wedge()
		if _, err := p.g.Trim(p.g.ReceivedVector(nil), p.g.PendingSlots()); err != nil {
			t.Fatal(err)
		}
	})
}

func (p *pair) tryCommit() {
	if r, ok := p.g.Outbox().Reserve(3, 100); ok {
		record.Build(r.Buf, record.Header{Kind: record.Op}, []byte("abc"), make([]byte, 100))
		p.g.Outbox().Commit(r)
	}
}

// fuzzAction performs one peer action. Most resemble those of a correct peer, but with possibly
// invalid arguments.
func (p *pair) fuzzAction(what byte, arg uint64, slot *uint64, rng *rand.Rand) {
	l := p.l
	switch what % 10 {
	case 0, 1, 2:
		if size := record.Size(0, int(arg)); p.tail&4095+uint64(size) <= 4096 {
			p.put(record.Op, p.now+hlc.Timestamp(arg%3)-1, 2*(*slot)+1, int(arg))
			*slot++
		} else {
			p.put(record.Pad, 0, 0, int(4096-p.tail&4095))
		}
		p.sent(*slot)
	case 3:
		*slot += arg % 4
		p.sent(*slot)
	case 4:
		p.row[l.Received(0)] = p.table.Get(l.Sent())
	case 5:
		p.row[l.Delivered()] = min(p.row[l.Delivered()]+arg%5, 2*p.table.Get(l.Sent()), 2**slot+1)
	case 6:
		p.row[l.Frontier()] = uint64(p.now) - 5 + arg%8
	case 7:
		p.row[rng.IntN(len(p.row))] += arg
	case 8:
		p.rings[1][rng.IntN(4096)] ^= byte(arg)
	case 9:
		p.row[l.WantFrontier()] = uint64(p.now) + arg
		p.row[l.WantPersisted()] += arg
	}
}

// M6 M16: a member that has missed a null can deliver past it, but not past a message that it has missed.
func TestTrimSkipsMissedNulls(t *testing.T) {
	trim := []uint64{3, 2}
	survivor := newPair(t)
	survivor.publish(3)
	survivor.put(record.Op, 900, 3, 0) // the peer's slot 1, after a null
	survivor.sent(2)
	if _, err := survivor.step(); err != nil {
		t.Fatal(err)
	}
	survivor.g.Wedge()

	for _, c := range []struct {
		pending [][][2]uint64
		want    int
	}{
		{survivor.g.PendingSlots(), 2},
		{[][][2]uint64{nil, {{0, 2}}}, 1}, // as if the peer's slot 0 held a message
	} {
		p := newPair(t) // it has received nothing from the peer
		p.publish(3)
		p.g.Wedge()
		if got, err := p.g.Trim(trim, c.pending); err != nil || len(got) != c.want {
			t.Errorf("with the pending slots %v, Trim delivers %d messages, want %d: %v", c.pending, len(got), c.want, err)
		}
	}
}

// A trim from a peer or from the registry is validated.
func TestTrimRejectsMalformedPendingSlots(t *testing.T) {
	for _, pending := range [][][][2]uint64{
		nil,
		{nil},
		{nil, {{1, 1}}},
		{nil, {{4, 5}, {1, 2}}},
	} {
		p := newPair(t)
		p.g.Wedge()
		if _, err := p.g.Trim([]uint64{0, 6}, pending); errs.KindOf(err) != errs.Corrupt {
			t.Errorf("Trim with the pending slots %v: %v, want a corruption", pending, err)
		}
	}
}

// M16: PendingSlots stays within its bound, covers every message that a member may lack, and spends no
// range on the others.
func TestPendingSlotsAreBounded(t *testing.T) {
	const messages = MaxPendingRanges + 10
	for _, c := range []struct {
		name          string
		stable        uint64 // slots of the peer
		peerDelivered uint64 // a position
		first, ranges uint64 // the first pending message, and the number of ranges
	}{
		{name: "too many", first: 0, ranges: MaxPendingRanges - 1},
		{name: "stable", stable: 200, first: 100, ranges: messages - 100},
		{name: "delivered by a peer", peerDelivered: 2*200 + 1, first: 100, ranges: messages - 100},
	} {
		g := newPair(t).g
		peer := &g.members[1]
		for i := range uint64(messages) {
			peer.q.push(entry{index: 2 * i}) // a null follows each message
		}
		peer.q.complete = peer.q.last
		peer.stable = c.stable
		g.maxPeerDelivered = c.peerDelivered

		var want [][2]uint64
		for i := c.first; i < c.first+c.ranges; i++ {
			want = append(want, [2]uint64{2 * i, 2*i + 1})
		}
		want[len(want)-1][1] = 2*messages - 1
		if got := g.PendingSlots()[1]; !slices.Equal(got, want) {
			t.Errorf("%s: the pending slots are %v, want %v", c.name, got, want)
		}
	}
}

// Senders that alternate share the bound, and each keeps its newest message covered.
func TestMergeNewest(t *testing.T) {
	const senders, slots = 3, 3 * MaxPendingRanges
	pending := make([][][2]uint64, senders)
	for slot := range uint64(slots) {
		pending[slot%senders] = append(pending[slot%senders], [2]uint64{slot, slot + 1})
	}
	mergeNewest(pending)
	if total := len(slices.Concat(pending...)); total != MaxPendingRanges {
		t.Errorf("%d ranges remain, want %d", total, MaxPendingRanges)
	}
	for i, ranges := range pending {
		last := ranges[len(ranges)-1]
		if !isAscending(ranges) || last[0] < MaxPendingRanges-senders || last[1] != uint64(slots-senders+i+1) {
			t.Errorf("sender %d has the ranges %v", i, ranges)
		}
	}
}

// M16 M17: a slow sender beside a fast one, and a member whose acknowledgements reach only the fast one. The
// pending slots of the others must stay exact, or that member would stop at a null, before delivered messages.
func TestPendingSlotsStayExact(t *testing.T) {
	const rounds = 2 * MaxPendingRanges
	w := newCluster(t, nil, 3, 1<<20)
	w.install()
	slow, fast, late := w.nodes[0], w.nodes[1], w.nodes[2]
	send := func(a *testNode, messages int) {
		for range messages {
			if !w.reserve(a, 0, 0) {
				t.Fatalf("node %d has no room for a message", a.id)
			}
			w.commit(a, 0)
		}
		w.step(a, true)
		for _, to := range []*testNode{slow, fast} {
			for w.transmit(a, to.index, 1<<30) {
			}
		}
	}
	for range rounds {
		send(slow, 1)
		send(fast, 3)
		send(slow, 0) // skips slots
	}
	for _, a := range []*testNode{slow, fast} {
		listed := uint64(0)
		for _, r := range a.g.PendingSlots()[slow.index] {
			listed += r[1] - r[0]
		}
		if published := a.g.members[slow.index].q.last; listed != uint64(published) || published == 0 {
			t.Errorf("node %d lists %d slots for %d messages", a.id, listed, published)
		}
	}

	w.quiesce() // the late member catches up, and the held messages follow
	if late.seen != 4*rounds {
		t.Errorf("%d of %d messages were delivered", late.seen, 4*rounds)
	}
}
