package object

import (
	"cmp"
	"encoding/json"
	"hash/fnv"
	"slices"

	"dfs/internal/hlc"
	"dfs/internal/streams"
)

// AllHosts is the value of Options.Replicas that puts every shard on every host.
const AllHosts = -1

// A View is one state of an object's roster, and the shard map that follows from it. It must not be
// modified.
type View struct {
	Number uint64 // increases
	Time   hlc.Timestamp
	Hosts  []streams.MemberID   // in the order in which they joined
	Shards [][]streams.MemberID // the hosts of each shard

	updates map[Method]bool // those that all hosts have
}

// hostInfo is the streams.Member.Info of a host in the roster.
type hostInfo struct {
	Status  string   `json:"status"`
	Updates []Method `json:"updates"`
	Local   []byte   `json:"local"` // bitmap of the shards whose stream its node stores
}

func (h *hostInfo) isLocal(shard int) bool {
	return shard/8 < len(h.Local) && h.Local[shard/8]&(1<<(shard%8)) != 0
}

// newView computes the view for the members of a roster.
func newView(at streams.Position, members streams.Members, shards, replicas int) *View {
	v := &View{Number: at.Version, Time: at.Time, updates: map[Method]bool{}}
	infos, having := make([]hostInfo, len(members)), map[Method]int{}
	for i, m := range members {
		v.Hosts = append(v.Hosts, m.ID)
		_ = json.Unmarshal(m.Info, &infos[i]) // a host without valid information has no methods
		for _, method := range infos[i].Updates {
			having[method]++
			v.updates[method] = having[method] == len(members)
		}
	}
	if replicas == AllHosts || replicas > len(members) {
		replicas = len(members)
	}
	for shard := range shards {
		v.Shards = append(v.Shards, rank(v.Hosts, infos, shard)[:replicas])
	}
	return v
}

// rank orders hosts by their claim to a shard. It prefers distinct nodes, then nodes that store the
// shard's stream, and then follows rendezvous hashing, so that a change of hosts moves few replicas.
func rank(hosts []streams.MemberID, infos []hostInfo, shard int) []streams.MemberID {
	type claim struct {
		host          streams.MemberID
		earlier, away int // hosts before it on its node; 1 unless the stream is local
		weight        uint64
	}
	claims, perNode := make([]claim, len(hosts)), map[uint64]int{}
	for i, host := range hosts {
		node := uint64(host.Node)
		claims[i] = claim{host: host, earlier: perNode[node], weight: mix(node<<32 | uint64(shard))}
		if perNode[node]++; !infos[i].isLocal(shard) {
			claims[i].away = 1
		}
	}
	slices.SortFunc(claims, func(a, b claim) int {
		return cmp.Or(cmp.Compare(a.earlier, b.earlier), cmp.Compare(a.away, b.away), cmp.Compare(a.weight, b.weight))
	})
	ranked := make([]streams.MemberID, len(claims))
	for i, c := range claims {
		ranked[i] = c.host
	}
	return ranked
}

// ShardFor maps a key to a shard in [0, shards). Programs rely on it never changing.
func ShardFor(key string, shards int) int {
	h := fnv.New64a()
	h.Write([]byte(key))
	return int(mix(h.Sum64()) % uint64(shards))
}

// mix is the finalizer of SplitMix64 (Steele, Lea and Flood, 2014).
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
