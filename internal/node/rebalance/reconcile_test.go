package rebalance

import (
	"errors"
	"reflect"
	"slices"
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/placement"
)

// movingShard returns a layout in which move 5 takes the subgroups 1 and 2 from group 1 to group 2, and inventories
// with the given holdings of subgroup 1 in the groups 1 to 3.
func movingShard(phase placement.Phase, holdings [3]group.Holding) (placement.Layout, map[ids.Group]inventory) {
	l := placement.Layout{
		Owner: []ids.Group{1, 1, 1}, Groups: []placement.Group{{ID: 1}, {ID: 2}, {ID: 3}}, LastGroup: 3, LastMove: 5,
		Moves: []placement.Move{{ID: 5, From: 1, To: 2, Shards: []ids.Subgroup{1, 2}, Phase: phase}},
	}
	if phase == placement.Activating || phase == placement.Done {
		l.Owner = []ids.Group{1, 2, 2}
	}
	found := map[ids.Group]inventory{}
	for i, h := range holdings {
		found[ids.Group(i+1)] = inventory{Shards: []group.Holding{{}, h, {}}}
	}
	found[1].Shards[ids.Namespace].State = group.Owned
	return l, found
}

// RB5: a subgroup continues from its latest complete copy, and a layout that has missed nothing stays as it is.
func TestReconciled(t *testing.T) {
	type holdings = [3]group.Holding
	state := func(s group.ShardState) func(uint64) group.Holding {
		return func(move uint64) group.Holding {
			return group.Holding{State: s, Move: move, Discarded: s == group.Absent}
		}
	}
	owned, sealed, received := state(group.Owned), state(group.Sealed), state(group.Received)
	incoming, dropped := state(group.Incoming), state(group.Absent)
	const unchanged, nowhere = 0, 4
	for _, c := range []struct {
		name     string
		phase    placement.Phase
		holdings holdings
		owner    ids.Group
		drops    []ids.Group
	}{
		{"copying", placement.Copying, holdings{owned(0), incoming(5)}, unchanged, nil},
		{"between two attempts", placement.Copying, holdings{owned(0), {Move: 5}}, unchanged, nil},
		{"sealing", placement.Sealing, holdings{sealed(5), received(5)}, unchanged, nil},
		{"activating", placement.Activating, holdings{sealed(5), owned(5)}, unchanged, nil},
		{"reverting", placement.Reverting, holdings{owned(5), received(5)}, unchanged, nil},
		{"a replica is out of date", placement.Done, holdings{owned(0), owned(5), owned(2)}, unchanged, nil},

		{"the move has ended", placement.Copying, holdings{dropped(5), owned(5)}, 2, nil},
		{"the destination serves", placement.Sealing, holdings{sealed(5), owned(5)}, 2, []ids.Group{1}},
		{"the source has missed the move", placement.Copying, holdings{owned(0), owned(5)}, 2, []ids.Group{1}},
		{"the destination has missed the end", placement.Sealing, holdings{dropped(5), received(5)}, 2, nil},
		{"the source is sealed", placement.Copying, holdings{sealed(5), received(5)}, 1, []ids.Group{2}},
		{"the move was canceled", placement.Copying, holdings{owned(0), dropped(5)}, 1, nil},
		{"the move was reverted", placement.Sealing, holdings{owned(5), received(5)}, 1, []ids.Group{2}},
		{"a later move has ended", placement.Done, holdings{sealed(5), dropped(9), owned(9)}, 3, []ids.Group{1}},
		{"a later move has begun", placement.Done, holdings{dropped(5), owned(5), incoming(9)}, 2, []ids.Group{3}},
		{"the destination is lost", placement.Copying, holdings{dropped(5)}, nowhere, nil},
		{"only an old leftover remains", placement.Done, holdings{sealed(5), dropped(9)}, nowhere, []ids.Group{1}},
	} {
		t.Run(c.name, func(t *testing.T) {
			before, found := movingShard(c.phase, c.holdings)
			l, err := reconciled(before, found)
			if err != nil {
				t.Fatal(err)
			}
			if again, err := reconciled(l, found); err != nil || !reflect.DeepEqual(again, l) {
				t.Errorf("a repetition changes %+v to %+v: %v", l, again, err)
			}
			if c.owner == unchanged {
				if !reflect.DeepEqual(l, before) {
					t.Errorf("the layout has become %+v", l)
				}
				return
			}
			if _, listed := l.Group(c.owner); !listed || l.Owner[1] != c.owner || l.Owner[2] != before.Owner[2] {
				t.Errorf("subgroup 1 should be in group %d: %+v", c.owner, l)
			}
			var drops []ids.Group
			for _, m := range l.Moves {
				if !slices.Contains(m.Shards, 1) {
					continue
				}
				drops = append(drops, m.Actor())
				if m.Active() || slices.ContainsFunc(c.holdings[:], func(h group.Holding) bool { return h.Move >= m.ID }) {
					t.Errorf("the move %+v cannot drop a copy", m)
				}
			}
			if !slices.Equal(drops, c.drops) {
				t.Errorf("the groups %v drop their copies, want %v", drops, c.drops)
			}
		})
	}
}

// RB5: the namespace never starts empty.
func TestReconciledWithoutNamespace(t *testing.T) {
	l, found := movingShard(placement.Copying, [3]group.Holding{})
	found[1].Shards[ids.Namespace] = group.Holding{Move: 6, Discarded: true}
	if _, err := reconciled(l, found); !errors.Is(err, ErrNamespaceLeft) {
		t.Errorf("got %v, want ErrNamespaceLeft", err)
	}
}
