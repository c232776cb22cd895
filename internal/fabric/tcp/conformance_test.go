package tcp

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/fabric/fabrictest"
	"dfs/internal/leaf/ids"
)

// wrappedConn hides a connection's socket, as TLS does.
type wrappedConn struct{ net.Conn }

func wrapConn(_ context.Context, nc net.Conn, _ ids.NodeID) (net.Conn, error) {
	return wrappedConn{nc}, nil
}

// startCluster starts n fabrics on loopback. edit may change each node's configuration.
func startCluster(t testing.TB, n int, edit func(cfg *Config)) map[ids.NodeID]*Fabric {
	t.Helper()
	addrs, listeners := map[ids.NodeID]string{}, map[ids.NodeID]net.Listener{}
	for id := ids.NodeID(1); id <= ids.NodeID(n); id++ {
		l, err := Listen("127.0.0.1:0")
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
		cfg := Config{Self: id, Peers: peers, Listener: l, RetryMin: time.Millisecond, RetryMax: 20 * time.Millisecond}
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

// breakLink fails f's connection to a peer.
func breakLink(f *Fabric, peer ids.NodeID) {
	p := f.peer(peer)
	p.mu.Lock()
	c := p.conn
	p.mu.Unlock()
	if c != nil {
		c.fail(errors.New("broken by the test"))
	}
}

// testNet adapts this package to the conformance suite, injecting faults through internal state.
func testNet(edit func(cfg *Config)) fabrictest.Open {
	return func(t *testing.T, n int, events func(ids.NodeID) fabric.Events) *fabrictest.Net {
		all := startCluster(t, n, func(cfg *Config) {
			cfg.Events = events(cfg.Self)
			edit(cfg)
		})
		tn := &fabrictest.Net{Nodes: map[ids.NodeID]fabric.Fabric{}}
		for id, f := range all {
			tn.Nodes[id] = f
		}
		tn.Break = func(a, b ids.NodeID) { breakLink(all[a], b) }
		tn.Stall = func(id ids.NodeID) func() {
			all[id].regions.mu.Lock() // blocks the node's readers
			return all[id].regions.mu.Unlock
		}
		return tn
	}
}

func TestConformance(t *testing.T) {
	t.Run("unix", func(t *testing.T) { fabrictest.Run(t, testNet(func(*Config) {})) })
	t.Run("TCP", func(t *testing.T) { fabrictest.Run(t, testNet(forceTCP)) })
}

// forceTCP bypasses the Unix socket, as if the nodes were on different machines.
func forceTCP(cfg *Config) {
	cfg.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "tcp", address)
	}
}
