package groups

import "testing"

// GS60 GS61 GS62 GS63 GS64 GS65 MT5 PG1 PG2: TestHistories checks random histories against the model of package histories.
func TestHistories(t *testing.T) {
	total := runSeeds(t, newHistoryScenario)
	c := total.chronicleCounts
	t.Logf("%d seeds, %.1f simulated hours, %d moves, %d crashes, %d writes to chunks, %d upgrades, "+
		"%d runs compressed: %+v", total.seeds, total.simulated.Hours(), total.moves, total.crashes, total.chunkWrites,
		c.upgraded, c.compressed, c.Counts)
	rarest := min(total.crashes, total.chunkWrites, c.upgraded, c.compressed,
		c.HalfDone, c.Snapshots, c.ErasedCells, c.Restores, c.Audits, c.RefusedReads, c.LateTimes)
	if total.seeds >= 30 && rarest == 0 {
		t.Error("the runs have missed a part of the histories")
	}
}

// GS10: the maintenance of a node and the commands depend on neither the order of a map nor the Go runtime.
func TestSameSeedSameHistory(t *testing.T) {
	for seed := uint64(1); seed <= 6; seed++ {
		first, second := newHistoryScenario(seed), newHistoryScenario(seed)
		if failed := first.run() + second.run(); failed != "" || first.trace.hash != second.trace.hash {
			t.Errorf("GS10: seed %d gave %x, then %x; %s", seed, first.trace.hash, second.trace.hash, failed)
		}
	}
}
