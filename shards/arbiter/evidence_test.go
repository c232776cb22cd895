package arbiter

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/ids"
)

// AR10: the latest view wins in any order of the survivors, and a repetition changes nothing.
func TestAmend(t *testing.T) {
	old := Record{Epoch: 2, View: 5, Members: nodes{1, 2, 3}, Nodes: nodes{1, 2, 3}}
	member := func(id ids.ViewID, members ...ids.NodeID) Evidence {
		return Evidence{Epoch: 2, View: view(id, members, members), Last: ids.MakeVersion(id, 1)}
	}
	learner := func(id ids.ViewID) Evidence { return Evidence{Epoch: 2, Last: ids.MakeVersion(id, 9)} }
	type survivors = map[ids.NodeID]Evidence
	for _, c := range []struct {
		name     string
		record   Record
		evidence survivors
		want     Record
	}{
		{"nothing new", old, survivors{1: member(5, 1, 2, 3), 2: member(4, 1, 2), 4: {Epoch: 2}}, old},
		{"an earlier epoch", old, survivors{1: {Epoch: 1, View: view(6, nodes{1}, nodes{1})}}, old},
		{
			"the group has formed", Record{Epoch: 2, Nodes: nodes{1, 2, 3}}, survivors{1: member(5, 1, 2, 3)}, old,
		},
		{
			"a member was replaced", old, survivors{3: member(6, 1, 2, 3, 4), 4: member(7, 1, 2, 4)},
			Record{Epoch: 2, View: 7, Members: nodes{1, 2, 4}, Nodes: nodes{1, 2, 4}, Former: nodes{3}},
		},
		{
			"only a learner has the latest view", old, survivors{3: member(5, 1, 2, 3), 4: learner(7)},
			Record{Epoch: 2, View: 7, Nodes: nodes{1, 2, 3}, Former: nodes{4}},
		},
		{
			"a member has it too", old, survivors{3: member(7, 1, 3), 4: learner(7)},
			Record{Epoch: 2, View: 7, Members: nodes{1, 3}, Nodes: nodes{1, 3}, Former: nodes{2, 4}},
		},
	} {
		rng := rand.New(rand.NewPCG(1, 1))
		order := slices.Sorted(maps.Keys(c.evidence))
		for range 10 {
			rng.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
			got := c.record
			for _, node := range slices.Concat(order, order) {
				got = got.Amend(node, c.evidence[node])
			}
			if !got.Equal(c.want) {
				t.Errorf("%s, in the order %v: got %+v, want %+v", c.name, order, got, c.want)
				break
			}
		}
	}
}
