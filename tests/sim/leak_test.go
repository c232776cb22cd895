package sim

import (
	"testing"
	"time"
)

// W13: a thousand view changes leak no region, ring or connection.
func TestThousandViews(t *testing.T) {
	w := newWorld(3)
	w.faults.kind, w.faults.provoked, w.faults.points.share = nil, 0, 0
	w.quiet = true
	for _, m := range w.present() {
		m.start()
	}
	changes := 1000
	if testing.Short() {
		changes = 50
	}
	defer fatalOnFailure(t)
	for i := 0; w.changes.newest.ID < 2 || int(w.changes.newest.ID) <= changes; i++ {
		w.finish("the view change")
		for _, m := range w.present() {
			w.checkNoLeaks(m)
		}
		all := w.present()
		a, b := all[i%len(all)], all[(i+1)%len(all)]
		before := w.changes.newest.ID
		if i%3 == 0 {
			m := all[i/3%len(all)]
			m.crash(false)
			m.start()
		} else {
			w.net.Break(a.id, b.id)
		}
		if !w.runUntil(w.now()+20*time.Second, func() bool { return w.changes.newest.ID > before }) {
			t.Fatalf("view %d did not end", before)
		}
	}
	t.Logf("%d nodes, %d views in %v of virtual time", len(w.present()), w.changes.newest.ID, w.now())
}
