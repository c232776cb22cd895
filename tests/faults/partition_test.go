package faults

import (
	"strings"
	"testing"
	"time"

	"dfs/internal/node"
)

// During a partition the quorum makes progress and the isolated node serves nothing stale. After it
// heals, all nodes agree.
func TestPartitions(t *testing.T) {
	w := newNetwork(t, size)
	c := startIn(t, w, func(*node.Config) {})
	c.checkGrowth()
	for _, p := range []struct {
		name     string
		cut      func()
		minority int // node that must block, or 0 if either of two may be excluded
		majority int // node that must make progress
	}{
		{"node 3 alone", func() { w.isolate(3, 1, 2) }, 3, 1},
		{"node 1 alone", func() { w.isolate(1, 2, 3) }, 1, 2},
		{"node 3 cannot receive", func() { w.drop(1, 3); w.drop(2, 3) }, 3, 1},
		{"node 1 cannot send", func() { w.drop(1, 2); w.drop(1, 3) }, 1, 2},
		{"node 1 does not reach node 3", func() { w.drop(1, 3) }, 0, 2},
		{"nodes 1 and 3 reach only node 2", func() { w.isolate(1, 3) }, 0, 2},
	} {
		c.partition(w, p.name, p.cut, p.minority, p.majority)
		c.checkGrowth()
	}
}

func (c *cluster) partition(w *network, name string, cut func(), minority, majority int) {
	t := c.t
	t.Helper()
	file := strings.ReplaceAll(name, " ", "-")
	near, away := spawn(t, "calls"), spawn(t, "calls")
	cutOff := max(minority, 1)
	near.must(t, call{Op: "create", Path: c.path(majority, file)})
	near.must(t, call{Op: "put", Path: c.path(majority, file), Data: "old"})
	away.must(t, call{Op: "get", Path: c.path(cutOff, file)})

	began := monotonic()
	cut()
	var stall time.Duration
	for time.Duration(monotonic()-began) < 2*failureTimeout {
		put := near.must(t, call{Op: "put", Path: c.path(majority, file), Data: "new"})
		stall = max(stall, time.Duration(put.End-put.Begin))
	}
	t.Logf("%s: node %d stalled for %v", name, majority, stall)
	get := away.doAsync(call{Op: "get", Path: c.path(cutOff, file)})
	other := spawn(t, "calls")
	made := other.doAsync(call{Op: "create", Path: c.path(cutOff, file+"-made")})
	for range 20 { // keep the quorum busy
		near.must(t, call{Op: "put", Path: c.path(majority, file), Data: "new"})
	}
	if minority != 0 {
		select {
		case a := <-get:
			t.Errorf("FT2: %s: isolated node %d served a read: %+v", name, minority, a)
		case a := <-made:
			t.Errorf("FT2: %s: isolated node %d created a file: %+v", name, minority, a)
		default:
		}
	}
	healed := monotonic()
	w.heal()
	if a := await(t, name+": get", get); a.Data != "new" {
		t.Errorf("FT3: %s: node %d reads %q", name, cutOff, a.Data)
	}
	await(t, name+": create", made)
	t.Logf("%s: node %d is back after %v", name, cutOff, time.Duration(monotonic()-healed))
	for n := 1; n <= size; n++ {
		c.awaitMembers(n, size)
		near.must(t, call{Op: "stat", Path: c.path(n, file+"-made")})
		if a := near.must(t, call{Op: "get", Path: c.path(n, file)}); a.Data != "new" {
			t.Errorf("FT1: %s: after healing node %d reads %q", name, n, a.Data)
		}
	}
}
