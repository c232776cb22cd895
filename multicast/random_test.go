package multicast

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/tests/testenv"
	"dfs/versionlog/record"
)

var seedsFlag = flag.Int("seeds", 40, "number of seeds for TestRandom")

// TestRandom runs groups of 1 to 7 members through several views with random link delays. The
// harness checks M1 to M12.
func TestRandom(t *testing.T) {
	for seed := range testenv.Seeds(t, 1, *seedsFlag) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { runSeed(t, seed) })
	}
}

func runSeed(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 42))
	n := 1 + rng.IntN(7)
	// The two largest ring sizes allow delayed delivery.
	w := newCluster(t, rng, n, 1<<[]int{12, 13, 14, 15, 18, 20}[rng.IntN(6)])
	w.limits = Config{
		MaxInFlight: []int{0, 1, 3, 20}[rng.IntN(4)], MaxBatch: []int{0, 1, 7}[rng.IntN(3)],
		MaxBatchBytes: []int{0, 1, 5000}[rng.IntN(3)],
		Relay:         []Relay{RelayOff, RelayOn, RelayAuto}[rng.IntN(3)], RelayFrom: 1 + rng.IntN(5000),
	}
	w.subs = 1 + rng.IntN(3)
	unsent := map[int][]record.Record{}
	for views := 1 + rng.IntN(3); ; views-- {
		w.install()
		// Survivors resend their unsent messages before new ones. Those of failed nodes are lost.
		for _, a := range w.nodes {
			unsent[a.id] = w.resend(a, unsent[a.id])
		}
		w.run(200+rng.IntN(800), unsent)
		if views == 0 {
			break
		}
		w.endOfView(unsent)
	}
	w.quiesce()
	for rest := true; rest; {
		rest = false
		for _, a := range w.nodes {
			unsent[a.id] = w.resend(a, unsent[a.id])
			rest = rest || len(unsent[a.id]) > 0
		}
		w.quiesce()
	}
	w.finish()
}

// run performs the given number of random actions in the current view.
func (w *cluster) run(actions int, unsent map[int][]record.Record) {
	busy := w.rng.IntN(len(w.nodes)) + 1 // number of members that send
	eager := w.rng.IntN(10)              // transfers per link action
	lazy := 1 + w.rng.IntN(20)           // deliveries are logged with probability 1/lazy
	large := w.rng.IntN(3)               // largest message size class
	for range actions {
		a := w.nodes[w.rng.IntN(len(w.nodes))]
		if a.dead {
			continue
		}
		w.now += hlc.Timestamp(w.rng.IntN(50))
		if w.rng.IntN(50) == 0 {
			a.skew = hlc.Timestamp(w.rng.IntN(2000) - 1000)
		}
		switch action := w.rng.IntN(20); {
		case action < 4:
			unsent[a.id] = w.resend(a, unsent[a.id])
			if a.index < busy && len(unsent[a.id]) == 0 {
				w.reserve(a, w.rng.IntN(200), []int{0, w.rng.IntN(300), w.rng.IntN(w.ring / 4)}[w.rng.IntN(1+large)])
			}
		case action < 8 && len(a.open) > 0:
			w.commit(a, w.rng.IntN(len(a.open)))
		case action < 12:
			w.step(a, w.rng.IntN(20) == 0)
		case action == 12 && len(a.unlogged) > 0 && w.rng.IntN(lazy) == 0:
			w.log(a, 1+w.rng.IntN(len(a.unlogged)))
		case action == 13:
			w.timeAndPersistence(a)
		default:
			for range eager {
				w.transmit(a, w.rng.IntN(len(w.nodes)), 1+w.rng.IntN(1<<w.rng.IntN(12)))
			}
		}
		if len(a.unlogged) > 0 && w.rng.IntN(lazy) == 0 {
			w.log(a, len(a.unlogged))
		}
	}
}

// timeAndPersistence makes a random frontier, persistence or delivery request at a, then checks
// TimeFrontier and PersistedByAll.
func (w *cluster) timeAndPersistence(a *testNode) {
	switch w.rng.IntN(5) {
	case 0:
		a.g.PromiseFrontier(w.now + a.skew)
	case 1:
		a.g.WantFrontier(w.now + a.skew)
	case 2:
		logged, _ := a.g.LastLogged()
		if p := Seq(w.rng.IntN(int(logged) + 1)); uint64(p) > a.table.Get(a.table.Layout().Persisted()) {
			a.g.SetPersisted(p)
		}
	case 3:
		logged, _ := a.g.LastLogged()
		a.g.WantPersisted(logged)
	case 4:
		a.g.WantDelivered(a.g.Acknowledged())
	}
	w.checkFrontier(a)
	all := a.g.PersistedByAll()
	for _, b := range w.nodes {
		if p := b.table.Get(b.table.Layout().Persisted()); uint64(all) > p {
			w.t.Fatalf("node %d: PersistedByAll() = %d, but node %d persisted %d", a.id, all, b.id, p)
		}
	}
}

// endOfView fails random members. The survivors wedge at different times, and compute the trim once
// each sees all of them wedged (S3, M4).
func (w *cluster) endOfView(unsent map[int][]record.Record) {
	survivors := w.nodes[:0:0]
	for _, a := range w.nodes {
		a.dead = w.rng.IntN(4) == 0
		if !a.dead {
			survivors = append(survivors, a)
		}
	}
	if len(survivors) == 0 {
		w.nodes[0].dead = false
		survivors = w.nodes[:1]
	}
	for _, i := range w.rng.Perm(len(survivors)) {
		a := survivors[i]
		w.run(w.rng.IntN(60), unsent)
		for len(a.open) > 0 {
			w.commit(a, 0)
		}
		a.g.Wedge()
		a.table.Set(a.table.Layout().Wedged(), 1)
		w.push(a, true)
	}
	w.run(w.rng.IntN(60), unsent)
	// All writes from survivors arrive. Writes from failed nodes may be lost.
	for _, a := range w.nodes {
		for to := range w.nodes {
			for w.transmit(a, to, 1<<w.rng.IntN(12)) {
				if a.dead && w.rng.IntN(10) == 0 {
					break
				}
			}
		}
	}
	w.trim(survivors, unsent)
	for _, a := range w.nodes {
		// M12, M8: the survivors must honour the deliveries and time frontiers of failed nodes.
		if a.seen > len(w.order) {
			w.t.Fatalf("M12: node %d delivered %d messages, survivors %d", a.id, a.seen, len(w.order))
		}
		if a.dead && a.seen < len(w.order) && w.order[a.seen].time <= a.frontier {
			w.t.Fatalf("M8: survivors deliver %v, dead node %d had time frontier %d", w.order[a.seen], a.id, a.frontier)
		}
	}
	w.nodes = survivors
}

func (w *cluster) trim(survivors []*testNode, unsent map[int][]record.Record) {
	var agreed []uint64
	for _, a := range survivors {
		w.step(a, false)
		l := a.table.Layout()
		trim := slices.Repeat([]uint64{none}, len(w.nodes))
		for _, b := range survivors {
			if a.snap.Get(b.rank, l.Wedged()) != 1 {
				w.t.Fatalf("node %d does not see node %d wedged", a.id, b.id)
			}
			for i := range trim {
				trim[i] = min(trim[i], a.snap.Get(b.rank, l.Received(w.nodes[i].rank)))
			}
		}
		if agreed == nil {
			agreed = trim
		}
		if !slices.Equal(agreed, trim) {
			w.t.Fatalf("M4: trim %v at node %d, %v elsewhere", trim, a.id, agreed)
		}
	}
	for _, a := range w.nodes {
		for to := range w.nodes {
			a.links[to].packets = nil // close the links before delivery modifies the rings
		}
	}
	pending := survivors[w.rng.IntN(len(survivors))].g.PendingSlots()
	delivered := len(w.order)
	for _, a := range survivors {
		deliveries, err := a.g.Trim(agreed, pending)
		if err != nil {
			w.t.Fatalf("node %d: %v", a.id, err)
		}
		for _, d := range deliveries {
			w.checkDelivery(a, d, true)
		}
		a.unlogged = append(a.unlogged, deliveries...)
		w.log(a, len(a.unlogged))
		if again, err := a.g.Trim(agreed, pending); err != nil || len(again) != 0 {
			w.t.Fatalf("M12: second trim delivers %d, %v", len(again), err)
		}
		back, size := a.g.Unsent(), 0
		for _, r := range back {
			size += len(r)
		}
		if size > w.ring {
			w.t.Fatalf("M9: node %d: %d unsent bytes do not fit in an empty ring", a.id, size)
		}
		unsent[a.id] = append(back, unsent[a.id]...)
	}
	for _, a := range survivors {
		if a.seen != len(w.order) {
			w.t.Fatalf("M12: node %d delivered %d messages, others %d", a.id, a.seen, len(w.order))
		}
	}
	for _, a := range w.nodes {
		if a.dead && w.rng.IntN(2) == 0 {
			w.trimExcluded(a, agreed, pending, delivered)
		}
	}
}

// trimExcluded delivers a trim on a node that had no part in it. delivered is the highest number of
// messages that any node had delivered before the trim.
func (w *cluster) trimExcluded(a *testNode, trim []uint64, pending [][][2]uint64, delivered int) {
	a.g.Wedge()
	deliveries, err := a.g.Trim(trim, pending)
	if err != nil {
		w.t.Fatalf("node %d: %v", a.id, err)
	}
	for _, d := range deliveries {
		w.checkDelivery(a, d, true)
	}
	if a.seen < delivered {
		w.t.Fatalf("M16: node %d delivers %d messages, although another had delivered %d", a.id, a.seen, delivered)
	}
}

// finish checks that all messages were delivered and that the group can still make progress.
func (w *cluster) finish() {
	for _, a := range w.nodes {
		if a.seen != len(w.order) {
			w.t.Fatalf("node %d delivered %d of %d", a.id, a.seen, len(w.order))
		}
		if w.last[a.id] != a.sent {
			w.t.Fatalf("M9: node %d sent %d messages, but %d were delivered", a.id, a.sent, w.last[a.id])
		}
	}
	// Ring space is released, so every member can repeatedly send a maximum-size message.
	for range 6 {
		for _, a := range w.nodes {
			if !w.reserve(a, 64, w.ring/4-64-64-64-w.ring/4096) { // the last term is for checksums
				w.t.Fatalf("M1: node %d has no ring space in an idle group", a.id)
			}
		}
		w.quiesce()
	}
	// Nulls block neither the time frontier nor persistence (M6).
	w.now += 10_000
	for _, a := range w.nodes {
		a.g.WantFrontier(w.now)
		logged, _ := a.g.LastLogged()
		a.g.WantPersisted(logged)
	}
	w.quiesce()
	for _, a := range w.nodes {
		if logged, _ := a.g.LastLogged(); a.g.NeedsSync() {
			a.g.SetPersisted(logged)
		}
	}
	w.quiesce()
	for _, a := range w.nodes {
		if f := w.checkFrontier(a); f < w.now {
			w.t.Fatalf("M6: node %d: time frontier %d, wanted %d", a.id, f, w.now)
		}
		if p := a.g.PersistedByAll(); int(p) != len(w.order) {
			w.t.Fatalf("M6: node %d: %d of %d messages persisted by all", a.id, p, len(w.order))
		}
	}
}
