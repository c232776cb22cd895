package faults

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/tests/testenv"
)

var roundCount = flag.Int("rounds", 6, "number of faults that TestGroupsUnderFaults injects")

// The cluster of TestGroupsUnderFaults.
const groupNodes, groupClients = 7, 2

func startGroups(t *testing.T) *cluster { return startWithClients(t, groupNodes, groupClients) }

func startWithClients(t *testing.T, nodes, clients int) *cluster {
	o := devcluster.Options{Nodes: nodes}
	dev, err := devcluster.Create(filepath.Join(t.TempDir(), "cluster"), o)
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, Cluster: dev, program: binary}
	if err := dev.AddClients(clients); err != nil {
		t.Fatal(err)
	}
	c.registerCleanup()
	c.restart(upTo(nodes + clients)...) // the first round begins while the groups form
	return c
}

// upTo returns the numbers from 1 to n.
func upTo(n int) (all []int) {
	for i := range n {
		all = append(all, i+1)
	}
	return all
}

// FT1, FT2, FT4: seven nodes in several groups and two clients stay linearizable and lose nothing while
// one or two mounts are killed or paused, also during a change of the replica count. Every third
// round kills three or all of the nodes, which may lose unsynced writes.
func TestGroupsUnderFaults(t *testing.T) {
	c, rng := startGroups(t), testenv.Rand(t)
	files := map[string]string{}
	c.checkGrowth()
	for round := range *roundCount {
		log := fmt.Sprint("log", round)
		ledgers := c.startLedgers(log, rng)
		if round%2 == 1 {
			ask(c, control.SetReplicas, control.ReplicasRequest{Count: 4 - round/2%2})
		}
		if round%3 == 2 {
			c.killMany(ledgers, []int{3, groupNodes}[round/3%2], rng)
		} else {
			c.checkHistory(round, len(c.All()), rng, func(h *history) string { return h.disturb(ledgers, rng) })
		}
		for _, l := range ledgers {
			if l.survived {
				l.finish()
			} else {
				l.kill()
			}
		}
		files[log] = c.readFile(1, log)
		checkLedgers(t, 1, files[log], ledgers)
		for name, want := range files {
			if mount := 1 + rng.IntN(len(c.All())); c.readFile(mount, name) != want {
				t.Errorf("FT1: %s differs on mount %d", name, mount)
			}
		}
		if t.Failed() {
			t.Fatalf("round %d", round)
		}
		c.checkGrowth()
	}
}

// startLedgers starts appenders to one new file on three nodes and a client.
func (c *cluster) startLedgers(log string, rng *rand.Rand) (ledgers []*ledger) {
	for _, n := range append(rng.Perm(groupNodes)[:3], groupNodes+rng.IntN(groupClients)) {
		ledgers = append(ledgers, c.startAppender(n+1, log))
	}
	awaitProgress(c.t, "to start", ledgers)
	return ledgers
}

// disturb kills or pauses one or two mounts. The other writers must continue meanwhile.
func (h *history) disturb(ledgers []*ledger, rng *rand.Rand) string {
	c := h.c
	var victims []int
	for _, n := range rng.Perm(len(c.All()))[:1+rng.IntN(2)] {
		victims = append(victims, n+1)
	}
	others := slices.DeleteFunc(slices.Clone(ledgers), func(l *ledger) bool { return slices.Contains(victims, l.node) })
	if rng.IntN(3) == 0 {
		for _, n := range victims {
			c.signal(n, unix.SIGSTOP)
		}
		time.Sleep(failureTimeout / 2)
		awaitProgress(c.t, fmt.Sprint("to continue without the paused ", victims), others)
		for _, n := range victims {
			c.signal(n, unix.SIGCONT)
		}
		return fmt.Sprintf("mounts %v paused", victims)
	}
	for _, l := range ledgers {
		l.survived = slices.Contains(others, l)
	}
	for _, n := range victims {
		h.serving[n].Store(false)
	}
	c.kill(victims...)
	awaitProgress(c.t, fmt.Sprint("to continue without ", victims), others)
	c.restart(victims...)
	for _, n := range victims {
		h.serving[n].Store(true)
	}
	return fmt.Sprintf("mounts %v killed and restarted", victims)
}

// killMany kills and restarts enough nodes to stop a whole group. Any mount may be fenced by that.
func (c *cluster) killMany(ledgers []*ledger, count int, rng *rand.Rand) {
	victims := upTo(groupNodes)
	rng.Shuffle(len(victims), func(i, j int) { victims[i], victims[j] = victims[j], victims[i] })
	victims = victims[:count]
	c.t.Logf("killing %v", victims)
	c.kill(victims...)
	c.restart(victims...)
	for _, l := range ledgers {
		l.survived = false
		l.kill()
	}
	p := spawn(c.t, "calls")
	defer p.kill()
	for n := range len(c.All()) { // a mount that can write has checked all that it saw before
		waitFor(c.t, fmt.Sprint("mount ", n+1, " to serve"), func() bool {
			return p.do(call{Op: "create", Path: c.path(n+1, fmt.Sprint("probe", rng.Uint64()))}).ok()
		})
	}
}
