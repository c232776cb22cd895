package describe

import (
	"testing"

	"dfs/internal/api/control"
)

func TestLayoutText(t *testing.T) {
	idle, down := control.Group{Group: 2, Unavailable: true}, control.Group{Group: 1, Namespace: true, Unavailable: true}
	for want, st := range map[string]control.Status{
		"settled":                                {Groups: []control.Group{idle}},
		"group 1 (namespace) is not answering":   {Groups: []control.Group{down}},
		"rebalancing: 1 group changing replicas": {Rebalancing: &control.Rebalancing{Groups: 1}},
		"group 1 (namespace) is not answering; waiting for nodes that are down: 1 group changing replicas": {
			Groups: []control.Group{down}, Rebalancing: &control.Rebalancing{Groups: 1, Stalled: true},
		},
	} {
		if got := layoutText(&st); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
