package sim

import (
	"math/bits"
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// W9: some links fail permanently, as behind a firewall. If a fully connected quorum remains, it
// makes progress in a stable view.
func TestPartlyConnected(t *testing.T) {
	defer fatalOnFailure(t)
	for seed, runs := uint64(1), 0; runs < 40; seed++ {
		w := newWorld(seed)
		if len(w.machines) < 4 || w.spares > 0 || w.rots || w.workload.thins {
			continue
		}
		w.faults.kind, w.faults.provoked, w.faults.points.share = nil, 0, 0
		w.clientsPerNode, w.quiet = 0, true
		w.delays.stabilize()
		for _, m := range w.machines {
			m.start()
		}
		w.finish("view")
		linked, most := w.clogRandomLinks()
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
			t.Errorf("seed %d, links %b: want a stable view of %d; view %d became %d with %v, progress: %v",
				seed, linked, most, before.ID, view.ID, view.Members, done)
		}
	}
}

// clogRandomLinks permanently stalls random links in one or both directions. It returns each
// machine's neighbours as a bitmask, and the size of the largest clique.
func (w *world) clogRandomLinks() (linked []uint, most int) {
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
		clique := true
		for a := range linked {
			clique = clique && (set>>a&1 == 0 || set&^linked[a] == 0)
		}
		if clique {
			most = max(most, bits.OnesCount(set))
		}
	}
	return linked, most
}
