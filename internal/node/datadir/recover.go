package datadir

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

// Recovered is the result of Recover.
type Recovered struct {
	Node      ids.NodeID
	Upto      hlc.Timestamp // time of the last operation in the node's log
	Remaining []ids.NodeID  // the new configuration
	Static    bool          // the operator must update the peers setting
}

// Recover forcibly removes permanently lost nodes from the view state of a stopped node, so that a
// minority can form a quorum. It fails with errs.Invalid if the remaining nodes already are a
// quorum, or if all replicas of a shard are lost.
func Recover(data string, lost []ids.NodeID) (r Recovered, err error) {
	i, err := Inspect(data, false)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, i.Close()) }()
	d := &Dir{Path: data}
	if d.hasLostMarker() { // the log may be incomplete
		return r, LogLostError(i.id.Node)
	}
	file, state, err := d.OpenView()
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	if err := i.id.checkRecoverable(state.View, lost); err != nil {
		return r, err
	}
	state = state.Without(lost)
	_, upto := i.vlog.Last()
	r = Recovered{Node: i.id.Node, Upto: upto, Remaining: state.View.NodeIDs()}
	r.Static = i.id.Authority == ""
	if r.Static { // reject the lost nodes; done first because it is idempotent
		i.id.Members = r.Remaining
		if err := writeIdentity(data, i.id); err != nil {
			return r, err
		}
	}
	return r, file.Save(state)
}

// checkRecoverable fails if recovery without the lost nodes is impossible or unnecessary.
func (id Identity) checkRecoverable(v views.View, lost []ids.NodeID) error {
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
		return errs.New(errs.Invalid, "node %d has never been in a view: there is nothing to recover", id.Node)
	case len(left) >= v.Quorum():
		err := errs.New(errs.Invalid, "a quorum remains: %s", ids.Names(left))
		return hint.Add(err, "start them, and then: dfs node remove ID")
	}
	// During rebalancing only the stable placement has all data. It may include nodes that have
	// left.
	placements := v.Placements()
	for shard := range ids.Subgroup(id.Shards) {
		replicas := shards.ReplicasOf(placements[len(placements)-1], shard+1, id.Replicas)
		if !slices.ContainsFunc(replicas, func(n ids.NodeID) bool { return slices.Contains(left, n) }) {
			err := errs.New(errs.Invalid, "all copies of some files are lost with %s", ids.Names(replicas))
			return hint.Add(err, "start one of these if it is not lost after all; "+
				"otherwise restore the files from a backup into a new cluster: dfs init --help")
		}
	}
	return nil
}
