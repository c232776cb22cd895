package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
)

// cluster answers questions about a status.
type cluster struct{ *control.Status }

// hasView reports whether the reporting node is in an open view of the root group.
func (c cluster) hasView() bool { return len(c.Groups) > 0 && !c.Groups[0].Unavailable }

func (c cluster) node(id ids.NodeID) control.Node {
	if i := slices.IndexFunc(c.Nodes, func(n control.Node) bool { return n.Node == id }); i >= 0 {
		return c.Nodes[i]
	}
	return control.Node{Node: id}
}

func (c cluster) group(id ids.Group) control.Group {
	if i := slices.IndexFunc(c.Groups, func(g control.Group) bool { return g.Group == id }); i >= 0 {
		return c.Groups[i]
	}
	return control.Group{Group: id}
}

func isAny(control.Node) bool         { return true }
func isConnected(n control.Node) bool { return n.Connected }

// count counts the nodes that match, without those that are still joining.
func (c cluster) count(match func(control.Node) bool) (count int) {
	for _, n := range c.Nodes {
		if !n.Expected && match(n) {
			count++
		}
	}
	return count
}

// down returns those of nodes that are not connected.
func (c cluster) down(nodes []ids.NodeID) []ids.NodeID {
	return slices.DeleteFunc(slices.Clone(nodes), func(id ids.NodeID) bool { return c.node(id).Connected })
}

// catchingUp returns the running nodes that should have a current replica of g, and do not.
func (c cluster) catchingUp(g control.Group) []ids.NodeID {
	return slices.DeleteFunc(slices.Clone(g.Wanted), func(id ids.NodeID) bool {
		n := c.node(id)
		stopped := slices.ContainsFunc(n.Faults, func(f control.Fault) bool {
			return f.Kind != ReplicaDamaged && f.Kind != MoveFailed && f.Group != nil && *f.Group == g.Group
		})
		stopped = stopped || slices.ContainsFunc(n.Disks, func(d control.Disk) bool {
			return d.Broken() && slices.Contains(d.Groups, g.Group)
		})
		return !n.InView || n.Full || n.Demoted || stopped || slices.Contains(g.Members, id)
	})
}

// brokenDisks names the disks that do not work and have a replica of a group, or returns "".
func (c cluster) brokenDisks(g ids.Group) string {
	var names []string
	for _, n := range c.Nodes {
		for _, d := range n.Disks {
			if d.Broken() && slices.Contains(d.Groups, g) {
				names = append(names, d.Path+" on "+c.name(n.Node))
			}
		}
	}
	return strings.Join(names, ", ")
}

// stores reports whether a node is a configured replica of any files.
func (c cluster) stores(id ids.NodeID) bool {
	return slices.ContainsFunc(c.Groups, func(g control.Group) bool {
		return g.HasFiles() && slices.Contains(g.Nodes, id)
	})
}

// hasSpare reports whether the running nodes are enough for all replicas.
func (c cluster) hasSpare() bool {
	return c.count(func(n control.Node) bool { return n.InView && !n.Leaving }) >= c.Replicas
}

// name names a node with its host, or else its address. The ID 0 stands for the client that asks.
func (c cluster) name(id ids.NodeID) string {
	switch n := c.node(id); {
	case id == 0:
		return "this client"
	case n.Host == "" && n.Address == "":
		return fmt.Sprint("node ", id)
	default:
		return fmt.Sprintf("node %d (%s)", id, cmp.Or(n.Host, n.Address))
	}
}

func (c cluster) names(nodes []ids.NodeID) string {
	var names []string
	for _, id := range nodes {
		names = append(names, c.name(id))
	}
	return cmp.Or(strings.Join(names, ", "), "its nodes")
}
