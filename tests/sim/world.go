package sim

import (
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"time"

	"dfs/internal/fabric/sim"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/nvm/nvmtest"
	"dfs/versionlog"
	"dfs/views"
)

// world is one simulation run: the machines, the network with its event queue, and the checkers.
type world struct {
	seed  uint64
	rng   *rand.Rand // for faults and delays; clients have their own
	trace trace
	count counters

	machines       []*machine
	nodes          []views.Peer
	views          map[ids.ViewID]views.View     // installed views
	ballots        map[ids.ViewID]views.Ballot   // highest ballot accepted for ending each view
	participants   map[views.Ballot][]ids.NodeID // leader and Prepare recipients of each ballot
	serving        ids.ViewID                    // newest view to deliver or serve a current read
	net            *sim.Network
	clientsPerNode int
	ringBytes      int
	segmentSize    int64
	relay          multicast.Relay
	relayFrom      int           // minimum size of a relayed write in bytes
	spares         int           // initially unconfigured machines; if > 0, membership changes
	rots           bool          // bit rot is enabled
	catchUp        time.Duration // how long logs retain operations for absent nodes
	changes        *changes
	quiet          bool // clients issue no new requests
	delays         delays
	faults         *faults
	workload       *workload

	order *order
	reads *reads
	rows  *rows
}

// counters holds the statistics of a run.
type counters struct {
	steps, ops, calls, syncs              int
	reads, historical, stale, failedReads int
	crashes, powerFailures, breaks        int
	views, truncations, transfers         int
	changed, replaced, dataChecks         int
	flipped, repaired                     int
	gcRuns, rows, freed                   int
	simulated                             time.Duration
}

func (c *counters) add(o counters) {
	c.steps += o.steps
	c.transfers += o.transfers
	c.changed += o.changed
	c.replaced += o.replaced
	c.flipped += o.flipped
	c.repaired += o.repaired
	c.failedReads += o.failedReads
	c.dataChecks += o.dataChecks
	c.ops += o.ops
	c.calls += o.calls
	c.reads += o.reads
	c.historical += o.historical
	c.syncs += o.syncs
	c.crashes += o.crashes
	c.powerFailures += o.powerFailures
	c.views += o.views
	c.breaks += o.breaks
	c.truncations += o.truncations
	c.stale += o.stale
	c.gcRuns += o.gcRuns
	c.rows += o.rows
	c.freed += o.freed
	c.simulated += o.simulated
}

// now returns the virtual time.
func (w *world) now() time.Duration { return time.Duration(w.net.Now()) }

// at schedules fn at virtual time t.
func (w *world) at(t time.Duration, fn func()) { w.net.At(int64(t), fn) }

// after schedules fn after a delay of d.
func (w *world) after(d time.Duration, fn func()) { w.at(w.now()+d, fn) }

// runUntil processes events until the time end, or until stop, which may be nil, returns true. It
// reports whether stop did.
func (w *world) runUntil(end time.Duration, stop func() bool) bool {
	done := false
	w.at(end, func() { done = true })
	for !done && w.net.Step() {
		if stop != nil && stop() {
			return true
		}
	}
	return false
}

func (w *world) note(node ids.NodeID, what string, a, b uint64) {
	w.trace.add(event{w.now(), node, what, a, b})
}

// witnesses returns the nodes that can reconstruct the end of view v (W4). A witness was a member
// in its current incarnation, so it has received everything that any member delivered. It may lack
// slots below the trim, if the ballot that chose the trim has not consulted it (M16).
func (w *world) witnesses(v ids.ViewID) (nodes []ids.NodeID) {
	for _, member := range w.views[v].Members {
		if m := w.machines[member.Node-1]; m.node != nil && m.incarnation == member.Incarnation {
			nodes = append(nodes, m.id)
		}
	}
	return nodes
}

// dataUnavailable reports whether none of nodes, the witnesses of view v, is available.
// A node is available if it took part in the last ballot on the end of v, or
// of a later view that never opened. If there was no such ballot, it must be connected to every
// node that m is connected to.
func (w *world) dataUnavailable(m *machine, v ids.ViewID, nodes []ids.NodeID) bool {
	linked := func(a, b ids.NodeID) bool { return a == b || w.net.Connected(a, b) }
	last, asked := v, false
	for of := range w.ballots {
		if of >= last {
			last, asked = of, true
		}
	}
	available := func(n ids.NodeID) bool {
		if asked {
			return slices.Contains(w.participants[w.ballots[last]], n)
		}
		return !slices.ContainsFunc(w.machines, func(o *machine) bool {
			return o.node != nil && linked(o.id, m.id) && !linked(o.id, n)
		})
	}
	return !slices.ContainsFunc(nodes, available)
}

// accepted records the ballot of a proposal that a node has accepted.
func (w *world) accepted(d views.PersistentState) {
	p := d.Accepted
	if p == nil {
		return
	}
	if p.Ballot.Compare(w.ballots[p.Base.ID]) > 0 {
		w.ballots[p.Base.ID] = p.Ballot
	}
}

// failure is the panic value with which a checker aborts the run.
type failure struct{ text string }

func (w *world) fail(format string, args ...any) { panic(failure{fmt.Sprintf(format, args...)}) }

func newWorld(seed uint64) *world {
	w := &world{
		seed: seed, views: map[ids.ViewID]views.View{},
		ballots: map[ids.ViewID]views.Ballot{}, participants: map[views.Ballot][]ids.NodeID{},
		rng: rand.New(rand.NewPCG(seed, 0xdf5)),
	}
	size := pick(w.rng, 1, 3, 3, 3, 3, 3, 3, 5)
	// These choices use separate random streams, so that they do not change existing seeds.
	if own := rand.New(rand.NewPCG(seed, 0x1a7)); own.IntN(3) == 0 {
		size = pick(own, 3, 4, 4, 5, 5)
	}
	if own := rand.New(rand.NewPCG(seed, 0x51e7)); own.IntN(16) == 0 {
		size = pick(own, 2, 2, 6, 7)
	}
	if own := rand.New(rand.NewPCG(seed, 0x5a7e)); own.IntN(8) == 0 {
		w.spares = own.IntN(4)
		w.rots = w.spares == 0 || own.IntN(3) == 0
	}
	w.changes = &changes{w: w}
	w.ringBytes = pick(w.rng, 16<<10, 16<<10, 64<<10, 64<<10, 256<<10, 256<<10, 256<<10, 2<<20)
	own := rand.New(rand.NewPCG(seed, 0x2e1a)) // separate stream, as above
	w.relay = pick(own, multicast.RelayOff, multicast.RelayOn, multicast.RelayAuto)
	w.relayFrom = pick(own, 1, 100, 5000)
	w.segmentSize = max(versionlog.MinSegmentSize, int64(w.ringBytes/8))
	w.clientsPerNode = 1 + w.rng.IntN(3)
	w.delays.draw(w.rng)
	w.workload = newWorkload(w.ringBytes)
	w.workload.thins = rand.New(rand.NewPCG(seed, 0x7e7)).IntN(4) == 0
	w.workload.trims = w.workload.thins && seed%3 == 0
	if w.workload.thins && !w.rots { // a state transfer would copy flips that the checkers do not track
		w.catchUp = pick(rand.New(rand.NewPCG(seed, 0xca7)), 0, 10*time.Millisecond, 300*time.Millisecond)
		if w.catchUp > 0 {
			// Produce segments that are mostly garbage.
			w.workload.forgets, w.workload.sizes = true, []int{min(12000, w.ringBytes/4-1024)}
		}
	}
	w.order, w.reads, w.rows = newOrder(w), &reads{w: w}, newRows(w)
	for i := range size {
		w.nodes = append(w.nodes, views.Peer{Node: ids.NodeID(i + 1)})
	}
	for i := range size + w.spares {
		w.machines = append(w.machines, &machine{
			w: w, id: ids.NodeID(i + 1), disk: nvmtest.NewCrashableDir(), kv: index.NewMem(),
			checkpoint: index.NewMem(), offset: w.delays.offset(w.rng), nodes: w.nodes, absent: i >= size,
		})
	}
	if own := rand.New(rand.NewPCG(seed, 0x63e6)); own.IntN(4) == 0 {
		for _, m := range w.machines {
			m.drift = slew * (2*own.Float64() - 1)
		}
	}
	w.net = sim.New(w.delays.network(w.rng))
	w.faults = newFaults(w)
	return w
}

// run executes the simulation and returns the failure message, or "" on success.
func (w *world) run() (failed string) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case failure:
			failed = p.text
		default:
			failed = fmt.Sprintf("panic: %v\n%s", p, debug.Stack())
		}
		w.count.simulated = w.now()
	}()
	for _, m := range w.present() {
		w.after(time.Duration(w.rng.Int64N(int64(50*time.Millisecond))), m.start)
	}
	w.runUntil(w.faults.begin(), nil)
	w.faults.end()
	w.checkConvergence()
	return ""
}
