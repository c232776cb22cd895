package budget

import (
	"cmp"
	"maps"
	"slices"

	"dfs/internal/ids"
	"dfs/namespace"
)

// ScarceBytes is the low-space threshold for a cluster of any size: two log segments.
const ScarceBytes = 128 << 20

// Limit is the history budget of the cluster.
type Limit struct {
	Bytes int64
	Hard  bool // producers are refused if snapshots alone exceed Bytes
}

// ClusterLimit returns the cluster's budget, given namespace.Budget.Bytes and the bytes of history,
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
	budgets := map[ids.Quota]int64{}
	namespace.Quotas(c.names, func(id ids.Quota, q namespace.Quota) bool {
		budgets[id] = int64(q.HistoryBudget())
		plan.Headroom = min(plan.Headroom, max(0, budgets[id]-c.Producers[namespace.Producer{Quota: id}].Total()))
		return true
	})
	budget := func(p namespace.Producer) int64 { return cmp.Or(budgets[p.Quota], namespace.Unlimited) }

	var demands, held []int64
	for p, u := range c.Producers {
		demands, held = append(demands, min(u.Total(), budget(p))), append(held, u.Snapshots)
	}
	share, snapshotShare := fairShare(demands, limit.Bytes), int64(namespace.Unlimited)
	if limit.Hard {
		snapshotShare = fairShare(held, limit.Bytes)
	}

	groups := groupBy(slices.Collect(maps.Values(c.inodes)), func(n *inode) namespace.Producer { return n.producer })
	for _, p := range c.AllProducers() {
		u := c.Producers[p]
		if u.Fragments > budget(p) {
			plan.Headroom = min(plan.Headroom, 0) // deleting even a small file may end the refusal
		}
		refuse := u.Snapshots > snapshotShare || max(u.Snapshots, u.Fragments) > budget(p)
		if refuse != namespace.GetProducer(c.names, p).Refused {
			plan.Ops = append(plan.Ops, namespace.Refuse{Producer: p, Refused: refuse})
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
func (c *Census) AllProducers() []namespace.Producer {
	all := slices.Collect(maps.Keys(c.Producers))
	namespace.Producers(c.names, func(p namespace.Producer, _ namespace.ProducerState) { all = append(all, p) })
	slices.SortFunc(all, func(a, b namespace.Producer) int {
		return cmp.Or(cmp.Compare(c.Producers[b].Total(), c.Producers[a].Total()),
			cmp.Compare(a.Quota, b.Quota), cmp.Compare(a.UID, b.UID))
	})
	return slices.Compact(all)
}

// An inodeTrim is a new horizon and the bytes that it discards.
type cut struct {
	namespace.InodeHorizon
	bytes int64
}

// thin returns the operations that reduce the thinnable history of a producer to target bytes.
func (c *Census) thin(p namespace.Producer, inodes []*inode, target int64) (ops []namespace.Op) {
	var cuts []cut
	divide(inodes, target, func(n *inode) uint32 { return n.uid }, func(owner []*inode, target int64) {
		divide(owner, target, c.source, func(source []*inode, target int64) {
			cuts = append(cuts, c.cutOldest(source, thinnable(source)-target)...)
		})
	})
	slices.SortFunc(cuts, func(a, b cut) int { return cmp.Compare(a.Ino, b.Ino) })
	for batch := range slices.Chunk(cuts, namespace.MaxTrim) {
		op := namespace.Trim{Producer: p, Cutoff: c.cutoff}
		for _, cut := range batch {
			op.Inodes, op.Bytes = append(op.Inodes, cut.InodeHorizon), op.Bytes+uint64(cut.bytes)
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
func divide[K comparable](inodes []*inode, total int64, key func(*inode) K, reduce func([]*inode, int64)) {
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
// namespace.Unlimited if they fit as they are. It sorts demands.
func fairShare(demands []int64, total int64) int64 {
	slices.Sort(demands)
	for i, d := range demands {
		if share := total / int64(len(demands)-i); d > share {
			return share
		}
		total -= d
	}
	return namespace.Unlimited
}

func groupBy[K comparable](inodes []*inode, key func(*inode) K) map[K][]*inode {
	groups := map[K][]*inode{}
	for _, n := range inodes {
		k := key(n)
		groups[k] = append(groups[k], n)
	}
	return groups
}

func thinnable(inodes []*inode) (bytes int64) {
	for _, n := range inodes {
		bytes += n.Thinnable
	}
	return bytes
}
