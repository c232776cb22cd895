package control

import (
	"slices"

	"dfs/internal/leaf/ids"
)

// Overview is the part of a node's Status that any user of a mount may see, on a client too. It
// leaves out the node's process and log, the clients, the programs and the snapshots.
type Overview struct {
	Cluster     string       `json:"cluster"`
	Node        ids.NodeID   `json:"node"` // the node that reports
	Phase       Phase        `json:"phase"`
	Reason      string       `json:"reason,omitempty"`
	Replicas    int          `json:"replicas"`
	Nodes       []Node       `json:"nodes"`
	Groups      []Group      `json:"groups"`
	Rebalancing *Rebalancing `json:"rebalancing,omitempty"`
}

// Overview returns the public part of s. It shares memory with s.
func (s *Status) Overview() *Overview {
	nodes := slices.Clone(s.Nodes)
	for i, n := range nodes {
		if n.Node == s.Node && n.Address == "" {
			nodes[i].Address = s.Listen
		}
	}
	return &Overview{
		Cluster: s.Cluster, Node: s.Node, Phase: s.Phase, Reason: s.Reason, Replicas: s.Replicas,
		Nodes: nodes, Groups: s.Groups, Rebalancing: s.Rebalancing,
	}
}
