package rebalance

import (
	"context"
	"fmt"
	"slices"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/placement"
)

// CheckRemoval fails if the removal of a node would lose data, with errs.NotPermitted, or leave too
// little space, with errs.NoSpace. drains says that the node's data will move first.
func (s *State) CheckRemoval(node ids.NodeID, drains bool) error {
	if !s.view.Configured(node) {
		return nil
	}
	if groups := s.onlyCurrentOn(node); !drains && len(groups) > 0 {
		err := errs.New(errs.NotPermitted, "node %d has the only current replica of group %d", node, groups[0])
		return hint.Add(err, "start it and run dfs node leave there   (or %s: --force)", s.lossWithout(node, groups[0]))
	}
	return checkFit(s.Cluster().Without(node), s.Layout, fmt.Sprintf("without node %d", node))
}

// onlyCurrentOn returns the groups that own subgroups, and have no current replica other than node.
func (s *State) onlyCurrentOn(node ids.NodeID) []ids.Group {
	current := s.Cluster()
	for id, r := range s.Groups {
		current.Actual[id] = s.staying(id, r.Members, 0)
	}
	return current.OnlyOn(s.Layout, node)
}

// NamespaceLoss says what it means for users that the namespace continues without some changes.
const NamespaceLoss = "later creations, renames, deletions and snapshots are undone in all directories, " +
	"and files that have changed since an older snapshot or moment are lost in it"

// Losses returns sentences on the groups that would lose changes if a node were removed at once, and on
// those that would depend on nodes which are down.
func (s *State) Losses(node ids.NodeID) (losses []string) {
	for _, g := range s.Layout.Groups {
		r := s.Groups[g.ID]
		if len(s.Layout.Owned(g.ID)) == 0 || !slices.Contains(r.Holders(), node) {
			continue
		}
		switch current := s.staying(g.ID, r.Members, node); {
		case len(current) == 0:
			losses = append(losses, s.lossOf(node, g.ID)...)
		case !slices.ContainsFunc(current, s.runs(g.ID)):
			losses = append(losses, fmt.Sprintf(
				"%s would be down until a current replica returns; only %s would have one", s.subject(g.ID), ids.Names(current)))
		}
	}
	return losses
}

// subject names a group at the beginning of a sentence.
func (s *State) subject(g ids.Group) string {
	if s.Layout.OwnerOf(ids.Namespace) == g {
		return fmt.Sprintf("group %d, which holds the namespace,", g)
	}
	return fmt.Sprint("group ", g)
}

// lossOf returns sentences on a group whose only current replica is that of a node, which is given up.
func (s *State) lossOf(node ids.NodeID, g ids.Group) []string {
	losses := []string{fmt.Sprintf("%s has no other current replica, and would %s", s.subject(g), s.lossWithout(node, g))}
	if s.Layout.OwnerOf(ids.Namespace) == g && len(s.staying(g, s.Groups[g].Holders(), node)) > 0 {
		losses = append(losses, NamespaceLoss)
	}
	return losses
}

// staying returns those of nodes that still have a replica of a group after the removal of one.
func (s *State) staying(g ids.Group, nodes []ids.NodeID, removed ids.NodeID) []ids.NodeID {
	return slices.DeleteFunc(slices.Clone(nodes), func(n ids.NodeID) bool {
		return n == removed || !s.view.Configured(n) || s.Nodes[n].diskOf(g).Abandoned
	})
}

// Losses is State.Losses for the present state. It needs a quorum.
func (c *Controller) Losses(ctx context.Context, node ids.NodeID) ([]string, error) {
	if _, err := c.cfg.Registry.Refresh(ctx); err != nil {
		return nil, err
	}
	s, _ := c.current()
	return s.Losses(node), nil
}

// lossWithout says what the operator gives up with the only current replica of a group.
func (s *State) lossWithout(node ids.NodeID, g ids.Group) string {
	stale := slices.DeleteFunc(s.staying(g, s.Groups[g].Holders(), node), func(n ids.NodeID) bool {
		last, reported := s.Nodes[n].Stale[g]
		return reported && last == 0 // it has no data
	})
	var freshest ids.NodeID
	for _, n := range stale {
		if s.running(n) && s.Nodes[n].Stale[g] > s.Nodes[freshest].Stale[g] {
			freshest = n
		}
	}
	switch {
	case freshest != 0:
		return fmt.Sprintf("continue from node %d, without the changes that it has missed since %v",
			freshest, s.Nodes[freshest].Stale[g])
	case len(stale) > 0:
		return fmt.Sprintf("continue from %s, without the changes that it has missed "+
			"(it reports since when if it runs while the current replicas are down)", ids.Names(stale))
	case s.Layout.OwnerOf(ids.Namespace) == g:
		return "give up the whole filesystem"
	}
	return "give up its files, which dfs lost then lists"
}

// checkFit fails with errs.NoSpace if the data of the cluster exceeds its capacity.
func checkFit(c placement.Cluster, l placement.Layout, condition string) error {
	if data, capacity := c.Usage(l); data > capacity {
		err := errs.New(errs.NoSpace, "the data will not fit: there is about %v, and %s the cluster holds %v",
			config.Size(data>>20<<20), condition, config.Size(capacity>>20<<20))
		return hint.Add(err, "add a node or a disk, or delete data first   (or accept missing replicas: --force)")
	}
	return nil
}

// CheckRemoval is State.CheckRemoval for the present state.
func (c *Controller) CheckRemoval(node ids.NodeID, drains bool) error {
	s, _ := c.current()
	return s.CheckRemoval(node, drains)
}

// Holds reports whether this node has, or is meant to have, a replica of a group other than the root.
// It is also true while that is unknown.
func (c *Controller) Holds() bool {
	s, ok := c.current()
	return !ok || !s.Layout.Planned() || len(s.Cluster().Holding(s.Layout, s.Self)) > 0
}

// NeededEverywhere reports whether the cluster has no more nodes than replicas, so that each group
// needs this node.
func (c *Controller) NeededEverywhere() bool {
	s, _ := c.current()
	return len(s.view.Nodes) <= s.Cluster().Wanted(s.Layout)
}

// SetReplicas changes the number of copies of data. It returns once that is durable; the replicas
// follow in the background. It fails with errs.Invalid if the count is out of range, and unless
// req.Force is set with errs.NoSpace if the data would not fit.
func (c *Controller) SetReplicas(ctx context.Context, req control.ReplicasRequest) (control.ReplicasReply, error) {
	var reply control.ReplicasReply
	if req.Count < 1 || req.Count > config.MaxReplicas {
		return reply, errs.New(errs.Invalid, "replicas: %d is not between 1 and %d", req.Count, config.MaxReplicas)
	}
	err := c.updateLayout(ctx, func(l *placement.Layout) error {
		s, _ := c.current()
		cluster := s.Cluster()
		reply.Old = cluster.Wanted(*l)
		next := *l
		next.Replicas = req.Count
		if req.Count > reply.Old && !req.Force {
			if err := checkFit(cluster, next, fmt.Sprintf("with %d replicas", req.Count)); err != nil {
				return err
			}
		}
		loss := ""
		if req.Count < reply.Old {
			loss = fmt.Sprintf("replicas %d", reply.Old)
		}
		reply.Decision = req.Consent.Decide(loss)
		if reply.Applied {
			*l = next
		}
		return nil
	})
	return reply, err
}

// Running returns the nodes in the view of the root group, in ascending order.
func (c *Controller) Running() (nodes []ids.NodeID) {
	s, _ := c.current()
	for _, m := range s.view.Members {
		nodes = append(nodes, m.Node)
	}
	slices.Sort(nodes)
	return nodes
}

// Stored returns the size of the log of each group, in bytes, as far as its leader has published that.
func (c *Controller) Stored() map[ids.Group]int64 {
	s, _ := c.current()
	return s.Cluster().Stored
}

// Cluster returns what the planner would know now.
func (c *Controller) Cluster() placement.Cluster {
	s, _ := c.current()
	return s.Cluster()
}
