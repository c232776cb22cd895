package object

import (
	"encoding/json"
	"slices"
	"testing"

	"dfs/internal/ids"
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
