package node

import (
	"errors"
	"slices"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/shards"
	"dfs/views"
)

// Recovered says how a node goes on after Recover.
type Recovered struct {
	Node   ids.NodeID
	Upto   hlc.Timestamp // of the last change that it knows
	Left   []ids.NodeID  // who belongs to the cluster now
	ByHand bool          // the configuration must name just these
}

// Recover has the stopped node of a data directory go on without nodes that are lost for good, though the others are no majority. It
// fails with errs.Invalid where that is not needed, or not what the cluster can do.
func Recover(data string, lost []ids.NodeID) (r Recovered, err error) {
	i, err := Inspect(data, false)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, i.Close()) }()
	d := &DataDir{Path: data}
	if d.lostNoted() { // what there is may be a part of what it had
		return r, errLogLost(i.id.Node)
	}
	file, state, err := d.openView()
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	if err := i.id.canLose(state.View, lost); err != nil {
		return r, err
	}
	state = state.Without(lost)
	_, upto := i.vlog.Last()
	r = Recovered{Node: i.id.Node, Upto: upto, Left: state.View.NodeIDs()}
	if r.ByHand = i.id.Authority == ""; r.ByHand { // so that the lost ones are refused, and first, for it may be done twice
		i.id.Members = r.Left
		if err := writeIdentity(data, i.id); err != nil {
			return r, err
		}
	}
	return r, file.save(state)
}

// canLose fails if the node cannot, or need not, go on without the lost ones.
func (id whose) canLose(v views.View, lost []ids.NodeID) error {
	for _, n := range lost {
		switch {
		case n == id.Node:
			return errs.New(errs.Invalid, "this is the data of node %d itself", n)
		case v.ID > 0 && !v.Configured(n):
			return errs.New(errs.Invalid, "there is no node %d in the cluster, only %s", n, ids.Names(v.NodeIDs()))
		}
	}
	left := slices.DeleteFunc(v.NodeIDs(), func(n ids.NodeID) bool { return slices.Contains(lost, n) })
	switch {
	case v.ID == 0:
		return errs.New(errs.Invalid, "node %d has never been in a cluster that worked: there is nothing to go on with", id.Node)
	case len(left) >= v.Quorum():
		err := errs.New(errs.Invalid, "enough are left to go on: %s", ids.Names(left))
		return hint.Add(err, "start them, and then: dfs node remove ID")
	}
	// Until data has moved it is where it was, perhaps with nodes that have left since.
	layouts := v.Placements()
	for shard := range ids.Subgroup(id.Shards) {
		keep := shards.Keepers(layouts[len(layouts)-1], shard+1, id.Replicas)
		if !slices.ContainsFunc(keep, func(n ids.NodeID) bool { return slices.Contains(left, n) }) {
			err := errs.New(errs.Invalid, "all copies of some files are lost with %s", ids.Names(keep))
			return hint.Add(err, "start one of these if it is not lost after all; otherwise restore the files from a backup into a new cluster: dfs init --help")
		}
	}
	return nil
}

// forget has a node whose view state is lost begin anew. To the others it is one that has lost its disk, though it has its log: they do
// not count on what it may have promised (views, V7).
func (n *instance) forget() error {
	var forgotten *forgottenError
	if _, _, err := n.data.loadView(); !errors.As(err, &forgotten) {
		return err
	}
	if len(n.roster.others()) == 0 && n.roster.hadOthers() { // alone it would begin a cluster of its own, with the same files
		err := errs.Wrap(errs.Corrupt, forgotten, "node %d does not know any more who belongs to the cluster", n.cfg.ID)
		return hint.Add(err, "on another node: dfs node replace %d   (then join with that token and a new directory)", n.cfg.ID)
	}
	n.log.Warn("what this node had promised to the others is lost: it begins anew, as a node that comes", "err", forgotten)
	return makeView(n.data.Path)
}
