package sim

import (
	"testing"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// W9: a hung disk returns no error, and its node keeps sending heartbeats. After a timeout, the
// cluster continues without the node until the disk recovers.
func TestDiskHangs(t *testing.T) {
	const seeds = 20 // in some seeds, all nodes connect before two of them form a view
	for _, c := range []struct {
		when  string
		begin func(w *world, bad *machine)
	}{
		{"in a view", func(*world, *machine) {}},
		{"between views", func(w *world, bad *machine) { // bad must refetch its unsynced records
			for _, m := range w.machines {
				m.crash(m == bad)
			}
			for _, m := range w.machines {
				m.start()
			}
		}},
	} {
		t.Run(c.when, func(t *testing.T) {
			for seed := range uint64(seeds) {
				runHungDisk(t, 1+100*seed, c.begin)
			}
		})
	}
}

func runHungDisk(t *testing.T, seed uint64, begin func(w *world, bad *machine)) {
	defer fatalOnFailure(t)
	w := quietWorld(seed)
	for _, m := range w.machines {
		m.start()
	}
	w.quiet = true
	bad, good := w.machines[2], w.machines[0]
	do := func(what string, fn func(c *client)) {
		t.Helper()
		fn(newClient(good, 99))
		if !w.runUntil(w.now()+livenessTimeout, func() bool { return len(good.waiting) == 0 }) {
			t.Fatalf("seed %d: %s is blocked by the hung disk of node %d", w.seed, what, bad.id)
		}
	}
	create := func(c *client) {
		c.submit(ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "file", Mode: 0o100644}.Encode(), nil, true)
	}
	do("the first operation", create)
	w.finish("view")
	bad.hungUntil = w.now() + time.Hour
	do("an operation", create)
	begin(w, bad)
	do("the next operation", create)
	do("a sync", (*client).sync)
	bad.hungUntil = 0
	w.finish("the node with the hung disk to rejoin")
}
