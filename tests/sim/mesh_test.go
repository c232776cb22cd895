package sim

import (
	"math/bits"
	"testing"

	"dfs/internal/ids"
	"dfs/namespace"
)

// W9: some nodes never hear each other again, as behind a firewall. As long as a majority is linked all to all, it goes on, and nothing comes
// and goes for the sake of the others.
func TestPartlyConnected(t *testing.T) {
	defer func() {
		if f, ok := recover().(failure); ok {
			t.Fatal(f.text)
		}
	}()
	for seed, runs := uint64(1), 0; runs < 40; seed++ {
		w := newWorld(seed)
		if len(w.machines) < 4 || w.spares > 0 || w.rots || w.program.thins || w.replicas < 3 && w.replicas > 0 {
			continue
		}
		w.faults.kind, w.faults.provoked, w.faults.points.share = nil, 0, 0
		w.clientsPerNode, w.quiet = 0, true
		w.delays.calm()
		for _, m := range w.machines {
			m.start()
		}
		w.finish("view")
		linked, most := w.cutSome()
		if 2*most <= len(w.machines) {
			continue
		}
		runs++
		w.runUntil(w.now()+10*suspectAfter, nil)
		before := w.changes.newest
		w.runUntil(w.now()+10*suspectAfter, nil)
		view, done := w.changes.newest, false
		op := namespace.Create{Parent: ids.RootIno, Name: "file", Mode: 0o100644}.Encode()
		newClient(w.machines[view.Members[0].Node-1], 99).send(ids.Namespace, op, nil, func() { done = true }, nil)
		w.runUntil(w.now()+suspectAfter, func() bool { return done })
		if !done || len(view.Members) != most || view.ID != before.ID {
			t.Errorf("seed %d, links %b: %d nodes can go on; view %d became %d with %v, which works: %v", seed, linked, most, before.ID, view.ID, view.Members, done)
		}
	}
}

// cutSome holds up some links for good, in one direction or both. It returns who is linked with whom, a bit for each machine, and how many are linked
// all to all at most.
func (w *world) cutSome() (linked []uint, most int) {
	n := len(w.machines)
	linked = make([]uint, n)
	for a := range linked {
		linked[a] |= 1 << a
		for b := range a {
			if w.rng.IntN(n) == 0 {
				w.net.Clog(ids.NodeID(a+1), ids.NodeID(b+1))
				if w.rng.IntN(2) == 0 {
					w.net.Clog(ids.NodeID(b+1), ids.NodeID(a+1))
				}
				continue
			}
			linked[a] |= 1 << b
			linked[b] |= 1 << a
		}
	}
	for set := range uint(1) << n {
		whole := true
		for a := range linked {
			whole = whole && (set>>a&1 == 0 || set&^linked[a] == 0)
		}
		if whole {
			most = max(most, bits.OnesCount(set))
		}
	}
	return linked, most
}
