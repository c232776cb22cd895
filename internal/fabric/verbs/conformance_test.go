package verbs

import (
	"errors"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/fabric/fabrictest"
	"dfs/internal/fabric/tcp"
	"dfs/internal/leaf/ids"
)

// startCluster starts n fabrics on loopback. edit may change each node's configuration.
func startCluster(t testing.TB, n int, edit func(cfg *Config)) map[ids.NodeID]*Fabric {
	t.Helper()
	addrs, listeners := map[ids.NodeID]string{}, map[ids.NodeID]net.Listener{}
	for id := ids.NodeID(1); id <= ids.NodeID(n); id++ {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		listeners[id], addrs[id] = l, l.Addr().String()
	}
	all := map[ids.NodeID]*Fabric{}
	for id, l := range listeners {
		peers := map[ids.NodeID]string{}
		for other, addr := range addrs {
			if other != id {
				peers[other] = addr
			}
		}
		cfg := Config{TCP: tcp.Config{
			Self: id, Peers: peers, Listener: l, RetryMin: time.Millisecond, RetryMax: 20 * time.Millisecond,
		}}
		edit(&cfg)
		f, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		all[id] = f
	}
	for _, f := range all {
		f.Start()
		t.Cleanup(func() { _ = f.Close() })
	}
	return all
}

// inMemory returns a function that gives each node a fake adapter on a shared memNetwork.
func inMemory() func(cfg *Config) {
	return (&memNetwork{pairs: map[uint32]*memPair{}}).use
}

func (a *memNetwork) use(cfg *Config) {
	dev := &memDevice{net: a}
	cfg.find = func(Config) (device, error) { return dev, nil }
	cfg.Mode = Required
}

// testNet adapts this package to the conformance suite, injecting faults through internal state.
func testNet(edit func() func(cfg *Config)) fabrictest.Open {
	return func(t *testing.T, n int, events func(ids.NodeID) fabric.Events) *fabrictest.Net {
		more := edit()
		all := startCluster(t, n, func(cfg *Config) {
			cfg.TCP.Events = events(cfg.TCP.Self)
			more(cfg)
		})
		tn := &fabrictest.Net{Nodes: map[ids.NodeID]fabric.Fabric{}}
		for id, f := range all {
			tn.Nodes[id] = f
		}
		tn.Break = func(a, b ids.NodeID) { all[a].disconnect(all[a].peer(b), errors.New("broken by the test")) }
		tn.Stall = func(id ids.NodeID) func() {
			for _, p := range *all[id].peers.Load() {
				p.mu.Lock() // blocks the node's readers
			}
			return sync.OnceFunc(func() {
				for _, p := range *all[id].peers.Load() {
					p.mu.Unlock()
				}
			})
		}
		return tn
	}
}

// The conformance suite passes on fake adapters. The Small variant uses tiny queues to exercise
// flow control.
func TestConformance(t *testing.T) {
	fabrictest.Run(t, testNet(inMemory))
}

func TestConformanceSmall(t *testing.T) {
	fabrictest.Run(t, testNet(func() func(*Config) {
		adapters := inMemory()
		return func(cfg *Config) {
			adapters(cfg)
			cfg.sizes = queueSizes{
				sends: 4 * reservedSendSlots, receives: minReceives + 4, portion: minPortion, stage: 8 << 10,
			}
		}
	}))
}

// The conformance suite passes when words must be sent by SEND, because the adapters tear words or,
// like iWARP, reorder writes.
func TestConformanceUnorderedAdapter(t *testing.T) {
	small := queueSizes{sends: 4 * reservedSendSlots, receives: minReceives + 4, portion: minPortion, stage: 8 << 10}
	for _, c := range []struct {
		name  string
		iwarp bool
		sizes queueSizes
	}{{"torn words", false, small}, {"iWARP", true, queueSizes{}}, {"iWARP, small", true, small}} {
		t.Run(c.name, func(t *testing.T) {
			fabrictest.Run(t, testNet(func() func(*Config) {
				network := &memNetwork{pairs: map[uint32]*memPair{}, tearsWords: true, iwarp: c.iwarp}
				return func(cfg *Config) {
					network.use(cfg)
					cfg.sizes = c.sizes
				}
			}))
		})
	}
}

// The conformance suite passes when links fall back to TCP.
func TestConformanceOff(t *testing.T) {
	fabrictest.Run(t, testNet(func() func(*Config) {
		adapters := inMemory()
		return func(cfg *Config) {
			adapters(cfg)
			cfg.Mode = Auto
			if cfg.TCP.Self == 1 {
				cfg.Mode = Off
			}
		}
	}))
}

// The conformance suite passes on a real adapter. "make lab" runs this on software RDMA.
func TestConformanceDevice(t *testing.T) {
	name := os.Getenv("DFS_VERBS")
	if name == "" {
		t.Skip("DFS_VERBS is not set")
	}
	fabrictest.Run(t, testNet(func() func(*Config) {
		return func(cfg *Config) { cfg.Mode, cfg.Device = Required, name }
	}))
}
