package faults

import (
	"strings"
	"testing"
	"time"

	"dfs/internal/node"
)

// Losses of the network: a majority goes on, who is cut off answers nothing stale, all agree afterwards.
func TestPartitions(t *testing.T) {
	w := newNetwork(t, size)
	c := startIn(t, w, func(*node.Config) {})
	for _, p := range []struct {
		name    string
		cut     func()
		far     int // who may not be able to go on, 0 if that depends
		through int // who must
	}{
		{"node 3 alone", func() { w.cut(3, 1, 2) }, 3, 1},
		{"node 1 alone", func() { w.cut(1, 2, 3) }, 1, 2},
		{"node 3 hears nobody", func() { w.lose(1, 3); w.lose(2, 3) }, 3, 1},
		{"nobody hears node 1", func() { w.lose(1, 2); w.lose(1, 3) }, 1, 2},
		{"node 1 does not reach node 3", func() { w.lose(1, 3) }, 0, 2},
		{"nodes 1 and 3 apart, both with node 2", func() { w.cut(1, 3) }, 0, 2},
	} {
		c.partition(w, p.name, p.cut, p.far, p.through)
	}
}

func (c *cluster) partition(w *network, name string, cut func(), far, through int) {
	t := c.t
	t.Helper()
	file := strings.ReplaceAll(name, " ", "-")
	near, away := spawn(t, "calls"), spawn(t, "calls")
	cutOff := max(far, 1)
	near.must(t, call{Op: "create", Path: c.path(through, file)})
	near.must(t, call{Op: "put", Path: c.path(through, file), Data: "old"})
	away.must(t, call{Op: "get", Path: c.path(cutOff, file)})

	began := monotonic()
	cut()
	var stall time.Duration
	for time.Duration(monotonic()-began) < 2*suspicion {
		put := near.must(t, call{Op: "put", Path: c.path(through, file), Data: "new"})
		stall = max(stall, time.Duration(put.End-put.Begin))
	}
	t.Logf("%s: node %d was held up for %v", name, through, stall)
	get := away.later(call{Op: "get", Path: c.path(cutOff, file)})
	other := spawn(t, "calls")
	made := other.later(call{Op: "create", Path: c.path(cutOff, file+"-made")})
	for range 20 { // the majority is in use
		near.must(t, call{Op: "put", Path: c.path(through, file), Data: "new"})
	}
	if far != 0 {
		select {
		case a := <-get:
			t.Errorf("F2: %s: node %d answers %+v while it is cut off", name, far, a)
		case a := <-made:
			t.Errorf("F2: %s: node %d makes a file while it is cut off: %+v", name, far, a)
		default:
		}
	}
	healed := monotonic()
	w.heal()
	if a := await(t, name+": get", get); a.Data != "new" {
		t.Errorf("F3: %s: node %d reads %q", name, cutOff, a.Data)
	}
	await(t, name+": create", made)
	t.Logf("%s: node %d is back after %v", name, cutOff, time.Duration(monotonic()-healed))
	for n := 1; n <= size; n++ {
		c.awaitMembers(n, size)
		near.must(t, call{Op: "stat", Path: c.path(n, file+"-made")})
		if a := near.must(t, call{Op: "get", Path: c.path(n, file)}); a.Data != "new" {
			t.Errorf("F1: %s: after healing node %d reads %q", name, n, a.Data)
		}
	}
}
