package groups

import (
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"runtime/debug"
	"strings"
	"time"

	"dfs/internal/fabric/sim"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/rebalance"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// epoch is virtual time 0: 2026-11-22T10:00:00Z.
const epoch = hlc.Timestamp(1_795_341_600_000_000_000)

// parameters describe the machines of a cluster and their software.
type parameters struct {
	app           group.Application
	engine        shards.Config // the timeouts and sizes of every engine
	replicas      int           // wanted copies of data
	rootRing      int           // overrides engine.RingBytes in the root group
	segmentSize   int64
	importBytes   int
	spreadBytes   int
	rebuildAfter  time.Duration // see rebalance.Settings
	hubs          bool          // the nodes serve streams
	finalizes     bool          // the nodes run an upgrade.Finalizer
	maintains     bool          // the nodes run package maintenance, and serve purges
	compressEvery time.Duration // see maintenance.Config.CompressionPeriod
	lowDisk       bool          // the disks report little space, which makes GC eager
	reportsDisks  bool          // the nodes tell the planner about all their disks, and not just disk 0

	// Mean delays. They are constant if steady is set.
	wakeup time.Duration // from an event until the process runs
	sync   time.Duration // of a disk sync
	link   time.Duration // of a message between a client and a node
	routes time.Duration // until a process hears of a change in the registry
	steady bool
}

// A cluster is a set of simulated machines with their network. It runs on one goroutine at a time.
type cluster struct {
	parameters
	rng         *rand.Rand
	net         *sim.Network
	machines    []*machine        // the nodes by ascending ID, and then the clients
	programs    func() []*process // the running ones of a world
	nodes       []ids.NodeID
	registry    *snapshot
	planner     rebalance.Planner // by default it changes nothing
	applying    ids.Group         // whose engine is running
	current     *task             // the running task, or nil
	trace       trace
	synced      map[ids.Group]hlc.Timestamp // the latest operation that any replica has synced
	adjusted    bool                        // a clock has been set, within the skew that the cluster allows
	stepped     bool                        // a clock has left the skew that the cluster allows
	skipped     time.Duration               // has passed on all clocks, but not in virtual time
	fullUntil   map[ids.Group]time.Duration // the disks of a group have no space before this time
	losesQueues bool                        // a mount may log that it has lost its queue
	charging    bool                        // the machines pay their costs

	// These do nothing by default.
	onStart     func(*process) // starts the applications of a process
	onKill      func(*process)
	onFenced    func(*process, error)
	onAdvance   func(*process, placement.Move)                  // runs in the task that has stored the move's phase
	onRecreated func(placement.Move)                            // the destination of a move without a source has its copy
	onTakeover  func(g ids.Group, before, after arbiter.Record) // the registry has a new epoch of a group
	onMilestone func(ids.NodeID, ids.Group, milestone)          // a view change, a takeover or a move has taken a step

	// guardOf returns the guard for a new link of a client. The default is allowAll.
	guardOf func(client, node *process) gateway.Guard
	// onClientMessage sees each message that a client receives. The default does nothing.
	onClientMessage func(client ids.NodeID, msg []byte)

	viewChangedAt time.Duration // when the registry has last recorded a new view of any group

	takeovers, truncations int
	rewound                bool // a replica that was out of date has tried to take over
	namespaceLost          bool // and was older than the arrival of the namespace
	reports                bool // see process.reporter
	skippedIncarnations    int  // starts that the root group has refused
	rolledBack             bool // machines have been restored from snapshots
}

func newCluster(p parameters, rng *rand.Rand, network sim.Config, nodes, clients int) *cluster {
	buffers.Poison()
	c := &cluster{parameters: p, rng: rng, net: sim.New(network)}
	c.registry = &snapshot{entries: registry.Snapshot{}, records: map[ids.Group]arbiter.Record{}}
	c.planner = func(l placement.Layout, _ placement.Cluster) placement.Layout { return l }
	c.programs = func() []*process { return nil }
	c.fullUntil = map[ids.Group]time.Duration{}
	c.synced = map[ids.Group]hlc.Timestamp{}
	c.onStart, c.onKill, c.onFenced = func(*process) {}, func(*process) {}, func(*process, error) {}
	c.onTakeover = func(ids.Group, arbiter.Record, arbiter.Record) {}
	c.onMilestone = func(ids.NodeID, ids.Group, milestone) {}
	c.onAdvance, c.onRecreated = func(*process, placement.Move) {}, func(placement.Move) {}
	c.guardOf = func(client, _ *process) gateway.Guard { return allowAll{client.incarnation} }
	c.onClientMessage = func(ids.NodeID, []byte) {}
	for i := range nodes {
		c.nodes = append(c.nodes, ids.NodeID(i+1))
		m := &machine{c: c, id: ids.NodeID(i + 1), stores: map[ids.Group]*store{}}
		m.located, m.replacing = map[ids.Group]ids.Disk{}, map[ids.Group]ids.Disk{}
		for i := range m.drives {
			m.drives[i] = drive{leftovers: map[ids.Group]*store{}, holders: map[*process]int{}}
		}
		c.machines = append(c.machines, m)
	}
	for i := range clients {
		c.machines = append(c.machines, &machine{c: c, id: ids.ClientID(uint32(i + 1))})
	}
	for _, m := range c.machines {
		m.installation = installation{installed: nextRelease, promised: nextFormat}
	}
	return c
}

func (c *cluster) node(id ids.NodeID) *machine { return c.machines[id-1] }

func (c *cluster) now() time.Duration { return time.Duration(c.net.Now()) }

func (c *cluster) after(d time.Duration, fn func()) { c.net.At(int64(c.now()+d), fn) }

// delay returns a random duration around mean, with occasional large outliers.
func (c *cluster) delay(mean time.Duration) time.Duration {
	if c.steady || mean == 0 {
		return mean
	}
	d := time.Duration(c.rng.Int64N(int64(2*mean))) + 1
	if c.rng.IntN(200) == 0 {
		d = min(20*d, settleTime/4) // a run must be able to settle after it
	}
	return d
}

// runFor processes events for d, or until stop, which may be nil, returns true. It reports whether
// stop did.
func (c *cluster) runFor(d time.Duration, stop func() bool) bool {
	done := false
	c.after(d, func() { done = true })
	for !done && c.net.Step() {
		if stop != nil && stop() {
			return true
		}
	}
	return false
}

// A failure is the panic value that aborts a run.
type failure string

func fail(format string, args ...any) { panic(failure(fmt.Sprintf(format, args...))) }

// asFailure converts a recovered value, on the goroutine that has panicked.
func asFailure(p any) failure {
	if f, ok := p.(failure); ok {
		return f
	}
	return failure(fmt.Sprintf("panic: %v\n%s", p, debug.Stack()))
}

// try runs fn and then ends all tasks. It returns the failure, or "" on success.
func (c *cluster) try(fn func()) (failed failure) {
	defer func() {
		if p := recover(); p != nil {
			failed = asFailure(p) // the tasks stay blocked, since one may have panicked under a lock
		}
	}()
	fn()
	for _, p := range c.processes() {
		p.endTasks()
	}
	return ""
}

// processes returns the running nodes, clients and programs.
func (c *cluster) processes() (all []*process) {
	for _, m := range c.machines {
		if m.process != nil {
			all = append(all, m.process)
		}
	}
	return append(all, c.programs()...)
}

// trace holds a hash of the notable events of a run, and the most recent ones.
type trace struct {
	hash  uint64
	count int
	tail  [80]event
	show  func(string) // if set, called with every line
}

type event struct {
	at     time.Duration
	node   ids.NodeID
	format string
	args   []any
}

func (e event) String() string {
	return fmt.Sprintf("%10.6fs  %-8s %s", e.at.Seconds(), name(e.node), fmt.Sprintf(e.format, e.args...))
}

func name(id ids.NodeID) string {
	if id.IsClient() {
		return fmt.Sprint("client ", id.ClientNumber())
	}
	return fmt.Sprint("node ", uint32(id))
}

var traceSeed = maphash.MakeSeed()

func (c *cluster) note(node ids.NodeID, format string, args ...any) {
	t, e := &c.trace, event{c.now(), node, format, args}
	t.hash = maphash.Comparable(traceSeed, [...]uint64{
		t.hash, uint64(e.at), uint64(node), maphash.String(traceSeed, format),
	})
	t.tail[t.count%len(t.tail)] = e
	t.count++
	if t.show != nil {
		t.show(e.String())
	}
}

func (t *trace) last() string {
	var b strings.Builder
	for i := max(t.count-len(t.tail), 0); i < t.count; i++ {
		fmt.Fprintln(&b, t.tail[i%len(t.tail)])
	}
	return b.String()
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }
