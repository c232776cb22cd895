package faults

import (
	"flag"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
	"dfs/internal/node"
	"dfs/internal/rpc"
)

var takeovers = flag.Int("takeovers", 1, "rounds of TestTakeover; every second one pauses the nodes")

// A majority of the cluster keeps serving when two of the three replicas of the namespace die or
// hang. No write is lost (FT1), and the replicas rejoin.
func TestTakeover(t *testing.T) {
	c := newSecure(t, func(*node.Config) {})
	for len(c.Nodes) < 5 {
		c.grow()
	}
	settled := func(holders []ids.NodeID) bool { return len(holders) == 5 }
	c.awaitLayout("all nodes to hold data", 3, settled)
	groups := ask(c.cluster, control.Describe, rpc.None{}).Groups
	replicas := groups[slices.IndexFunc(groups, func(g control.Group) bool { return g.Namespace })].Nodes
	a, b := int(replicas[1]), int(replicas[2])
	var ledgers []*ledger
	for n := 1; n <= 5; n++ {
		if n != a && n != b {
			ledgers = append(ledgers, c.startAppender(n, "log"))
		}
	}
	awaitProgress(t, "to start", ledgers)

	c.checkGrowth()
	for round := range *takeovers {
		if round%2 == 0 {
			c.kill(a, b)
			awaitProgress(t, "to continue after the crash", ledgers)
			c.restart(a, b)
		} else {
			c.signal(a, unix.SIGSTOP)
			c.signal(b, unix.SIGSTOP)
			awaitProgress(t, "to continue during the pause", ledgers)
			c.signal(a, unix.SIGCONT)
			c.signal(b, unix.SIGCONT)
		}
		c.awaitLayout("the replicas to rejoin", 3, settled)
		c.checkGrowth()
	}

	for _, l := range ledgers {
		l.finish()
	}
	for n := 1; n <= 5; n++ {
		checkLedgers(t, n, c.readFile(n, "log"), ledgers)
	}
}
