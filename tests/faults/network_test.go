package faults

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"dfs/internal/cli/devcluster"
	"dfs/internal/node"
	"dfs/tests/testenv"
)

// network is a private bridge with one network namespace per node.
type network struct {
	t     testing.TB
	name  string // prefix of all interface and namespace names
	nodes int
}

func (w *network) netns(n int) string { return fmt.Sprint(w.name, "n", n) }
func (w *network) port(n int) string  { return fmt.Sprint(w.name, "p", n) }
func address(n int) string            { return fmt.Sprint("10.177.0.", n) }

// blackholeMAC is a MAC address that no interface has.
const blackholeMAC = "02:00:00:00:00:ff"

func (w *network) try(args ...string) error {
	var stderr bytes.Buffer
	cmd := exec.Command("ip", args...)
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("ip %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return nil
}

func (w *network) must(line string) {
	w.t.Helper()
	if err := w.try(strings.Fields(line)...); err != nil {
		w.t.Fatal(err)
	}
}

// newNetwork creates a network that is removed when the test ends (FT6). It skips the test if
// network namespaces are unavailable.
func newNetwork(t testing.TB, nodes int) *network {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "creating network namespaces requires root")
	}
	for _, tool := range []string{"ip", "nsenter"} {
		if _, err := exec.LookPath(tool); err != nil {
			testenv.Unavailable(t, "%s not found: apt-get install iproute2 util-linux", tool)
		}
	}
	w := &network{t, fmt.Sprintf("d%06x", rand.Uint32N(1<<24)), nodes}
	if err := w.try("netns", "add", w.netns(1)); err != nil {
		testenv.Unavailable(t, "cannot create network namespaces: %v", err)
	}
	t.Cleanup(func() {
		for n := 1; n <= nodes; n++ {
			w.try("link", "del", w.port(n)) // also deletes the veth peer
			if err := w.try("netns", "del", w.netns(n)); err != nil {
				t.Errorf("FT6: %v", err)
			}
		}
		w.try("link", "del", w.name)
	})
	for n := 2; n <= nodes; n++ {
		w.must("netns add " + w.netns(n))
	}
	if err := w.try("link", "add", w.name, "type", "bridge"); err != nil {
		testenv.Unavailable(t, "cannot create a bridge: %v", err)
	}
	for n := 1; n <= nodes; n++ {
		w.must(fmt.Sprintf("link add %s type veth peer name eth0 netns %s", w.port(n), w.netns(n)))
		w.must(fmt.Sprintf("link set %s master %s up", w.port(n), w.name))
		w.must(fmt.Sprintf("-n %s addr add %s/24 dev eth0", w.netns(n), address(n)))
		w.must(fmt.Sprintf("-n %s link set lo up", w.netns(n)))
		w.must(fmt.Sprintf("-n %s link set eth0 up", w.netns(n)))
	}
	w.must(fmt.Sprintf("link set %s up", w.name))
	return w
}

// drop silently discards all packets from one node to another.
func (w *network) drop(from, to int) {
	w.t.Helper()
	w.must(fmt.Sprintf("-n %s neigh replace %s lladdr %s dev eth0 nud permanent",
		w.netns(from), address(to), blackholeMAC))
}

// isolate drops all packets between node a and the others, in both directions.
func (w *network) isolate(a int, others ...int) {
	w.t.Helper()
	for _, b := range others {
		w.drop(a, b)
		w.drop(b, a)
	}
}

// unplug drops all packets of a node from one instant on, until plug.
func (w *network) unplug(n int) { w.must("link set " + w.port(n) + " nomaster") }

func (w *network) plug(n int) { w.must("link set " + w.port(n) + " master " + w.name) }

// heal restores full connectivity.
func (w *network) heal() {
	for a := 1; a <= w.nodes; a++ {
		for b := 1; b <= w.nodes; b++ {
			if a != b {
				w.try("-n", w.netns(a), "neigh", "del", address(b), "dev", "eth0")
			}
		}
	}
}

// limit caps every node's link at mbits Mbit/s in each direction.
func (w *network) limit(mbits int) {
	w.t.Helper()
	for n := 1; n <= w.nodes; n++ {
		w.limitNode(n, mbits)
	}
}

// limitNode is like limit, for node n alone.
func (w *network) limitNode(n, mbits int) {
	w.t.Helper()
	testenv.NeedPrograms(w.t, "tc")
	// Both ends of the link send through a token bucket with a 50 ms queue.
	shape := fmt.Sprintf("root tbf rate %dmbit burst 64kb latency 50ms", mbits)
	for _, line := range []string{"-n " + w.netns(n) + " qdisc add dev eth0 " + shape,
		"qdisc add dev " + w.port(n) + " " + shape} {
		if out, err := exec.Command("tc", strings.Fields(line)...).CombinedOutput(); err != nil {
			w.t.Fatalf("tc %s: %v: %s", line, err, out)
		}
	}
}

// unlimitNode undoes limitNode.
func (w *network) unlimitNode(n int) {
	w.t.Helper()
	shell(w.t, `tc -n "$0" qdisc del dev eth0 root; tc qdisc del dev "$1" root`, w.netns(n), w.port(n))
}

// startIn starts a cluster with one node in each namespace of w. It applies settings to every
// node's configuration.
func startIn(t testing.TB, w *network, settings func(*node.Config)) *cluster {
	t.Helper()
	return startNodesIn(t, w, w.nodes, settings)
}

// startNodesIn is startIn for the first few namespaces.
func startNodesIn(t testing.TB, w *network, nodes int, settings func(*node.Config)) *cluster {
	t.Helper()
	configure := func(c *node.Config) {
		c.Listen = address(int(c.ID)) + ":7940"
		settings(c)
	}
	o := devcluster.Options{Nodes: nodes, Configure: configure}
	dev, err := devcluster.Create(filepath.Join(t.TempDir(), "cluster"), o)
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, Cluster: dev, program: w.wrapper()}
	c.registerCleanup()
	c.restart(upTo(nodes)...)
	return c
}

// wrapper returns a script that runs the binary in the namespace of a node. It derives that from its
// working directory, which must be the node's. A client uses the last namespace.
func (w *network) wrapper() string {
	script := filepath.Join(w.t.TempDir(), "dfs")
	text := fmt.Sprintf(`#!/bin/sh
case ${PWD##*/} in node*) n=${PWD##*/node} ;; *) n=%d ;; esac
exec nsenter --net=/run/netns/%sn$n %s "$@"
`, w.nodes, w.name, binary)
	if err := os.WriteFile(script, []byte(text), 0o700); err != nil {
		w.t.Fatal(err)
	}
	return script
}

// launch starts node n without waiting for it to serve.
func (c *cluster) launch(n int) {
	c.t.Helper()
	c.launchWith(c.Nodes[n-1], "node", "--config", c.Nodes[n-1].ConfigPath())
}

// launchWith starts the process of a node or a client, and returns once the cleanup would find it.
func (c *cluster) launchWith(m *devcluster.Node, args ...string) {
	c.t.Helper()
	log, err := os.Create(m.LogPath())
	if err == nil {
		err = os.MkdirAll(m.Config.Mount, 0o755)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command(c.program, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = m.Dir, log, log
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	go cmd.Wait()
	waitFor(c.t, fmt.Sprint(m, " to lock its data directory"), func() bool { return isRunning(m) })
}
