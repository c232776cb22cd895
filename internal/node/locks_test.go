package node

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/views"
)

// ND8: peers release a node's locks when it is removed or its process exits, but not when it
// returns, because its mount may have survived.
func TestLockHoldersUpdate(t *testing.T) {
	member := func(node ids.NodeID, incarnation uint32) views.Member {
		return views.Member{Node: node, Incarnation: incarnation}
	}
	nodes := []views.Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	l := newLockHolders([]views.Member{member(1, 1), member(2, 1), member(3, 1)}, time.Minute)
	for _, step := range []struct {
		view             views.View
		removed, missing []views.Member
	}{
		{
			views.View{Members: []views.Member{member(1, 1), member(2, 1)}, Nodes: nodes}, nil,
			[]views.Member{member(3, 1)},
		},
		{views.View{Members: []views.Member{member(1, 1), member(2, 1), member(3, 2)}, Nodes: nodes}, nil, nil},
		{
			views.View{Members: []views.Member{member(1, 1), member(2, 1)}, Nodes: nodes[:2]},
			[]views.Member{member(3, 2)}, nil,
		},
	} {
		if removed, missing := l.update(step.view); !slices.Equal(removed, step.removed) ||
			!slices.Equal(missing, step.missing) {
			t.Errorf("ND8: after view %v: removed %v, missing %v", step.view.Members, removed, missing)
		}
	}
}
