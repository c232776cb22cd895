package loop_test

import (
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/shards/internal/loop/looptest"
)

// Only the configured nodes count. Node 4 is not one.
func TestAllConnected(t *testing.T) {
	for _, tt := range []struct {
		peers []ids.NodeID
		want  bool
	}{
		{[]ids.NodeID{2}, false},
		{[]ids.NodeID{2, 3}, true},
		{[]ids.NodeID{2, 4}, false},
		{[]ids.NodeID{2, 3, 4}, true},
	} {
		h := looptest.New(3)
		if h.Peers = tt.peers; h.Loop.AllConnected() != tt.want {
			t.Errorf("with links to %v: %v", tt.peers, !tt.want)
		}
	}
}
