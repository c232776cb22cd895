package groups

import "testing"

// GS21 GS29 GS30 GS31 AR2 AR8: TestDisasters is TestDisks with nodes and disks that are lost for good, with forced
// recoveries, and with rotations of the keys.
func TestDisasters(t *testing.T) {
	total := runSeeds(t, newDisasterScenario)
	t.Logf("%v; %d dead disks, %d forced recoveries (%d turned the registry back), %d rotations, %d keys handed over",
		total, total.deadDisks, total.recoveries, total.turnedBack, total.rotations, total.handovers)
	if total.seeds >= 30 && min(total.deadDisks, total.recoveries, total.rotations) == 0 {
		t.Error("the runs have missed a kind of disaster")
	}
}

// RB5 GS21: in TestMissedMoves a forced recovery turns the registry back to before moves that the survivors'
// other groups have made.
func TestMissedMoves(t *testing.T) {
	total := runSeeds(t, newMissedMoveScenario)
	t.Logf("%v; %d forced recoveries (%d missed a move)", total, total.recoveries, total.missedMoves)
	if total.seeds >= 30 && total.missedMoves == 0 {
		t.Error("no survivor has missed a move")
	}
}

// GS10: a run with keys can be repeated, although the keys are random.
func TestSameSeedSameDisaster(t *testing.T) {
	for _, seed := range []uint64{2, 4} {
		first, second := newDisasterScenario(seed), newDisasterScenario(seed)
		if failed := first.run() + second.run(); failed != "" || first.trace.hash != second.trace.hash {
			t.Errorf("GS10: seed %d gave %x, then %x; %s", seed, first.trace.hash, second.trace.hash, failed)
		}
	}
}
