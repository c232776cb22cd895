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
		"3 replicas wanted, 1 group not answering; waiting for nodes that are down: 1 group changing replicas": {
			Groups: []control.Group{root, down}, Rebalancing: &control.Rebalancing{Groups: 1, Stalled: true},
		},
	} {
		st.Replicas = 3
		if got := layoutText(&st); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
