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

	"dfs/internal/devcluster"
	"dfs/internal/ids"
	"dfs/internal/node"
	"dfs/tests/testenv"
)

// network is a bridge with a network namespace for each node of a cluster, all of it made by the test.
type network struct {
	t     testing.TB
	name  string // begins the names of all that is made
	nodes int
}

func (w *network) space(n int) string { return fmt.Sprint(w.name, "n", n) }
func (w *network) port(n int) string  { return fmt.Sprint(w.name, "p", n) }
func address(n int) string            { return fmt.Sprint("10.177.0.", n) }

// nowhere is the link address of nobody.
const nowhere = "02:00:00:00:00:ff"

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

// newNetwork skips the test where namespaces cannot be made. Everything is taken away with the test (F6).
func newNetwork(t testing.TB, nodes int) *network {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "making network namespaces takes root")
	}
	for _, tool := range []string{"ip", "nsenter"} {
		if _, err := exec.LookPath(tool); err != nil {
			testenv.Unavailable(t, "no %s here: apt-get install iproute2 util-linux", tool)
		}
	}
	w := &network{t, fmt.Sprintf("d%06x", rand.Uint32N(1<<24)), nodes}
	if err := w.try("netns", "add", w.space(1)); err != nil {
		testenv.Unavailable(t, "network namespaces cannot be made here: %v", err)
	}
	t.Cleanup(func() {
		for n := 1; n <= nodes; n++ {
			w.try("link", "del", w.port(n)) // with its other end
			if err := w.try("netns", "del", w.space(n)); err != nil {
				t.Errorf("F6: %v", err)
			}
		}
		w.try("link", "del", w.name)
	})
	for n := 2; n <= nodes; n++ {
		w.must("netns add " + w.space(n))
	}
	if err := w.try("link", "add", w.name, "type", "bridge"); err != nil {
		testenv.Unavailable(t, "a bridge cannot be made here: %v", err)
	}
	for n := 1; n <= nodes; n++ {
		w.must(fmt.Sprintf("link add %s type veth peer name eth0 netns %s", w.port(n), w.space(n)))
		w.must(fmt.Sprintf("link set %s master %s up", w.port(n), w.name))
		w.must(fmt.Sprintf("-n %s addr add %s/24 dev eth0", w.space(n), address(n)))
		w.must(fmt.Sprintf("-n %s link set lo up", w.space(n)))
		w.must(fmt.Sprintf("-n %s link set eth0 up", w.space(n)))
	}
	w.must(fmt.Sprintf("link set %s up", w.name))
	return w
}

// lose has all that one node sends to another lost, without anyone being told.
func (w *network) lose(from, to int) {
	w.t.Helper()
	w.must(fmt.Sprintf("-n %s neigh replace %s lladdr %s dev eth0 nud permanent", w.space(from), address(to), nowhere))
}

// cut loses everything between node a and the others, both ways.
func (w *network) cut(a int, others ...int) {
	w.t.Helper()
	for _, b := range others {
		w.lose(a, b)
		w.lose(b, a)
	}
}

// heal ends all losses.
func (w *network) heal() {
	for a := 1; a <= w.nodes; a++ {
		for b := 1; b <= w.nodes; b++ {
			if a != b {
				w.try("-n", w.space(a), "neigh", "del", address(b), "dev", "eth0")
			}
		}
	}
}

// limit gives every node a link of so many megabits a second each way.
func (w *network) limit(mbits int) {
	w.t.Helper()
	testenv.NeedPrograms(w.t, "tc")
	// Of each link both ends send through a token bucket, which lets through what a queue of 50 ms smooths.
	shape := fmt.Sprintf("root tbf rate %dmbit burst 64kb latency 50ms", mbits)
	for n := 1; n <= w.nodes; n++ {
		for _, line := range []string{"-n " + w.space(n) + " qdisc add dev eth0 " + shape, "qdisc add dev " + w.port(n) + " " + shape} {
			if out, err := exec.Command("tc", strings.Fields(line)...).CombinedOutput(); err != nil {
				w.t.Fatalf("tc %s: %v: %s", line, err, out)
			}
		}
	}
}

// startIn makes a cluster whose nodes are each in a namespace of the network, with settings that all have.
func startIn(t testing.TB, w *network, settings func(*node.Config)) *cluster {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "cluster")
	peers := map[string]string{}
	for n := 1; n <= w.nodes; n++ {
		peers[fmt.Sprint(n)] = address(n) + ":7940"
	}
	for n := 1; n <= w.nodes; n++ {
		base := filepath.Join(dir, fmt.Sprint("node", n))
		config := node.Config{
			Cluster: "faults", ID: ids.NodeID(n), Listen: address(n) + ":7940", Peers: peers, Insecure: true,
			Data: filepath.Join(base, "data"), Mount: filepath.Join(dir, fmt.Sprint("mnt", n)),
		}
		settings(&config)
		text, err := config.Encode()
		if err == nil {
			err = os.MkdirAll(base, 0o700)
		}
		if err == nil {
			err = os.WriteFile(filepath.Join(base, "node.toml"), text, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	dev, err := devcluster.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	// The program is told its namespace by the name of its node's configuration.
	script := filepath.Join(t.TempDir(), "dfs")
	text := fmt.Sprintf("#!/bin/sh\nn=${3%%/node.toml}\nexec nsenter --net=/run/netns/%sn${n##*node} %s \"$@\"\n", w.name, binary)
	if err := os.WriteFile(script, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
	c := &cluster{t, dev, script}
	c.endWithTest()
	// Ports are free in the namespaces; that they cannot be bound here must not have them assigned anew.
	for n := 1; n <= w.nodes; n++ {
		c.begin(n)
	}
	for n := 1; n <= w.nodes; n++ {
		c.awaitMembers(n, w.nodes)
	}
	return c
}

// begin starts a node of a network without waiting for it.
func (c *cluster) begin(n int) {
	c.t.Helper()
	m := c.Nodes[n-1]
	log, err := os.Create(m.LogPath())
	if err == nil {
		err = os.MkdirAll(m.Config.Mount, 0o755)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command(c.program, "node", "--config", m.ConfigPath())
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	go cmd.Wait()
}
