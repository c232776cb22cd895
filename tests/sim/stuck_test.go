package sim

import (
	"testing"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// W9: the cluster continues without a node that is stuck in a system call, even though that node's
// links keep reconnecting.
func TestStuckNode(t *testing.T) {
	for seed := range uint64(20) { // the view change races with the reconnect
		runStuckNode(t, 1+100*seed)
	}
}

func runStuckNode(t *testing.T, seed uint64) {
	defer fatalOnFailure(t)
	w := quietWorld(seed)
	for _, m := range w.machines {
		m.start()
	}
	w.quiet = true
	w.finish("view")
	stuck, good := w.machines[seed%3], w.machines[(seed+1)%3]
	stuck.pausedUntil = w.now() + time.Hour
	done := false
	op := namespace.Create{Parent: ids.RootIno, Name: "file", Mode: 0o100644}.Encode()
	newClient(good, 99).send(ids.Namespace, op, nil, func() { done = true }, nil)
	if !w.runUntil(w.now()+2*suspectAfter, func() bool { return done }) {
		t.Fatalf("seed %d: node %d is blocked by stuck node %d", w.seed, good.id, stuck.id)
	}
	stuck.pausedUntil = 0
	stuck.stepBy(w.now())
	w.finish("the stuck node to rejoin")
}
