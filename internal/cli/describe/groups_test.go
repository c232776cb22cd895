package describe

import (
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
)

func TestLayoutText(t *testing.T) {
	three := []ids.NodeID{1, 2, 3}
	root, idle := control.Group{}, control.Group{Group: 2, Unavailable: true}
	down := control.Group{Group: 1, Namespace: true, Unavailable: true}
	short := control.Group{Group: 1, Shards: 1, Nodes: three, Wanted: three, Members: three[:2]}
	for want, st := range map[string]control.Status{
		"3 replicas, settled":                                {Groups: []control.Group{root, idle}},
		"3 replicas wanted, 1 group not answering":           {Groups: []control.Group{root, down}},
		"3 replicas wanted, 1 group with fewer":              {Groups: []control.Group{root, short}},
		"3 replicas, no change is possible without a quorum": {Groups: []control.Group{{Unavailable: true}}},
		"3 replicas, rebalancing: 1 group changing replicas": {Rebalancing: &control.Rebalancing{Groups: 1}},
		"3 replicas, rebalancing; a (and 2 more: --verbose)": {
			Rebalancing: &control.Rebalancing{Waiting: []string{"a", "b", "c"}},
		},
		"3 replicas wanted, 1 group not answering; waiting for nodes that are down: 1 group changing replicas": {
			Groups: []control.Group{root, down}, Rebalancing: &control.Rebalancing{Groups: 1, Stalled: true},
		},
	} {
		st.Replicas = 3
		if got := layoutText(&st, false); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A group whose replica has left its view for good is not "ok" while no other node has taken its place.
func TestGroupStateText(t *testing.T) {
	three := []ids.NodeID{1, 2, 3}
	for want, g := range map[string]control.Group{
		"ok":             {Nodes: three, Members: three},
		"2 of 3 running": {Nodes: three, Members: three[:2]},
		"2 of 3 copies":  {Nodes: three[:2], Members: three[:2]},
	} {
		g.Group, g.View, g.Shards, g.Free, g.Wanted = 1, 1, 1, 1, three
		if got := groupStateText(g, 3); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
