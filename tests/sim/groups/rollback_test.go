package groups

import (
	"fmt"
	"testing"

	"dfs/tests/testenv"
)

// GS32 GS33 GS34 GS35 G21 RT11 AR9: TestImages restores nodes from images.
func TestImages(t *testing.T) {
	first, count := *firstFlag, uint64(*seedsFlag)*2/3 // a run is three times as long as others
	if seed, ok := testenv.Replay(t); ok {
		first, count = seed, 1
	}
	rollbacks, halted := 0, 0
	for seed := first; seed < first+count; seed++ {
		r := newRollback(seed)
		if *traceFlag {
			r.trace.show = func(line string) { fmt.Fprintln(t.Output(), line) }
		}
		if failed := r.run(); failed != "" {
			t.Fatalf("seed %d, after %v of virtual time, with %d nodes:\n%s\n\nthe last events:\n%s\n"+
				"replay: DFS_SEED=%[1]d go test ./tests/sim/groups -run TestImages -args -trace",
				seed, r.now(), len(r.nodes), failed, r.trace.last())
		}
		if r.rolledBack {
			rollbacks++
		}
		halted += r.halted
	}
	t.Logf("%d seeds, %d rollbacks, %d nodes and clients have stopped", count, rollbacks, halted)
	if count >= 20 && halted == 0 {
		t.Error("nobody has noticed a rollback")
	}
}
