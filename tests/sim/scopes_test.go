package sim

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/tests/testenv"
)

// W8: the snapshots of subdirectories survive crashes, garbage collection, thinning and state transfer.
func TestSnapshotsOfDirectories(t *testing.T) {
	defer fatalOnFailure(t)
	compared := 0 // after a state transfer
	for seed := range testenv.Seeds(t, *firstFlag, *seedsFlag) {
		w := newWorld(seed)
		if !w.workload.thins {
			continue
		}
		w.workload.scopes = true
		if failed := w.run(); failed != "" {
			t.Fatalf("seed %d: %s\n\nthe last events:\n%s", seed, failed, w.trace.last())
		}
		roomy := slices.DeleteFunc(slices.Clone(w.present()), func(m *machine) bool { return m.space().Low() })
		if len(w.present()) >= 3 && len(roomy) > 0 && !w.rots {
			w.compareSnapshotsOfRebuilt(roomy[0])
			compared += w.workload.onlyInSnapshots
		}
	}
	if _, replay := testenv.Replay(t); compared == 0 && !replay {
		t.Error("no run had both a state transfer and a file that only a snapshot retains")
	}
}

// compareSnapshotsOfRebuilt replaces a node's replica by a state transfer, and checks its snapshots.
func (w *world) compareSnapshotsOfRebuilt(m *machine) {
	before := w.count.transfers
	m.diskFaulty = true // it may log errors
	m.node.Rebuilder().Report(errs.New(errs.Corrupt, "injected damage"))
	m.wake()
	if !w.runUntil(w.now()+time.Minute, func() bool { return w.count.transfers > before }) {
		_, stuck := m.node.Rebuilder().Damage()
		w.fail("node %d was not rebuilt: %v", m.id, stuck)
	}
	w.finish("the rebuilt node")
	w.gcAll()
	w.compareSnapshots(m)
	w.finish("the reads of its snapshots")
}
