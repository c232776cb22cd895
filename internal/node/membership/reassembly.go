package membership

import (
	"context"

	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
)

// Refound is Init for the disks of a node whose cluster has lost all data directories (package reassembly). The node
// gets the ID, and the cluster the name and the settings, that m has. lost is datadir.Reassembly.Lost. The caller
// adds the disks.
func Refound(c config.Config, m *datadir.Manifest, lost []ids.NodeID) (*Created, error) {
	c.ID = m.Owner.Node
	c.Cluster = m.Owner.Cluster
	c.Shards = m.Shards
	c.Replicas = m.Replicas
	c.Insecure = m.Insecure
	c, err := checkNew(c)
	if err != nil {
		return nil, err
	}
	lock, err := datadir.LockEmpty(c.Data)
	if err != nil {
		return nil, err
	}
	defer lock.Release()
	if err := datadir.SetReassembly(c.Data, m, lost); err != nil {
		return nil, datadir.WithDiskHint(err, c.Data)
	}
	return found(c, nil, m.Format)
}

// Reassemble makes the node admit only the former nodes of a cluster, with their IDs, for as long as open returns
// true. Call it before Connect.
func (m *Manager) Reassemble(former datadir.Label, open func() bool) {
	m.admission.former = func() *datadir.Label {
		if open() {
			return &former
		}
		return nil
	}
}

// RefuseWhile makes the node admit no other for as long as recovering returns true. Call it before Connect.
//
// A node that joined during a forced recovery would not know of that recovery. It could get an ID that the
// registry has forgotten, plan with a layout that is out of date, and serve clients too early.
func (m *Manager) RefuseWhile(recovering func() bool) {
	if !m.standalone() {
		m.admission.recovering = recovering
	}
}

// ReserveIDs keeps new nodes from getting the IDs up to last. It needs a quorum.
func (m *Manager) ReserveIDs(ctx context.Context, last ids.NodeID) error {
	return m.admission.updateClaims(ctx, func(t *claimTable) error {
		t.LastNode = max(t.LastNode, last)
		return nil
	})
}

// formerCluster returns the cluster from whose disks this one is being made, or nil.
func (a *admission) formerCluster() *datadir.Label {
	if a.former == nil {
		return nil
	}
	return a.former()
}

// reassembles reports whether the cluster is waiting for the disks of a node.
func (a *admission) reassembles(n identity.FormerNode) bool {
	former := a.formerCluster()
	return former != nil && n.Node != 0 && n.Cluster == former.Cluster && n.Authority == former.Authority
}

// replacedBy returns the ID that a joiner takes over, or 0 if it gets a new one. n is the node that has used its disks.
// replacedBy fails, before the token is used up, if the joiner could not use those disks.
func (a *admission) replacedBy(token identity.Token, n identity.FormerNode) (ids.NodeID, error) {
	switch {
	case a.reassembles(n) && n.Node <= maxNode:
		return n.Node, nil
	case a.formerCluster() != nil:
		return 0, hint.Add(errs.New(errs.Invalid, "the cluster is being recovered from its disks, and admits only those"),
			"name all disks of a former node with --disk; other machines can join when dfs status says ok")
	case n.Node == 0:
		return token.Replace, nil
	case n.Authority != a.creds.Authority().Origin():
		err := errs.New(errs.Exists, "the disks have data of node %d of another cluster, called %q", n.Node, n.Cluster)
		return 0, hint.Add(err, "they are unchanged, and may have the last copy of its files. If that cluster has lost "+
			"all its data directories, rebuild it from its disks: dfs node recover --help")
	case n.Node != token.Replace:
		err := errs.New(errs.Exists, "the disks have data of node %d", n.Node)
		return 0, hint.Add(err, "to continue with them, use a token from: dfs node replace %d", n.Node)
	}
	return token.Replace, nil
}
