package stripe

import (
	"testing"

	"dfs/internal/leaf/ids"
)

// A group gets bytes in proportion to its shards, and never two units in turn unless it has most shards.
func TestWeightedTurns(t *testing.T) {
	targets := []target{{group: 1, weight: 19}, {group: 2, weight: 37}, {group: 3, weight: 36}, {group: 4, weight: 18}}
	turns := map[ids.Group]int{}
	for turn := range uint64(2 * 110) {
		turns[targetOfTurn(targets, turn).group]++
		if turn%110 < 109 && targetOfTurn(targets, turn) == targetOfTurn(targets, turn+1) {
			t.Errorf("turns %d and %d go to the same group", turn, turn+1)
		}
	}
	for _, target := range targets {
		if turns[target.group] != 2*target.weight {
			t.Errorf("%+v gets %d turns", target, turns[target.group])
		}
	}
}
