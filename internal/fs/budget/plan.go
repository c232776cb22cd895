package budget

import (
	"cmp"
	"maps"
	"slices"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// ScarceBytes is the low-space threshold for a cluster of any size: two log segments.
const ScarceBytes = 128 << 20

// Limit is the history budget of the cluster.
type Limit struct {
	Bytes int64
	Hard  bool // producers are refused if snapshots alone exceed Bytes
}

// ClusterLimit returns the cluster's budget, given retain.Budget.Bytes and the bytes of history,
// of capacity and of free space.
//
// By default history may take half of the space that current data leaves. A floor of 5% of the
// capacity keeps a full disk from costing all history, and snapshots may exceed the default budget
// until space runs short.
func ClusterLimit(configured uint64, history, capacity, free int64) Limit {
	if configured > 0 {
		return Limit{Bytes: int64(configured), Hard: true}
	}
	return Limit{Bytes: max((history+free)/2, capacity/20), Hard: free < max(capacity/10, ScarceBytes)}
}

// A Plan lists the operations that bring history within its budgets.
type Plan struct {
	Ops []namespace.Op // Refuse and Trim
	// Headroom is by how many bytes history can grow before a budget may be exceeded. It is
	// negative if one is exceeded now; another census is then due.
	Headroom int64
}

// Plan decides which history to thin and which producers to refuse.
func (c *Census) Plan(limit Limit) Plan {
	plan := Plan{Headroom: max(0, limit.Bytes-c.Total())}
	quotas := c.divideQuotas()
	plan.Headroom = min(plan.Headroom, quotas.headroom)
	budget := func(p retain.Producer) int64 {
		if bytes, ok := quotas.shares[p.Quota]; ok {
			return bytes
		}
		return retain.Unlimited
	}

	var demands, held []int64
	for p, u := range c.Producers {
		demands = append(demands, min(u.Total(), budget(p)))
		held = append(held, u.Snapshots)
	}
	share := fairShare(demands, limit.Bytes)
	snapshotShare := int64(retain.Unlimited)
	if limit.Hard {
		snapshotShare = fairShare(held, limit.Bytes)
	}

	groups := groupBy(c.counted, func(n *inodeHistory) retain.Producer { return n.producer })
	for _, p := range c.producersWith(quotas.refused) {
		u := c.Producers[p]
		refuse := u.Snapshots > snapshotShare || quotas.refused[p.Quota]
		if refuse != retain.GetProducer(c.names, p).Refused {
			plan.Ops = append(plan.Ops, retain.Refuse{Producer: p, Refused: refuse})
		}
		// Snapshots count against the share, but leave some of it for recent history. Thinning goes
		// below the share, so that the next write does not call for it again.
		own := min(share, budget(p))
		if allowed := max(own-u.Snapshots, own/8); u.Thinnable > allowed {
			plan.Ops = append(plan.Ops, c.thin(p, groups[p], allowed-allowed/4)...)
			plan.Headroom = -1
		}
	}
	return plan
}

// AllProducers returns the producers that have history or were ever thinned or refused, heaviest
// first.
func (c *Census) AllProducers() []retain.Producer { return c.producersWith(nil) }

// producersWith is like AllProducers, but includes some quotas in any case.
func (c *Census) producersWith(quotas map[ids.Quota]bool) []retain.Producer {
	all := slices.Collect(maps.Keys(c.Producers))
	for id := range quotas {
		all = append(all, retain.Producer{Quota: id})
	}
	retain.Producers(c.names, func(p retain.Producer, _ retain.ProducerState) { all = append(all, p) })
	slices.SortFunc(all, func(a, b retain.Producer) int {
		return cmp.Or(cmp.Compare(c.Producers[b].Total(), c.Producers[a].Total()),
			cmp.Compare(a.Quota, b.Quota), cmp.Compare(a.UID, b.UID))
	})
	return slices.Compact(all)
}

// An inodeTrim is a new horizon and the bytes that it discards.
type inodeTrim struct {
	retain.InodeHorizon
	bytes int64
}

// thin returns the operations that reduce the thinnable history of a producer to target bytes.
func (c *Census) thin(p retain.Producer, inodes []*inodeHistory, target int64) (ops []namespace.Op) {
	var trims []inodeTrim
	divide(inodes, target, func(n *inodeHistory) uint32 { return n.uid }, func(owner []*inodeHistory, target int64) {
		divide(owner, target, c.source, func(source []*inodeHistory, target int64) {
			trims = append(trims, c.trimOldest(source, thinnable(source)-target)...)
		})
	})
	slices.SortFunc(trims, func(a, b inodeTrim) int { return cmp.Compare(a.Ino, b.Ino) })
	for batch := range slices.Chunk(trims, retain.MaxTrim) {
		op := retain.Trim{Producer: p, Cutoff: c.cutoff}
		for _, trim := range batch {
			op.Inodes = append(op.Inodes, trim.InodeHorizon)
			op.Bytes += uint64(trim.bytes)
		}
		ops = append(ops, op)
	}
	return ops
}

// deletedByCutoff reports whether an inode is deleted, and was so at the cutoff (BU4).
func (c *Census) deletedByCutoff(ino ids.Ino) bool {
	_, err := namespace.Stat(c.x.At(ids.Namespace, c.cutoff), ino)
	return err != nil && namespace.Deleted(c.names, ino)
}

// divide shares total bytes among the groups of inodes with equal keys, and calls reduce for each
// group that has more thinnable history than its share (BU1).
func divide[K comparable](inodes []*inodeHistory, total int64, key func(*inodeHistory) K,
	reduce func([]*inodeHistory, int64)) {
	groups := groupBy(inodes, key)
	var demands []int64
	for _, g := range groups {
		demands = append(demands, thinnable(g))
	}
	share := fairShare(demands, total)
	for _, g := range groups {
		if thinnable(g) > share {
			reduce(g, share)
		}
	}
}

// fairShare returns the largest cap on single demands under which their sum is at most total, or
// retain.Unlimited if they fit as they are. It sorts demands.
func fairShare(demands []int64, total int64) int64 {
	slices.Sort(demands)
	for i, d := range demands {
		if share := total / int64(len(demands)-i); d > share {
			return share
		}
		total -= d
	}
	return retain.Unlimited
}

func groupBy[K comparable](inodes []*inodeHistory, key func(*inodeHistory) K) map[K][]*inodeHistory {
	groups := map[K][]*inodeHistory{}
	for _, n := range inodes {
		k := key(n)
		groups[k] = append(groups[k], n)
	}
	return groups
}

func thinnable(inodes []*inodeHistory) (bytes int64) {
	for _, n := range inodes {
		bytes += n.Thinnable
	}
	return bytes
}
