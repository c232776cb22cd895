package datadir

import (
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/arbiter"
	"dfs/shards/placement"
	"dfs/views"
)

// Recovery needs a surviving replica of every shard. During rebalancing, only the stable placement
// counts.
func TestCheckRecoverable(t *testing.T) {
	for _, c := range []struct {
		nodes, settled, lost []ids.NodeID
		ok                   bool
	}{
		{[]ids.NodeID{1, 2, 3}, nil, []ids.NodeID{2, 3}, false},
		{[]ids.NodeID{1, 2}, nil, []ids.NodeID{2}, true},
		{[]ids.NodeID{1, 2}, []ids.NodeID{1, 2, 3}, []ids.NodeID{2}, false},         // some shards were only on 2 and 3
		{[]ids.NodeID{1, 2, 3, 4}, []ids.NodeID{1, 2}, []ids.NodeID{3, 4}, true},    // the lost nodes had no data yet
		{[]ids.NodeID{1, 2, 3, 4}, []ids.NodeID{2, 3}, []ids.NodeID{2, 3}, false},   // backfill was incomplete
		{[]ids.NodeID{1, 2, 3, 4}, []ids.NodeID{1, 2, 3}, []ids.NodeID{3, 4}, true}, // only one old replica is lost
	} {
		v := views.View{ID: 5, StablePlacement: c.settled}
		for _, n := range c.nodes {
			v.Nodes = append(v.Nodes, views.Peer{Node: n})
		}
		id := Identity{Node: 1, Shards: 128, Replicas: 2}
		if _, err := id.checkData(v, c.lost, placement.Layout{}, nil); (err == nil) != c.ok ||
			err != nil && errs.KindOf(err) != errs.Invalid {
			t.Errorf("nodes %v, stable placement %v, lost %v: %v", c.nodes, c.settled, c.lost, err)
		}
	}
}

// With groups, recovery needs a replica of each, and reports those that are out of date.
func TestRecoverGroups(t *testing.T) {
	id, layout := Identity{Node: 1, Shards: 1, Replicas: 2}, placement.Layout{Owner: []ids.Group{1, 2}}
	v := views.View{ID: 5, Nodes: peersOf([]ids.NodeID{1, 2, 3, 4})}
	records := map[ids.Group]arbiter.Record{
		1: {Nodes: []ids.NodeID{1, 2}, Members: []ids.NodeID{1, 2}},
		2: {Nodes: []ids.NodeID{3, 4}, Members: []ids.NodeID{3}},
	}
	if stale, err := id.checkData(v, []ids.NodeID{2, 3}, layout, records); err != nil || len(stale) != 1 || stale[0] != 2 {
		t.Errorf("without nodes 2 and 3: %v, %v", stale, err)
	}
	if _, err := id.checkData(v, []ids.NodeID{3, 4}, layout, records); errs.KindOf(err) != errs.Invalid {
		t.Errorf("without nodes 3 and 4: %v", err)
	}
	records[2] = arbiter.Record{Nodes: []ids.NodeID{3}, Members: []ids.NodeID{3}, Former: []ids.NodeID{4}}
	if stale, err := id.checkData(v, []ids.NodeID{3}, layout, records); err != nil || len(stale) != 1 {
		t.Errorf("without node 3, which had taken over: %v, %v", stale, err)
	}
}
