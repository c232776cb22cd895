package placement

import (
	"testing"

	"dfs/internal/leaf/ids"
)

func TestAnyDown(t *testing.T) {
	m := Map{
		Owner: []ids.Group{1, 2},
		Nodes: map[ids.Group][]ids.NodeID{1: {1, 2, 3}, 2: {3, 4, 5}, 3: {5}}, // group 3 owns nothing
		Disks: []DiskSpace{
			{Node: 1, Groups: []ids.Group{1}}, {Node: 2, Groups: []ids.Group{1}},
			{Node: 3, Groups: []ids.Group{1, 2}}, {Node: 4, Groups: []ids.Group{2}},
		},
	}
	if m.AnyDown() {
		t.Error("a group is down without one of three replicas")
	}
	if m.Disks = m.Disks[:3]; !m.AnyDown() {
		t.Error("a group is up without two of three replicas")
	}
}
