package rebalance

import (
	"context"
	"fmt"
	"slices"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/ids"
	"dfs/internal/node/config"
	"dfs/shards/group"
	"dfs/shards/placement"
)

// CheckRemoval fails if the removal of a node would lose data, with errs.NotPermitted, or leave too
// little space, with errs.NoSpace. drains says that the node's data will move first.
func (s *State) CheckRemoval(node ids.NodeID, drains bool) error {
	if !s.Layout.Split() || !s.view.Configured(node) {
		return nil
	}
	c := s.Cluster()
	if !drains {
		current := s.Cluster()
		for id, r := range s.Groups {
			current.Actual[id] = r.Members
		}
		if groups := current.OnlyOn(s.Layout, node); len(groups) > 0 {
			err := errs.New(errs.NotPermitted, "node %d has the only current replica of group %d", node, groups[0])
			return hint.Add(err, "start it and run dfs node leave there   (or %s: --force)", s.lossWithout(node, groups[0]))
		}
	}
	return checkFit(c.Without(node), s.Layout, fmt.Sprintf("without node %d", node))
}

// lossWithout says what the operator gives up with the only current replica of a group.
func (s *State) lossWithout(node ids.NodeID, g ids.Group) string {
	stale := slices.DeleteFunc(slices.Clone(s.Groups[g].Nodes), func(n ids.NodeID) bool {
		return n == node || !s.view.Configured(n)
	})
	switch {
	case len(stale) > 0:
		return fmt.Sprintf("continue from %s, without the changes that it has missed", ids.Names(stale))
	case s.Layout.OwnerOf(ids.Namespace) == g:
		return "give up the whole filesystem"
	}
	return "give up its files, which dfs lost then lists"
}

// checkFit fails with errs.NoSpace if the data of a split cluster exceeds its capacity.
func checkFit(c placement.Cluster, l placement.Layout, condition string) error {
	if data, capacity := c.Usage(l); data > capacity {
		err := errs.New(errs.NoSpace, "the data will not fit: there is about %v, and %s the cluster holds %v",
			config.Size(data>>20<<20), condition, config.Size(capacity>>20<<20))
		return hint.Add(err, "add a node or delete data first   (or accept missing replicas: --force)")
	}
	return nil
}

// CheckRemoval is State.CheckRemoval for the present state.
func (c *Controller) CheckRemoval(node ids.NodeID, drains bool) error {
	s, _ := c.current()
	return s.CheckRemoval(node, drains)
}

// Holds reports whether the cluster has or needs groups, and if so whether this node still has
// data that must move before it leaves.
func (c *Controller) Holds() (split, holds bool) {
	s, ok := c.current()
	cluster := s.Cluster()
	if ok && !cluster.NeedsGroups(s.Layout) {
		return false, false
	}
	return true, !s.Layout.Split() || slices.Contains(s.Layout.Owner[1:], group.Root) ||
		len(cluster.Holding(s.Layout, s.Self)) > 0
}

// SetReplicas changes the number of copies of data. It returns once that is durable; the replicas
// follow in the background. It fails with errs.Invalid if count is out of range, and unless force
// is set with errs.NoSpace if the data would not fit.
func (c *Controller) SetReplicas(ctx context.Context, count int, force bool) error {
	if count < 1 || count > config.MaxReplicas {
		return errs.New(errs.Invalid, "replicas: %d is not between 1 and %d", count, config.MaxReplicas)
	}
	return c.updateLayout(ctx, func(l *placement.Layout) error {
		s, _ := c.current()
		cluster := s.Cluster()
		raised := count > cluster.Wanted(*l)
		if l.Replicas = count; force || !raised || !l.Split() {
			return nil
		}
		return checkFit(cluster, *l, fmt.Sprintf("with %d replicas", count))
	})
}
