package groups

import "testing"

// GS47 GS48 GS49 GS50 GS51 SP1 SP2 SP3 OX1: TestStriping is TestSim with files whose bytes lie in chunks.
func TestStriping(t *testing.T) {
	total := runSeeds(t, newStripingScenario)
	c := total.stripingCounts
	t.Logf("%v; %d ranges attached (%d by copies), %d expired writes, %d ranges punched, "+
		"%d reads of chunks, %d reads of lost bytes",
		total, c.attached, c.copied, c.expired, c.punched, c.stripedReads, c.lostReads)
	if total.seeds >= 20 && min(c.attached, c.expired, c.copied, c.punched, c.stripedReads) == 0 {
		t.Error("the runs have missed a part of the protocol")
	}
}

// GS10: package stripe depends on neither the order of a map nor the Go runtime.
func TestSameSeedSameStripes(t *testing.T) {
	first, second := newStripingScenario(1), newStripingScenario(1)
	if failed := first.run() + second.run(); failed != "" || first.trace.hash != second.trace.hash {
		t.Errorf("GS10: the seed gave %x, then %x; %s", first.trace.hash, second.trace.hash, failed)
	}
}
