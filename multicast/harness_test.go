package multicast

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/sst"
	"dfs/versionlog/record"
)

// The harness runs all members of a group on one goroutine, connected by FIFO links. Like a real
// fabric, a link may read ring bytes from the sender's memory as late as their arrival, and
// transfers rows word by word.

// packet is a write in flight: either ring bytes or a row.
type packet struct {
	owner int    // rank of the ring's owner
	off   int    // byte offset in the ring, or word offset in the table
	ring  []byte // aliases the sender's memory; nil for a row
	row   []uint64
	done  int // bytes or words that have arrived
}

type link struct{ packets []*packet }

type openMessage struct {
	r       Reservation
	counter uint64 // the origin's message counter
}

// testNode is one member of the group.
type testNode struct {
	id    int      // constant across views
	rank  ids.Rank // rank in the current view
	index int      // index in cluster.nodes
	clock *hlc.Clock
	skew  hlc.Timestamp

	table *sst.Table
	snap  *sst.Snapshot
	mem   []uint64
	rings [][]byte
	g     *Group
	links []*link // outgoing links, by rank

	open     []openMessage
	sent     uint64          // messages reserved in all views
	seen     int             // messages delivered in the current view
	arrived  map[uint64]bool // positions reported by Arrived
	unlogged []Delivery      // delivered, not logged
	frontier hlc.Timestamp
	dead     bool
}

// event is a delivery as observed by the first member to make it.
type event struct {
	origin  int
	counter uint64
	time    hlc.Timestamp
}

// cluster is a simulated group that checks invariants as it runs.
type cluster struct {
	t      testing.TB
	rng    *rand.Rand
	view   ids.ViewID
	now    hlc.Timestamp
	nodes  []*testNode
	order  []event        // deliveries of the current view
	last   map[int]uint64 // last delivered counter of each origin, across views
	latest hlc.Timestamp  // timestamp of the last delivery, across views
	limits Config         // MaxInFlight, MaxBatch, MaxBatchBytes, Relay, RelayFrom
	subs   int            // number of subgroups; 0 means 1
	ring   int
}

func newCluster(t testing.TB, rng *rand.Rand, n, ring int) *cluster {
	w := &cluster{t: t, rng: rng, now: 1_000_000, last: map[int]uint64{}, ring: ring}
	for i := range n {
		w.nodes = append(w.nodes, &testNode{id: i, clock: &hlc.Clock{}})
	}
	return w
}

// install starts the next view with w.nodes as the group.
func (w *cluster) install() {
	n := len(w.nodes)
	w.view++
	w.order = nil
	after := w.latest
	for _, a := range w.nodes {
		if a.g != nil {
			after = max(after, hlc.Timestamp(a.table.Get(a.table.Layout().Frontier())))
		}
	}
	layout := sst.Layout{Members: n}
	for i, a := range w.nodes {
		own := a.index // in the previous view
		a.rank, a.index, a.seen, a.open, a.unlogged = ids.Rank(i), i, 0, nil, nil
		a.arrived = map[uint64]bool{}
		a.mem = make([]uint64, layout.Words())
		a.table, a.snap = sst.New(layout, a.rank, a.mem), sst.NewSnapshot(layout)
		used := a.rings
		a.rings, a.links = nil, nil
		for r := range n {
			a.links = append(a.links, &link{})
			if r < len(used) && r != a.index && r != own {
				a.rings = append(a.rings, used[r]) // reuse with stale contents
			} else {
				a.rings = append(a.rings, make([]byte, w.ring))
			}
		}
		g, err := New(Config{
			Table: a.table, View: w.view, Rings: a.rings, Clock: a.clock, After: after,
			MaxInFlight: w.limits.MaxInFlight, MaxBatch: w.limits.MaxBatch, MaxBatchBytes: w.limits.MaxBatchBytes,
			Relay: w.limits.Relay, RelayFrom: w.limits.RelayFrom,
		})
		if err != nil {
			w.t.Fatal(err)
		}
		a.g = g
	}
	w.latest = max(w.latest, after)
}

// payload returns deterministic message contents: "id/counter ", padded to n bytes.
func payload(id int, counter uint64, n int) []byte {
	b := fmt.Appendf(nil, "%d/%d ", id, counter)
	for i := len(b); i < n; i++ {
		b = append(b, byte(i*7+id*31+int(counter)))
	}
	return b
}

// reserve builds a's next message without committing it, and reports whether there was space.
func (w *cluster) reserve(a *testNode, opLen, dataLen int) bool {
	op := payload(a.id, a.sent+1, opLen)
	if !a.g.Outbox().Fits(len(op), dataLen) {
		return false
	}
	r, ok := a.g.Outbox().Reserve(len(op), dataLen)
	if !ok {
		return false
	}
	a.sent++
	h := record.Header{
		Kind: record.Op, Origin: ids.NodeID(a.id), Counter: a.sent,
		Subgroup: ids.Subgroup(1 + int(a.sent)%max(1, w.subs)),
	}
	record.Build(r.Buf, h, op, payload(a.id, a.sent, dataLen)[:dataLen])
	a.open = append(a.open, openMessage{r: r, counter: a.sent})
	return true
}

// commit commits a's i-th open reservation.
func (w *cluster) commit(a *testNode, i int) {
	a.g.Outbox().Commit(a.open[i].r)
	a.open = append(a.open[:i], a.open[i+1:]...)
}

// resend commits as many unsent messages of the previous view as fit, and returns the rest.
func (w *cluster) resend(a *testNode, unsent []record.Record) []record.Record {
	for len(unsent) > 0 {
		h := unsent[0].Header()
		r, ok := a.g.Outbox().Reserve(int(h.OpLen), int(h.DataLen))
		if !ok {
			break
		}
		copy(r.Buf, unsent[0])
		a.g.Outbox().Commit(r)
		unsent = unsent[1:]
	}
	return unsent
}

// step runs one iteration of a's event loop, but does not log the deliveries.
func (w *cluster) step(a *testNode, heartbeat bool) *Effects {
	a.g.Collect()
	if err := a.table.Snapshot(a.snap); err != nil {
		w.t.Fatalf("node %d: %v", a.id, err)
	}
	before := a.g.ReceivedVector(nil)
	e, err := a.g.Step(a.snap, w.now+a.skew)
	if err != nil {
		w.t.Fatalf("node %d: %v", a.id, err)
	}
	w.checkArrivals(a, before)
	w.write(a)
	w.push(a, heartbeat)
	for _, d := range e.Deliveries {
		w.checkDelivery(a, d, false)
	}
	a.unlogged = append(a.unlogged, e.Deliveries...)
	return e
}

// write queues the ring writes of a's last step on its links.
func (w *cluster) write(a *testNode) {
	for i, l := range a.links {
		runs := 0
		if i != a.index {
			a.g.WritesFor(w.nodes[i].rank, func(ring ids.Rank, r Range) {
				owner := int(ring)
				l.packets = append(l.packets, &packet{
					owner: owner, off: r.Off, ring: a.rings[owner][r.Off : r.Off+r.Len],
				})
				if owner == i {
					w.t.Fatalf("M1: node %d writes into node %d's own ring", a.id, w.nodes[i].id)
				}
				runs++
			})
		}
		if runs > 2 && w.limits.Relay == RelayOff {
			w.t.Fatalf("node %d: %d ranges in one step", a.id, runs)
		}
	}
}

// push queues a's row for the peers that need it, or for all peers on a heartbeat.
func (w *cluster) push(a *testNode, heartbeat bool) {
	for i, l := range a.links {
		if i == a.index {
			continue
		}
		if a.table.DirtyFor(w.nodes[i].rank) || heartbeat {
			l.packets = append(l.packets, &packet{
				off: a.table.RowOffset() / 8, row: append([]uint64(nil), a.table.Row()...),
			})
		}
	}
	a.table.Pushed()
}

// hasInFlight reports whether any of a's writes has yet to arrive.
func (a *testNode) hasInFlight() bool {
	for _, l := range a.links {
		if len(l.packets) > 0 {
			return true
		}
	}
	return false
}

// flushDeferred triggers deferred work by calling WantDelivered or advancing the clock (M15). It
// reports whether there was any.
func (w *cluster) flushDeferred() (moved bool) {
	deferring := slices.DeleteFunc(slices.Clone(w.nodes), func(a *testNode) bool { return !a.g.HasDeferredWork() })
	if len(deferring) == 0 {
		return false
	}
	if a := deferring[0]; w.rng == nil || w.rng.IntN(2) == 0 || !a.g.WantDelivered(a.g.Acknowledged()) {
		w.now += hlc.Timestamp(MaxDeliveryDelay)
	}
	return true
}

// checkIdle checks that an idle group has nothing left to push or apply.
func (w *cluster) checkIdle() {
	for _, a := range w.nodes {
		if a.table.Dirty() || a.g.Applied() != a.g.Acknowledged() {
			w.t.Fatalf("M5: idle node %d: acknowledged %d, applied %d, dirty %v",
				a.id, a.g.Acknowledged(), a.g.Applied(), a.table.Dirty())
		}
	}
}

// transmit transfers up to size bytes or words of the first packet from a to rank to. It
// returns false if the link is empty.
func (w *cluster) transmit(a *testNode, to, size int) bool {
	l := a.links[to]
	if len(l.packets) == 0 {
		return false
	}
	p, b := l.packets[0], w.nodes[to]
	if p.ring != nil {
		size = min(size, len(p.ring)-p.done)
		copy(b.rings[p.owner][p.off+p.done:], p.ring[p.done:p.done+size])
	} else {
		size = min(size, len(p.row)-p.done)
		copy(b.mem[p.off+p.done:], p.row[p.done:p.done+size])
	}
	p.done += size
	if p.done == len(p.ring)+len(p.row) {
		l.packets = l.packets[1:]
	}
	return true
}

// transmitAll drains every link and reports whether it transferred anything.
func (w *cluster) transmitAll() (moved bool) {
	for _, a := range w.nodes {
		for to := range w.nodes {
			for w.transmit(a, to, 1<<30) {
				moved = true
			}
		}
	}
	return moved
}

// log marks a's first n unlogged deliveries as logged, after checking that their bytes were not
// overwritten (M1).
func (w *cluster) log(a *testNode, n int) {
	for _, d := range a.unlogged[:n] {
		w.checkContent(a, d)
	}
	if n > 0 {
		a.g.Logged(a.unlogged[n-1].Seq)
		a.unlogged = a.unlogged[n:]
	}
}

func (w *cluster) checkContent(a *testNode, d Delivery) {
	h := d.Record.Header()
	want := payload(int(h.Origin), h.Counter, int(h.OpLen))
	data := payload(int(h.Origin), h.Counter, int(h.DataLen))[:h.DataLen]
	if !bytes.Equal(d.Record.Op(), want) || !bytes.Equal(d.Record.Data(), data) {
		w.t.Fatalf("M1: node %d: message %d/%d is corrupt: %q", a.id, h.Origin, h.Counter, d.Record.Op())
	}
}

// checkArrivals checks that Arrived reports only messages that this step acknowledged, and records
// them for checkDelivery.
func (w *cluster) checkArrivals(a *testNode, before []uint64) {
	after := a.g.ReceivedVector(nil)
	a.g.Arrived(func(sender ids.Rank, r record.Record) {
		from := int(sender)
		if k := r.Position() / uint64(len(w.nodes)); k < before[from] || k >= after[from] {
			w.t.Fatalf("node %d: slot %d of %d arrived while received went from %d to %d",
				a.id, k, from, before[from], after[from])
		}
		a.arrived[r.Position()] = true
	})
}

// checkDelivery checks a delivery at a against M1 to M3 and M7 to M10, and records it.
func (w *cluster) checkDelivery(a *testNode, d Delivery, trimmed bool) {
	h := d.Record.Header()
	e := event{origin: int(h.Origin), counter: h.Counter, time: d.Timestamp}
	w.checkContent(a, d)
	if int(d.Seq) != a.seen+1 || h.Version != ids.MakeVersion(w.view, uint64(d.Seq)) || h.Timestamp != d.Timestamp {
		w.t.Fatalf("M10: node %d: delivery %d has seq %d, version %v, timestamps %d and %d",
			a.id, a.seen+1, d.Seq, h.Version, h.Timestamp, d.Timestamp)
	}
	if d.Timestamp <= a.frontier {
		w.t.Fatalf("M8: node %d delivers %v, its time frontier was %d", a.id, e, a.frontier)
	}
	if !trimmed {
		k := h.Position / uint64(len(w.nodes))
		for _, b := range w.nodes {
			got := b.table.Get(b.table.Layout().Received(d.Sender))
			if got <= k || uint64(b.g.Acknowledged()) <= h.Position {
				w.t.Fatalf("M3: node %d delivers slot %d of member %d, node %d received %d",
					a.id, k, d.Sender, b.id, got)
			}
			if b.rank != d.Sender && !b.arrived[h.Position] {
				w.t.Fatalf("M3: node %d delivers position %d before Arrived reported it at node %d",
					a.id, h.Position, b.id)
			}
		}
	}
	if a.seen < len(w.order) {
		if w.order[a.seen] != e {
			w.t.Fatalf("M2: node %d delivers %v as number %d, others %v", a.id, e, d.Seq, w.order[a.seen])
		}
	} else {
		if e.counter != w.last[e.origin]+1 {
			w.t.Fatalf("M9: %v follows message %d of its origin", e, w.last[e.origin])
		}
		if e.time <= w.latest {
			w.t.Fatalf("M7: %v follows timestamp %d", e, w.latest)
		}
		w.last[e.origin], w.latest = e.counter, e.time
		w.order = append(w.order, e)
	}
	a.seen++
}

// checkFrontier checks and returns a's time frontier. It records the value, which later deliveries
// and the end of the view are checked against.
func (w *cluster) checkFrontier(a *testNode) hlc.Timestamp {
	f := a.g.TimeFrontier()
	if f < a.frontier {
		w.t.Fatalf("M8: node %d: time frontier went from %d to %d", a.id, a.frontier, f)
	}
	a.frontier = f
	logged := a.seen - len(a.unlogged)
	if logged < len(w.order) && w.order[logged].time <= f {
		w.t.Fatalf("M8: node %d: time frontier %d, but %v is not applied", a.id, f, w.order[logged])
	}
	return f
}

// quiesce commits, transmits, steps and logs until the group is idle. It fails the test if that
// does not happen.
func (w *cluster) quiesce() {
	for _, a := range w.nodes {
		for len(a.open) > 0 {
			w.commit(a, 0)
		}
	}
	for round := 0; ; round++ {
		moved := w.transmitAll()
		for _, a := range w.nodes {
			e := w.step(a, false)
			w.log(a, len(a.unlogged))
			moved = moved || len(e.Deliveries) > 0 || e.More || a.hasInFlight() || a.table.Dirty()
		}
		if !moved && w.flushDeferred() {
			moved = true
		}
		if !moved {
			w.checkIdle()
			return
		}
		if round > 10_000 {
			w.t.Fatal("M5: the group never becomes idle")
		}
	}
}
