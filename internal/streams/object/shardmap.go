package object

import (
	"cmp"
	"encoding/json"
	"hash/fnv"
	"slices"

	"dfs/internal/leaf/hlc"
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

	infos  []hostInfo     // of the hosts
	having map[Method]int // how many hosts list an update or a field
}

// has reports whether there are hosts, and all of them have an update or a signature.
func (v *View) has(m Method) bool { return len(v.Hosts) > 0 && v.having[m] == len(v.Hosts) }

// hasAny reports whether there are hosts, and each has one of some methods.
func (v *View) hasAny(of ...Method) bool {
	return slices.ContainsFunc(of, v.has) || len(v.Hosts) > 0 && !slices.ContainsFunc(v.infos, func(h hostInfo) bool {
		return !slices.ContainsFunc(h.methods(), func(m Method) bool { return slices.Contains(of, m) })
	})
}

// hostInfo is the streams.Member.Info of a host in the roster.
type hostInfo struct {
	Status      string `json:"status"`
	Divergences int    `json:"divergences,omitempty"` // the checks that its replicas have lost
	Conflict    int64  `json:"conflict,omitempty"`    // when a check last had no majority, in Unix seconds
	Methods     []byte `json:"methods"`               // its updates, signatures and fields, little-endian
	Local       []byte `json:"local"`                 // bitmap of the shards whose stream its node stores
}

// methods returns the updates and fields, each once.
func (h *hostInfo) methods() (all []Method) {
	for m, rest, ok := splitMessage(h.Methods); ok; m, rest, ok = splitMessage(rest) {
		all = append(all, m)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (h *hostInfo) isLocal(shard int) bool {
	return shard/8 < len(h.Local) && h.Local[shard/8]&(1<<(shard%8)) != 0
}

// newView computes the view for the members of a roster.
func newView(at streams.Position, members streams.Members, shards, replicas int) *View {
	infos := make([]hostInfo, len(members))
	v := &View{Number: at.Version, Time: at.Time, infos: infos, having: map[Method]int{}}
	for i, m := range members {
		v.Hosts = append(v.Hosts, m.ID)
		_ = json.Unmarshal(m.Info, &infos[i]) // a host without valid information has no methods
		for _, method := range infos[i].methods() {
			v.having[method]++
		}
	}
	if replicas == AllHosts || replicas > len(members) {
		replicas = len(members)
	}
	claims := make([][]claim, shards)
	for shard := range claims {
		claims[shard] = rank(v.Hosts, infos, shard)
	}
	balance(claims, replicas, len(members))
	v.Shards = make([][]streams.MemberID, shards)
	for shard := range claims {
		for _, c := range claims[shard][:replicas] {
			v.Shards[shard] = append(v.Shards[shard], v.Hosts[c.host])
		}
	}
	return v
}

// A claim describes one host as a place for one shard.
type claim struct {
	host    int // index in View.Hosts
	node    uint64
	earlier int // hosts before it on its node
	away    int // 1 unless its node stores the stream
	weight  uint64
}

// rank orders hosts by their claim to a shard. It prefers distinct nodes, then nodes that store the
// shard's stream, and then follows rendezvous hashing, so that a change of hosts moves few replicas.
func rank(hosts []streams.MemberID, infos []hostInfo, shard int) []claim {
	claims := make([]claim, len(hosts))
	perNode := map[uint64]int{}
	for i, host := range hosts {
		node := uint64(host.Node)
		claims[i] = claim{host: i, node: node, earlier: perNode[node], weight: mix(node<<32 | uint64(shard))}
		perNode[node]++
		if !infos[i].isLocal(shard) {
			claims[i].away = 1
		}
	}
	slices.SortFunc(claims, func(a, b claim) int {
		return cmp.Or(cmp.Compare(a.earlier, b.earlier), cmp.Compare(a.away, b.away), cmp.Compare(a.weight, b.weight))
	})
	return claims
}

// balance evens out the load, where the first claims of each shard are its replicas. Hashing alone
// fails at that if there are few shards, or several hosts on a node. Each exchange lowers the sum of
// the squared loads, so the loop ends.
func balance(shards [][]claim, replicas, hosts int) {
	load := make([]int, hosts)
	for _, claims := range shards {
		for _, c := range claims[:replicas] {
			load[c.host]++
		}
	}
	for moved := true; moved; {
		moved = false
		for _, claims := range shards {
			holders := claims[:replicas]
			others := claims[replicas:]
			for i, from := range holders {
				j := slices.IndexFunc(others, func(to claim) bool {
					return overloaded(load[from.host], load[to.host]) && mayReplace(holders, from, to)
				})
				if j >= 0 {
					load[from.host]--
					load[others[j].host]++
					holders[i] = others[j]
					others[j] = from
					moved = true
				}
			}
		}
	}
}

// overloaded reports whether a host with a replicas should give one to a host with b. It tolerates a
// quarter more, so that a change of hosts moves few replicas of an object with many shards.
func overloaded(a, b int) bool { return a > b+1+b/4 }

// mayReplace reports whether a replica can move without leaving its stream or sharing a node.
func mayReplace(holders []claim, from, to claim) bool {
	return to.node == from.node ||
		to.away <= from.away && !slices.ContainsFunc(holders, func(c claim) bool { return c.node == to.node })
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
