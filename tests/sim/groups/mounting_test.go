package groups

import "testing"

// GS52 GS53 GS54 GS55 GS56 GS57 GS58 GS59 OX1 OX2 OX3 OX4 U7 U36 U38 LE11 LE13 LO1:
// TestMounts runs programs on whole mounts.
func TestMounts(t *testing.T) {
	total := runSeeds(t, newMountScenario)
	c := total.mountingCounts
	t.Logf("%d seeds, %.1f simulated hours, %d moves, %d crashes: %+v",
		total.seeds, total.simulated.Hours(), total.moves, total.crashes, c)
	rarest := min(c.queuedChanges, c.chunkWrites, c.snapshots, c.noSpace, c.overQuota, c.toldOfLoss, c.resumed,
		c.purges, c.oldWrites, c.finalizations, c.sessions, c.removers)
	if total.seeds >= 400 {
		rarest = min(rarest, c.repeated, c.erasures, c.refusedReads, c.seemedLate, c.slowReads,
			c.unmountedPages, c.excessPages)
	}
	if total.seeds >= 30 && rarest == 0 {
		t.Error("the runs have missed a part of the mount")
	}
}
