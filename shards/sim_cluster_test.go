package shards

import (
	"testing"
	"time"

	"dfs/internal/fabric/sim"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/shards/arbiter"
	"dfs/versionlog"
	"dfs/views"
)

// A simCluster runs engines with real logs on a simulated network. The test can prepare or alter
// their storage in ways that no healthy cluster would.
type simCluster struct {
	t          *testing.T
	net        *sim.Network
	replicas   map[ids.NodeID]*simReplica
	arbitrated bool // every view and trim is confirmed at once
}

type simReplica struct {
	*Node // nil unless it is running
	cfg   Config
	dir   *nvmtest.CrashableDir
	log   *versionlog.Log
}

func newSimCluster(t *testing.T, size ids.NodeID) *simCluster {
	c := &simCluster{t: t, net: sim.New(sim.Config{Seed: 1}), replicas: map[ids.NodeID]*simReplica{}}
	var nodes []views.Peer
	for id := range size {
		nodes = append(nodes, views.Peer{Node: id + 1})
	}
	for _, p := range nodes {
		r := &simReplica{dir: nvmtest.NewCrashableDir()}
		r.cfg = Config{
			Self: views.Member{Node: p.Node}, Nodes: nodes, Machine: fsmachine.Machine{}, Shards: 1, RingBytes: 1 << 20,
			Index:     index.New(index.NewMem(), index.Config{}),
			SaveState: func(s views.PersistentState) error { r.cfg.ViewState = s; return nil },
			Sync:      func() { r.Synced(r.log.Sync()) }, Work: func(fn func()) { fn() },
			Physical: func() hlc.Timestamp { return hlc.Timestamp(time.Hour + c.now()) }, Monotonic: c.now,
		}
		c.replicas[p.Node] = r
		c.openLog(r)
	}
	return c
}

func (c *simCluster) now() time.Duration { return time.Duration(c.net.Now()) }

func (r *simReplica) logConfig() versionlog.Config {
	return versionlog.Config{Dir: r.dir, SegmentSize: versionlog.MinSegmentSize}
}

func (c *simCluster) openLog(r *simReplica) {
	var err error
	if r.log, err = versionlog.Open(r.logConfig()); err != nil {
		c.t.Fatal(err)
	}
	r.cfg.Log = r.log
}

// start starts a new incarnation of each of the given nodes.
func (c *simCluster) start(nodes ...ids.NodeID) {
	c.t.Helper()
	for _, id := range nodes {
		r := c.replicas[id]
		if r.Node != nil {
			c.net.Crash(id)
		}
		r.cfg.Self.Incarnation++
		if c.arbitrated {
			r.cfg.OnStanding = func(s arbiter.Standing) {
				switch s.Phase {
				case arbiter.Unconfirmed:
					r.arbitration.Confirm(s.View.ID)
				case arbiter.Ending:
					r.arbitration.ConfirmTrim(s.View.ID)
				}
			}
		}
		var err error
		if r.Node, err = New(r.cfg); err != nil {
			c.t.Fatal(err)
		}
		r.Start(c.net.Endpoint(id, r.Events()))
	}
}

// runUntil steps the network and the nodes until done reports true.
func (c *simCluster) runUntil(what string, done func() bool) {
	c.t.Helper()
	for deadline := c.now() + 3*time.Minute; !done(); {
		if c.now() > deadline {
			c.t.Fatal("timed out waiting for", what)
		}
		slept := false
		c.net.At(c.net.Now()+sim.Nanos(2*time.Millisecond), func() { slept = true })
		for !slept {
			c.net.Step()
		}
		for id := range ids.NodeID(len(c.replicas)) {
			if r := c.replicas[id+1]; r.Node != nil {
				r.Step()
			}
		}
	}
}

// awaitView waits until the given nodes are in an open view without others.
func (c *simCluster) awaitView(nodes ...ids.NodeID) {
	c.t.Helper()
	c.runUntil("a view", func() bool {
		for _, id := range nodes {
			r := c.replicas[id]
			if r.Err() != nil {
				c.t.Fatalf("node %d stopped: %v", id, r.Err())
			}
			if !r.lease.valid() || !r.view.isOpen() || len(r.view.Members) != len(nodes) {
				return false
			}
		}
		return true
	})
}
