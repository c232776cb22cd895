package placement

import (
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/ids"
)

// someNodes returns count distinct random node IDs, sorted.
func someNodes(rng *rand.Rand, count int) []ids.NodeID {
	set := map[ids.NodeID]bool{}
	for len(set) < count {
		set[ids.NodeID(1+rng.IntN(200))] = true
	}
	var nodes []ids.NodeID
	// In any order: they are sorted below.
	for n := range set {
		nodes = append(nodes, n)
	}
	slices.Sort(nodes)
	return nodes
}

// PL1, PL2 (G8 of shards): a replica set has the right size, has no duplicates and ignores the
// order of the nodes. Adding a node moves only the replicas that it gains.
func TestReplicasOf(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		nodes := someNodes(rng, 1+rng.IntN(9))
		replicas := 1 + rng.IntN(4)
		added := nodes[rng.IntN(len(nodes))]
		without := slices.DeleteFunc(slices.Clone(nodes), func(n ids.NodeID) bool { return n == added })
		for shard := ids.Subgroup(1); shard <= 32; shard++ {
			now := ReplicasOf(nodes, shard, replicas)
			if len(now) != min(replicas, len(nodes)) || !slices.IsSorted(now) ||
				len(slices.Compact(slices.Clone(now))) != len(now) {
				t.Fatalf("%d replicas on %v: shard %d is on %v", replicas, nodes, shard, now)
			}
			shuffled := slices.Clone(nodes)
			rng.Shuffle(len(shuffled), func(i, j int) { shuffled[i], shuffled[j] = shuffled[j], shuffled[i] })
			if again := ReplicasOf(shuffled, shard, replicas); !slices.Equal(again, now) {
				t.Fatalf("the order of %v matters: %v, then %v", nodes, now, again)
			}
			before := ReplicasOf(without, shard, replicas)
			gained := slices.DeleteFunc(slices.Clone(now), func(n ids.NodeID) bool {
				return slices.Contains(before, n)
			})
			lost := slices.DeleteFunc(slices.Clone(before), func(n ids.NodeID) bool { return slices.Contains(now, n) })
			switch {
			case slices.Contains(now, added):
				if !slices.Equal(gained, []ids.NodeID{added}) || len(lost) > 1 {
					t.Fatalf("node %d joins %v: shard %d moves from %v to %v", added, without, shard, before, now)
				}
			case !slices.Equal(before, now):
				t.Fatalf("node %d joins %v and does not gain shard %d, which moves from %v to %v",
					added, without, shard, before, now)
			}
		}
		if all := ReplicasOf(nodes, ids.Namespace, replicas); !slices.Equal(all, nodes) {
			t.Fatalf("nodes %v: subgroup 0 is on %v, want all", nodes, all)
		}
	}
}

// With many shards, every node stores about an equal share.
func TestReplicasSpreadEvenly(t *testing.T) {
	const shards, replicas = 1024, 3
	rng := rand.New(rand.NewPCG(3, 4))
	for range 50 {
		nodes := someNodes(rng, 4+rng.IntN(9))
		stored := map[ids.NodeID]int{}
		for shard := ids.Subgroup(1); shard <= shards; shard++ {
			for _, n := range ReplicasOf(nodes, shard, replicas) {
				stored[n]++
			}
		}
		share := shards * replicas / len(nodes)
		for _, n := range nodes {
			if stored[n] < share*3/4 || stored[n] > share*5/4 {
				t.Fatalf("node %d of %v stores %d shards, want about %d", n, nodes, stored[n], share)
			}
		}
	}
}
