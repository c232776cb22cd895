package replicas

import (
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/shards/placement"
)

// RH3: before its rewind, a group leaves no subgroup sealed for it.
func TestSettleMoves(t *testing.T) {
	const source, rewinding = 1, 2
	for _, c := range []struct {
		phase    placement.Phase
		received ids.Subgroup // the group has the subgroups up to this one
		want     placement.Phase
		owner    ids.Group
	}{
		{placement.Copying, 0, placement.Copying, source},
		{placement.Sealing, 1, placement.Reverting, source},
		{placement.Sealing, 2, placement.Activating, rewinding},
		{placement.Activating, 1, placement.Reverting, source},
		{placement.Activating, 2, placement.Activating, rewinding},
	} {
		l := placement.Layout{
			Owner: []ids.Group{rewinding, source, source},
			Moves: []placement.Move{{ID: 1, From: source, To: rewinding, Shards: []ids.Subgroup{1, 2}, Phase: placement.Copying}},
		}
		if c.phase != placement.Copying {
			l.Advance(1, placement.Sealing, 0)
			l.Advance(1, c.phase, 0)
		}
		settleMoves(&l, rewinding, func(sub ids.Subgroup, _ uint64) bool { return sub <= c.received })
		if l.Moves[0].Phase != c.want || l.OwnerOf(1) != c.owner {
			t.Errorf("%+v: the move is %s, and the owner is group %d", c, l.Moves[0].Phase, l.OwnerOf(1))
		}
	}
}
