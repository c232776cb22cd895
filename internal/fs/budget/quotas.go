package budget

import (
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// Sum returns the history that is charged to some quotas.
func (c *Census) Sum(quotas []ids.Quota) (sum Usage) {
	for _, id := range quotas {
		sum = sum.plus(c.Producers[retain.Producer{Quota: id}])
	}
	return sum
}

// quotaBudgets is what the history budgets of the quotas mean for each of them as a producer.
type quotaBudgets struct {
	shares   map[ids.Quota]int64 // bytes of history that the producer may keep
	refused  map[ids.Quota]bool  // has only the producers that a budget refuses
	headroom int64               // as in Plan
}

// A quotaNode is a quota in the tree of nested quotas.
type quotaNode struct {
	id     ids.Quota
	budget int64
	inner  []*quotaNode
	usage  Usage // with that of the inner quotas
	demand int64 // the part of usage that this budget and the inner ones allow
}

// divideQuotas applies each quota's budget to all that is inside it. The quota's own files and each quota
// directly inside it get a fair share.
func (c *Census) divideQuotas() quotaBudgets {
	inner := map[ids.Quota][]*quotaNode{}
	namespace.Quotas(c.names, func(id ids.Quota, q namespace.Quota) bool {
		if !q.Remnant { // its history counts for the quota around it
			inner[q.Outer] = append(inner[q.Outer], &quotaNode{id: id, budget: int64(q.HistoryBudget())})
		}
		return true
	})
	b := quotaBudgets{shares: map[ids.Quota]int64{}, refused: map[ids.Quota]bool{}, headroom: retain.Unlimited}
	for _, top := range inner[0] {
		c.measure(top, inner)
		c.assign(&b, top, retain.Unlimited, false)
	}
	return b
}

// measure fills in the tree of n. inner has the quotas directly inside each.
func (c *Census) measure(n *quotaNode, inner map[ids.Quota][]*quotaNode) {
	n.inner = inner[n.id]
	n.usage = c.Producers[retain.Producer{Quota: n.id}]
	n.demand = n.usage.Total()
	for _, child := range n.inner {
		c.measure(child, inner)
		n.usage = n.usage.plus(child.usage)
		n.demand += child.demand
	}
	n.demand = min(n.demand, n.budget)
}

// assign records the decisions for the tree of n. The quotas around n leave it share bytes, and may refuse it.
func (c *Census) assign(b *quotaBudgets, n *quotaNode, share int64, refused bool) {
	b.headroom = min(b.headroom, max(0, n.budget-n.usage.Total()))
	if n.usage.Fragments > n.budget {
		b.headroom = 0 // deleting even a small file may end the refusal
	}
	if refused || max(n.usage.Snapshots, n.usage.Fragments) > n.budget {
		b.refused[n.id] = true
	}
	demands := []int64{c.Producers[retain.Producer{Quota: n.id}].Total()}
	for _, child := range n.inner {
		demands = append(demands, child.demand)
	}
	share = min(share, n.budget)
	share = min(share, fairShare(demands, share))
	b.shares[n.id] = share
	for _, child := range n.inner {
		c.assign(b, child, share, b.refused[n.id])
	}
}
