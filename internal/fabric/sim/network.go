package sim

import (
	"fmt"
	"hash/crc32"
	"maps"
	"math/bits"
	"math/rand/v2"
	"slices"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// Nanos is a virtual duration, or a time since the start of the simulation, in nanoseconds.
type Nanos = int64

// Config configures a Network. The zero value is valid.
type Config struct {
	// Seed determines all of the network's random choices.
	Seed uint64
	// Zero disables delays and the trace hash, so packets arrive in flush order. It is for
	// benchmarking code that uses the network.
	Zero bool
	// MinDelay and MaxDelay bound a packet's latency, except that one packet in 64 takes up to ten
	// times as long. The defaults are 5 us and 50 us.
	MinDelay, MaxDelay Nanos
	// MinRetry and MaxRetry bound the delay before reconnecting. The defaults are 1 ms and 20 ms.
	MinRetry, MaxRetry Nanos
	// Tear is the probability, from 0 to 1, that a packet arrives in pieces.
	Tear float64
	// Early is the probability per delivery, from 0 to 1, that some writes in flight land ahead of
	// it, as F1 allows.
	Early float64
}

func (c Config) withDefaults() Config {
	if c.MaxDelay == 0 {
		c.MinDelay = 5_000
		c.MaxDelay = 50_000
	}
	if c.MaxRetry == 0 {
		c.MinRetry = 1_000_000
		c.MaxRetry = 20_000_000
	}
	if c.MinDelay < 0 || c.MaxDelay < c.MinDelay || c.MinRetry < 0 || c.MaxRetry < c.MinRetry {
		panic(fmt.Sprintf("fabric/sim: delays must satisfy 0 <= min <= max: %+v", c))
	}
	return c
}

// Network is a simulated network. It and its endpoints must be used from a single goroutine.
type Network struct {
	cfg    Config
	rng    *rand.Rand
	now    Nanos
	events eventQueue
	nodes  map[ids.NodeID]*Endpoint
	paused map[ids.NodeID]bool
	links  map[pair]*link
	ports  map[ids.NodeID]*port // of the nodes that have rate limits
	conns  uint64               // connections made so far
	free   []*packet            // recycled packets
	hash   uint64
}

// pair identifies a link by its nodes, with a < b.
type pair struct{ a, b ids.NodeID }

// New returns a network with no nodes. It panics if cfg has an invalid delay range.
func New(cfg Config) *Network {
	return &Network{
		cfg: cfg.withDefaults(), rng: rand.New(rand.NewPCG(cfg.Seed, 0xfab)),
		nodes: map[ids.NodeID]*Endpoint{}, paused: map[ids.NodeID]bool{}, links: map[pair]*link{},
		ports: map[ids.NodeID]*port{},
	}
}

// Now returns the virtual time.
func (n *Network) Now() Nanos { return n.now }

// Next returns the time of the next event; ok is false if there is none.
func (n *Network) Next() (at Nanos, ok bool) {
	if len(n.events.heap) == 0 {
		return 0, false
	}
	return n.events.heap[0].at, true
}

// Step advances the time to the next event and runs it. It returns false if there is none.
func (n *Network) Step() bool {
	if len(n.events.heap) == 0 {
		return false
	}
	e := n.events.pop()
	n.now = e.at
	switch {
	case e.fn != nil:
		n.mix(1)
		e.fn()
	case e.in != nil:
		n.deliver(e.in)
	default:
		n.connect(e.link)
	}
	return true
}

// At schedules fn to run at the given time, or at the current time if that is later.
func (n *Network) At(at Nanos, fn func()) { n.schedule(event{at: max(at, n.now), fn: fn}) }

// Hash returns the trace hash, which covers all events so far. Equal runs have equal hashes.
func (n *Network) Hash() uint64 { return n.hash }

// Note mixes v into the trace hash, so that the determinism check also covers the simulator's
// state.
func (n *Network) Note(v uint64) { n.mix(v) }

// Endpoint starts a node, or restarts it after Crash or Close, with no registered regions and empty
// inboxes. It panics if the node is already running.
func (n *Network) Endpoint(id ids.NodeID, events fabric.Events) *Endpoint {
	if n.nodes[id] != nil {
		panic(fmt.Sprintf("fabric/sim: node %d is already running", id))
	}
	ep := &Endpoint{
		net: n, id: id, events: events,
		regions: map[fabric.RegionID][]byte{}, ends: map[ids.NodeID]*linkEnd{},
	}
	for _, peer := range n.runningNodes() {
		l := n.link(id, peer)
		if l == nil {
			l = newLink(id, peer)
			n.links[l.pair] = l
		}
		near := l.end(id)
		near.owner = ep
		ep.ends[peer] = near
		far := l.end(peer)
		n.nodes[peer].ends[id] = far
		far.owner = n.nodes[peer]
	}
	n.nodes[id] = ep
	for _, peer := range n.runningNodes() {
		if peer != id {
			n.maybeConnect(n.link(id, peer))
		}
	}
	return ep
}

// runningNodes returns the IDs of the running nodes, sorted so that map order cannot affect a run.
func (n *Network) runningNodes() []ids.NodeID { return slices.Sorted(maps.Keys(n.nodes)) }

func (n *Network) link(a, b ids.NodeID) *link { return n.links[pair{min(a, b), max(a, b)}] }

// delay returns a random packet latency.
func (n *Network) delay() Nanos {
	if n.cfg.Zero {
		return 0
	}
	d := n.between(n.cfg.MinDelay, n.cfg.MaxDelay)
	if n.rng.IntN(64) == 0 {
		d *= 1 + n.rng.Int64N(10)
	}
	return d
}

func (n *Network) between(low, high Nanos) Nanos { return low + n.rng.Int64N(high-low+1) }

// mix adds v and the current time to the trace hash.
func (n *Network) mix(v uint64) {
	if !n.cfg.Zero {
		n.hash = (bits.RotateLeft64(n.hash, 5) ^ v ^ uint64(n.now)<<20) * 0x9e3779b97f4a7c15
	}
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (n *Network) mixBytes(p []byte) {
	if !n.cfg.Zero {
		n.mix(uint64(len(p))<<32 | uint64(crc32.Checksum(p, castagnoli)))
	}
}

func (n *Network) schedule(e event) { n.events.push(e) }
