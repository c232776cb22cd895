package sim

import (
	"math"
	"testing"
	"time"

	"dfs/internal/ids"
)

// quietWorld is a world of three machines to which nothing happens but what the test does: that of a seed, or of the next one that has such.
func quietWorld(seed uint64) *world {
	for ; ; seed++ {
		w := newWorld(seed)
		if len(w.machines) == 3 && w.replicas == 0 && w.spares == 0 && !w.rots && !w.program.thins {
			w.faults.kind, w.faults.provoked, w.faults.points.share = nil, 0, 0
			w.clientsPerNode = 0
			w.delays.calm()
			return w
		}
	}
}

// W15: a node that returns is taken in, though the others write faster than it fetches, without an end.
func TestReturnsWhileOthersWrite(t *testing.T) {
	w := quietWorld(1)
	w.ringBytes, w.segmentSize = 64<<10, 1<<20
	w.program.sizes = []int{w.ringBytes / 8}
	w.delays.link, w.delays.reading = 500*time.Microsecond, 200*time.Millisecond
	defer func() {
		if f, ok := recover().(failure); ok {
			t.Fatal(f.text)
		}
	}()
	for _, m := range w.machines {
		m.start()
	}
	in := func(members int) func() bool {
		return func() bool { return len(w.changes.newest.Members) == members }
	}
	if !w.runUntil(w.now()+10*time.Second, in(3)) {
		t.Fatal("there is no view")
	}
	back := w.machines[2]
	back.crash(false)
	if !w.runUntil(w.now()+10*time.Second, in(2)) {
		t.Fatal("the others do not go on")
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
		t.Fatalf("node %d does not get in while others write %.1f MB/s; it lacked %d MB, and now %d operations", ids.NodeID(3), written/1e6, missed>>20, len(w.order.entries)-back.pos)
	}
	t.Logf("others write %.1f MB/s; %d MB are caught up with in %v", written/1e6, missed>>20, w.now()-began)
}
