package sim

import (
	"math"
	"testing"
	"time"

	"dfs/internal/leaf/ids"
)

// quietWorld returns a world of three machines without random faults or clients. It uses the first
// suitable seed at or after the given one.
func quietWorld(seed uint64) *world { return sizedWorld(seed, 3) }

// sizedWorld is like quietWorld, for any number of machines that newWorld can choose.
func sizedWorld(seed uint64, machines int) *world {
	for ; ; seed++ {
		w := newWorld(seed)
		if len(w.machines) == machines && w.spares == 0 && !w.rots && !w.workload.thins {
			w.faults.kind, w.faults.provoked, w.faults.points.share = nil, 0, 0
			w.clientsPerNode = 0
			w.delays.stabilize()
			return w
		}
	}
}

// W15: a returning node rejoins even if its peers keep trying to write faster than it can fetch.
func TestReturnsWhileOthersWrite(t *testing.T) {
	w := quietWorld(1)
	w.ringBytes, w.segmentSize = 64<<10, 1<<20
	w.workload.sizes = []int{w.ringBytes / 8}
	w.delays.link, w.delays.background = 500*time.Microsecond, 200*time.Millisecond
	defer fatalOnFailure(t)
	for _, m := range w.machines {
		m.start()
	}
	in := func(members int) func() bool {
		return func() bool { return len(w.changes.newest.Members) == members }
	}
	if !w.runUntil(w.now()+10*time.Second, in(3)) {
		t.Fatal("no initial view")
	}
	back := w.machines[2]
	back.crash(false)
	if !w.runUntil(w.now()+10*time.Second, in(2)) {
		t.Fatal("the remaining nodes formed no view")
	}
	for _, m := range w.machines[:2] {
		newClient(m, 0).burst(math.MaxInt)
	}
	began, had := w.now(), w.machines[0].log.End()
	w.runUntil(w.now()+500*time.Millisecond, nil)
	missed := w.machines[0].log.End() - had
	written := float64(missed) / (w.now() - began).Seconds()
	back.start()
	began = w.now()
	if !w.runUntil(w.now()+8*time.Second, in(3)) {
		t.Fatalf("node %d did not rejoin under %.1f MB/s of writes; it missed %d MB and is %d operations behind",
			ids.NodeID(3), written/1e6, missed>>20, len(w.order.entries)-back.pos)
	}
	t.Logf("peers write %.1f MB/s; caught up on %d MB in %v", written/1e6, missed>>20, w.now()-began)
}
