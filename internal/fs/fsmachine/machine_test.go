package fsmachine

import (
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// FM1: a node may release its own locks and those of a non-member, but not those of another member.
func TestFence(t *testing.T) {
	for holder, want := range map[ids.NodeID]bool{1: false, 2: true, 3: false} {
		op := locks.ReleaseNode{Node: holder, Incarnation: 1}.Encode()
		if got := (Machine{}).Fence(ids.Namespace, op, 1, []ids.NodeID{1, 2}) != nil; got != want {
			t.Errorf("release of node %d's locks: fenced = %t, want %t", holder, got, want)
		}
	}
}
