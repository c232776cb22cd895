package groups

import "testing"

// RT18 GS1 GS7: in TestIncarnations nodes lose their data directories, and start with incarnations that they have used.
func TestIncarnations(t *testing.T) {
	total := runSeeds(t, newIncarnationScenario)
	t.Logf("%v; %d wiped nodes, %d refused incarnations", total, total.wipes, total.skippedIncarnations)
	if total.seeds >= 30 && total.skippedIncarnations == 0 {
		t.Error("no node has reused an incarnation")
	}
}
