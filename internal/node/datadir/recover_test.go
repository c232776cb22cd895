package datadir

import (
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/arbiter"
	"dfs/shards/placement"
	"dfs/views"
)

// Recovery needs a replica of the namespace, and reports the groups that are out of date or gone.
func TestRecoverGroups(t *testing.T) {
	id, layout := Identity{Node: 1, Shards: 1, Replicas: 2}, placement.Layout{Owner: []ids.Group{1, 2}}
	v := views.View{ID: 5, Nodes: peersOf([]ids.NodeID{1, 2, 3, 4})}
	records := map[ids.Group]arbiter.Record{
		1: {Nodes: []ids.NodeID{1, 2}, Members: []ids.NodeID{1, 2}},
		2: {Nodes: []ids.NodeID{3, 4}, Members: []ids.NodeID{3}},
	}
	if stale, _, err := id.CheckData(v, []ids.NodeID{2, 3}, layout, records); err != nil || len(stale) != 1 || stale[0] != 2 {
		t.Errorf("without nodes 2 and 3: %v, %v", stale, err)
	}
	if _, gone, err := id.CheckData(v, []ids.NodeID{3, 4}, layout, records); err != nil || len(gone) != 1 || gone[0] != 2 {
		t.Errorf("without nodes 3 and 4: %v, %v", gone, err)
	}
	if _, _, err := id.CheckData(v, []ids.NodeID{1, 2}, layout, records); errs.KindOf(err) != errs.Invalid {
		t.Errorf("without nodes 1 and 2, which have the namespace: %v", err)
	}
	records[2] = arbiter.Record{Nodes: []ids.NodeID{3}, Members: []ids.NodeID{3}, Former: []ids.NodeID{4}}
	if stale, _, err := id.CheckData(v, []ids.NodeID{3}, layout, records); err != nil || len(stale) != 1 {
		t.Errorf("without node 3, which had taken over: %v, %v", stale, err)
	}
}

// A survivor that had caught up with a later view, without being admitted, must not use that view's versions again.
func TestRecoveredViewFollowsLog(t *testing.T) {
	state := views.PersistentState{View: views.View{ID: 18, Nodes: []views.Peer{{Node: 1}, {Node: 2}}}}
	for logged, want := range map[ids.ViewID]ids.ViewID{17: 18, 18: 18, 21: 21} {
		got := RecoveredView(state, []ids.NodeID{2}, ids.MakeVersion(logged, 8)).View
		if got.ID != want || got.Configured(2) {
			t.Errorf("with a log that ends in view %d, the view is %+v; want the ID %d", logged, got, want)
		}
	}
}
