package shards

import (
	"errors"
	"slices"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

func newOpenCluster(t *testing.T, nodes ...ids.NodeID) *simCluster {
	c := newSimCluster(t, ids.NodeID(len(nodes)))
	c.arbitrated = true
	c.start(nodes...)
	c.awaitView(nodes...)
	return c
}

// awaitLeft waits until the given nodes have stopped with ErrLeft. It calls then for each at that moment.
func (c *simCluster) awaitLeft(then func(ids.NodeID), nodes ...ids.NodeID) {
	c.t.Helper()
	c.runUntil("the nodes to leave", func() bool {
		nodes = slices.DeleteFunc(nodes, func(id ids.NodeID) bool {
			err := c.replicas[id].Err()
			if err == nil {
				return false
			}
			if !errors.Is(err, ErrLeft) {
				c.t.Fatalf("node %d stopped: %v", id, err)
			}
			then(id)
			return true
		})
		return len(nodes) == 0
	})
}

func (c *simCluster) kill(id ids.NodeID) {
	c.net.Crash(id)
	c.replicas[id].Node = nil
}

// G23: two members leave just after the third has failed. They keep the operation that both have acknowledged.
func TestLeaveKeepsAcknowledgedOperation(t *testing.T) {
	c := newOpenCluster(t, 1, 2, 3)
	c.net.Clog(2, 3)
	c.net.Clog(3, 2)
	if call, _, err := c.replicas[1].trySubmit(ids.Namespace, namespace.Init{}.Encode(), nil, SubmitOptions{}); call == nil {
		t.Fatal("submit failed:", err)
	}
	hasUndelivered := func(id ids.NodeID) bool {
		o := c.replicas[id].order
		return o.acked.Load() > o.applied.Load()
	}
	c.runUntil("the acknowledgements", func() bool { return hasUndelivered(2) && hasUndelivered(3) })
	c.kill(1)
	c.replicas[2].Leave()
	c.replicas[3].Leave()
	c.net.Unclog(2, 3)
	c.net.Unclog(3, 2)
	c.awaitLeft(func(id ids.NodeID) { c.start(id) }, 2, 3)
	c.awaitView(2, 3)
	for id := ids.NodeID(2); id <= 3; id++ {
		if got, want := c.replicas[id].order.last, ids.MakeVersion(1, 1); got != want {
			t.Errorf("the log of node %d ends at %v, want %v", id, got, want)
		}
	}
}

// The others need one view change to go on without a member that leaves.
func TestLeaveTakesOneView(t *testing.T) {
	c := newOpenCluster(t, 1, 2, 3)
	want := c.replicas[2].LastView() + 1
	c.replicas[1].Leave()
	c.awaitLeft(c.kill, 1)
	c.awaitView(2, 3)
	if got := c.replicas[2].LastView(); got != want {
		t.Errorf("the others are in view %d, want %d", got, want)
	}
}

func TestSoleMemberLeaves(t *testing.T) {
	c := newOpenCluster(t, 1)
	c.replicas[1].Leave()
	c.awaitLeft(c.kill, 1)
}

// G23: a replica without a quorum keeps its rings, unless it could not log their messages anyway.
func TestLeaveWithoutQuorum(t *testing.T) {
	c := newOpenCluster(t, 1, 2, 3)
	c.kill(2)
	c.kill(3)
	r := c.replicas[1]
	r.Leave()
	until := c.now() + 10*r.Node.cfg.SuspectAfter
	c.runUntil("ten failure timeouts", func() bool { return c.now() > until })
	if err := r.Err(); err != nil {
		t.Fatal("the replica stopped:", err)
	}
	r.eviction.request(errs.NoSpace)
	c.awaitLeft(c.kill, 1)
}
