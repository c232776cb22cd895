package object

import (
	"encoding/json"
	"maps"
	"slices"
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
)

func host(node ids.NodeID, session uint32, info hostInfo) streams.Member {
	encoded, _ := json.Marshal(info)
	return streams.Member{ID: streams.MemberID{Node: node, Incarnation: 1, Session: session}, Info: encoded}
}

func TestNewHostTakesOnlyItsShare(t *testing.T) {
	var members streams.Members
	for node := range ids.NodeID(6) {
		members = append(members, host(node+1, 1, hostInfo{}))
	}
	before, after := newView(streams.Position{}, members[:5], 600, 3), newView(streams.Position{}, members, 600, 3)
	taken := 0
	for shard, hosts := range after.Shards {
		for _, h := range hosts {
			if h == members[5].ID {
				taken++
			} else if !slices.Contains(before.Shards[shard], h) {
				t.Fatalf("shard %d has moved to the old host %v", shard, h)
			}
		}
	}
	if taken < 250 || taken > 350 {
		t.Errorf("the sixth host has %d of 1800 replicas", taken)
	}
}

func TestReplicasPreferDistinctAndLocalNodes(t *testing.T) {
	local := hostInfo{Local: []byte{0xff}}
	members := streams.Members{host(1, 1, local), host(1, 2, local), host(2, 1, hostInfo{}), host(3, 1, local)}
	for shard, hosts := range newView(streams.Position{}, members, 8, AllHosts).Shards {
		if hosts[2] != members[2].ID || hosts[3] != members[1].ID {
			t.Errorf("shard %d ranks the hosts as %v", shard, hosts)
		}
	}
}

func TestFewShardsAreSpreadEvenly(t *testing.T) {
	for _, c := range []struct{ nodes, hosts, shards, replicas int }{
		{3, 3, 8, 1}, {3, 3, 4, 2}, {3, 3, 3, 1}, {5, 5, 10, 3}, {1, 4, 8, 1}, {3, 6, 6, 2}, {16, 128, 1024, 1},
	} {
		var members streams.Members
		for i := range c.hosts {
			members = append(members, host(ids.NodeID(i%c.nodes+1), uint32(i), hostInfo{}))
		}
		load := map[streams.MemberID]int{}
		for _, hosts := range newView(streams.Position{}, members, c.shards, c.replicas).Shards {
			nodes := map[ids.NodeID]bool{}
			for _, h := range hosts {
				load[h]++
				nodes[h.Node] = true
			}
			if len(nodes) != c.replicas {
				t.Errorf("%+v: a shard has the hosts %v", c, hosts)
			}
		}
		loads := slices.Sorted(maps.Values(load))
		if len(loads) != c.hosts || loads[c.hosts-1] > loads[0]+1+loads[0]/4 {
			t.Errorf("%+v: the hosts with replicas have %v", c, loads)
		}
	}
}

// Balancing moves less than twice as many replicas as a host that comes or goes must.
func TestBalancingMovesFewReplicas(t *testing.T) {
	var members streams.Members
	for node := range ids.NodeID(6) {
		members = append(members, host(node+1, 1, hostInfo{}))
	}
	moved, needed := 0, 0
	for shards := 4; shards <= 64; shards++ {
		all := newView(streams.Position{}, members, shards, 2)
		for gone := range members {
			rest := newView(streams.Position{}, slices.Delete(slices.Clone(members), gone, gone+1), shards, 2)
			for shard, hosts := range all.Shards {
				for _, h := range hosts {
					if h == members[gone].ID {
						needed++
					}
					if !slices.Contains(rest.Shards[shard], h) {
						moved++
					}
				}
			}
		}
	}
	if t.Logf("%d replicas have moved, of which %d had to", moved, needed); moved >= 2*needed {
		t.Fail()
	}
}
