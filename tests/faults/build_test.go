package faults

import (
	"flag"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

var partitionCount = flag.Int("partitions", 4, "number of partitions in TestBuildDuringPartitions")

// deployIn starts a client in the last namespace of w, and a node in each of the others.
func deployIn(t *testing.T, w *network) *cluster {
	c := startNodesIn(t, w, w.nodes-1, noSettings)
	if err := c.AddClients(1); err != nil {
		t.Fatal(err)
	}
	client := c.Clients[0]
	token := ask(c, control.CreateClientToken, control.ClientTokenRequest{Lifetime: time.Hour}).Token
	c.launchWith(client, "mount", "--foreground", "--data", client.Config.Data, token, client.Config.Mount)
	waitFor(t, "the client to serve", func() bool { s := client.State(t.Context()); return s.Serving() })
	return c
}

// A client of five nodes unpacks and builds a source tree, again and again, while links fail and two
// nodes append to a file. No call fails, and afterwards every mount has the same files (FT1, FT8).
func TestBuildDuringPartitions(t *testing.T) {
	const nodes = 5
	w, rng := newNetwork(t, nodes+1), testenv.Rand(t)
	c := deployIn(t, w)
	t.Cleanup(w.heal)
	settle := func(what string) {
		c.awaitLayout(what, 3, func(holders []ids.NodeID) bool { return len(holders) == nodes })
	}
	settle("all nodes to hold data")
	const list = `cd "$0"; find . -type f -print0 | sort -z | xargs -0 sha256sum`
	archive := filepath.Join(t.TempDir(), "source.tar")
	shell(t, `tar -C ../.. -cf "$0" go.mod go.sum docs internal multicast namespace nvm sst versionlog views`, archive)
	want := shell(t, `tar -C "$0" -xf "$1"; `+list, t.TempDir(), archive)

	stop, built := make(chan struct{}), make(chan error, 1)
	trees := 0
	go func() {
		for ; ; trees++ {
			_, err := tryShell(`cd "$0"; mkdir -p "$1/src" "$1/tmp"; cd "$1/src"; tar -xf "$2"
				GOTMPDIR=$PWD/../tmp go build -buildvcs=false -o ../views.a ./views; sync ../views.a`,
				c.path(nodes+1), strconv.Itoa(trees), archive)
			select {
			case <-stop:
			default:
				if err == nil {
					continue
				}
			}
			built <- err
			return
		}
	}()
	ledgers := []*ledger{c.startAppender(1, "log"), c.startAppender(2, "log")}
	c.checkGrowth()
	for round := range *partitionCount {
		if round%2 == 0 {
			c.forceTakeover(w, rng)
		} else {
			w.failRandomLinks(rng)
		}
		w.heal()
		settle("the partition to heal")
		c.checkGrowth()
	}
	close(stop)
	if err := <-built; err != nil {
		t.Fatal(err)
	}
	for _, l := range ledgers {
		l.finish()
	}

	for tree := range trees + 1 {
		if got := shell(t, list, c.path(nodes+1, strconv.Itoa(tree), "src")); got != want {
			t.Errorf("FT1: tree %d differs from the archive", tree)
		}
	}
	onClient := shell(t, list, c.path(nodes+1))
	for n := 1; n <= nodes; n++ {
		checkLedgers(t, n, c.readFile(n, "log"), ledgers)
		if shell(t, list, c.path(n)) != onClient {
			t.Errorf("FT1: the files on node %d differ from those on the client", n)
		}
		if log, err := os.ReadFile(c.Nodes[n-1].LogPath()); err != nil || strings.Contains(string(log), "rebuilding") {
			t.Errorf("node %d has discarded a replica: %v", n, err)
		}
	}
}

// forceTakeover lets two replicas of the namespace decide a view change that they cannot register,
// while the third takes the group over.
func (c *cluster) forceTakeover(w *network, rng *rand.Rand) {
	groups := c.wholeStatus().Groups
	replicas := groups[slices.IndexFunc(groups, func(g control.Group) bool { return g.Namespace })].Nodes
	order := rng.Perm(len(replicas))
	alone, pair := int(replicas[order[0]]), []int{int(replicas[order[1]]), int(replicas[order[2]])}
	c.t.Logf("cutting %d from %d, and then %v from the rest", alone, pair[0], pair)
	w.isolate(alone, pair[0])
	time.Sleep(time.Duration(rng.Int64N(int64(failureTimeout))))
	rest := slices.DeleteFunc(upTo(w.nodes), func(n int) bool { return slices.Contains(pair, n) })
	w.isolate(pair[0], rest...)
	w.isolate(pair[1], rest...)
	time.Sleep(3 * failureTimeout)
}

// failRandomLinks drops the traffic of more and more links, each in one direction.
func (w *network) failRandomLinks(rng *rand.Rand) {
	for range 8 {
		pair := rng.Perm(w.nodes)
		w.t.Logf("dropping from %d to %d", pair[0]+1, pair[1]+1)
		w.drop(pair[0]+1, pair[1]+1)
		time.Sleep(time.Duration(rng.Int64N(int64(failureTimeout))))
	}
}
