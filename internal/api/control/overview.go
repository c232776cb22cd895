package control

import (
	"slices"
	"time"

	"dfs/internal/leaf/ids"
)

// Overview is the part of a node's Status that any user of a mount may see, on a client too. It
// leaves out the node's process and log, the clients, the programs and the snapshots.
type Overview struct {
	Health      Health       `json:"health"`
	Now         time.Time    `json:"now"`
	Cluster     string       `json:"cluster"`
	Node        ids.NodeID   `json:"node"` // the node that reports
	Phase       Phase        `json:"phase"`
	Reason      string       `json:"reason,omitempty"`
	Replicas    int          `json:"replicas"`
	Nodes       []Node       `json:"nodes"`
	Groups      []Group      `json:"groups"`
	Rebalancing *Rebalancing `json:"rebalancing,omitempty"`
	Upgrade     *Upgrade     `json:"upgrade,omitempty"` // without the clients and any errors
	Losses      Losses       `json:"losses,omitzero"`   // of the mount that was asked

	// Backup has no endpoint, recipients or errors, which may name accounts and keys. The target, like the
	// paths of the disks, says where data is and gives no access to it.
	Backup *Backup `json:"backup,omitempty"`
}

// Overview returns the public part of s. It shares memory with s.
func (s *Status) Overview() *Overview {
	nodes := slices.Clone(s.Nodes)
	for i := range nodes {
		nodes[i].Faults = nil
		nodes[i].Disks = slices.Clone(nodes[i].Disks)
		for j := range nodes[i].Disks {
			nodes[i].Disks[j].Reason = "" // like the details of problems
		}
	}
	health := s.Health
	health.Problems = slices.Clone(health.Problems)
	for i := range health.Problems {
		health.Problems[i].Detail = ""
	}
	return &Overview{
		Health: health, Now: s.Now,
		Cluster: s.Cluster, Node: s.Node, Phase: s.Phase, Reason: s.Reason, Replicas: s.Replicas,
		Nodes: nodes, Groups: s.Groups, Rebalancing: s.Rebalancing, Backup: publicBackup(s.Backup),
		Losses: s.Losses, Upgrade: s.Upgrade.public(),
	}
}

// publicBackup returns what an Overview has of b, which may be nil.
func publicBackup(b *Backup) *Backup {
	if b == nil {
		return nil
	}
	public := *b
	public.Endpoint = ""
	public.Recipients = nil
	public.Error = ""
	public.ExpireError = ""
	public.Blocked = nil
	public.Damage = ""
	public.Checked.Error = ""
	if g := b.GivenUp; g != nil {
		public.GivenUp = &BackupGivenUp{Began: g.Began, Ended: g.Ended, NoRoom: g.NoRoom}
	}
	for _, a := range b.Blocked {
		public.Blocked = append(public.Blocked, BackupAccess{Node: a.Node})
	}
	return &public
}

// Status returns a status that has only the fields of o. It shares memory with o.
func (o *Overview) Status() *Status {
	return &Status{
		Health: o.Health, Now: o.Now, Cluster: o.Cluster, Node: o.Node, Phase: o.Phase, Reason: o.Reason,
		Replicas: o.Replicas, Nodes: o.Nodes, Groups: o.Groups, Rebalancing: o.Rebalancing, Backup: o.Backup,
		Losses: o.Losses, Upgrade: o.Upgrade,
	}
}
