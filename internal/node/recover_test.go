package node

import (
	"testing"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/views"
)

// What is left of a cluster goes on only if it has all files: while data is being moved, those are where they were.
func TestCanLose(t *testing.T) {
	for _, c := range []struct {
		nodes, settled, lost []ids.NodeID
		ok                   bool
	}{
		{[]ids.NodeID{1, 2, 3}, nil, []ids.NodeID{2, 3}, false},
		{[]ids.NodeID{1, 2}, nil, []ids.NodeID{2}, true},
		{[]ids.NodeID{1, 2}, []ids.NodeID{1, 2, 3}, []ids.NodeID{2}, false},         // node 3 has left, and had the only copies of some
		{[]ids.NodeID{1, 2, 3, 4}, []ids.NodeID{1, 2}, []ids.NodeID{3, 4}, true},    // which have come, and have nothing yet
		{[]ids.NodeID{1, 2, 3, 4}, []ids.NodeID{2, 3}, []ids.NodeID{2, 3}, false},   // whose data was on its way
		{[]ids.NodeID{1, 2, 3, 4}, []ids.NodeID{1, 2, 3}, []ids.NodeID{3, 4}, true}, // no two copies were on these
	} {
		v := views.View{ID: 5, StablePlacement: c.settled}
		for _, n := range c.nodes {
			v.Nodes = append(v.Nodes, views.Peer{Node: n})
		}
		id := whose{Node: 1, Shards: 128, Replicas: 2}
		if err := id.canLose(v, c.lost); (err == nil) != c.ok || err != nil && errs.KindOf(err) != errs.Invalid {
			t.Errorf("nodes %v, data by the layout of %v, without %v: %v", c.nodes, c.settled, c.lost, err)
		}
	}
}
