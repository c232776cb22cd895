package arbiter

import (
	"slices"

	"dfs/internal/leaf/ids"
	"dfs/views"
)

// Evidence is what the files of a stopped replica say about its group.
type Evidence struct {
	Epoch uint32
	View  views.View  // the last that the replica has installed; its ID is 0 if there is none
	Last  ids.Version // of the log; 0 if it is empty
}

// Amend returns the record with the views that the replica on a node knows of, and r does not (AR10).
//
// A node can drop out of the root group and stay in its other groups, because one member is enough to register
// a view. If the cluster is then recovered from that node by force, its registry lacks those views. A record that
// names no view would have the group founded a second time, on top of its log. A record with an old view would
// let a member of that view take over, although another survivor has a longer log, and would give the numbers of
// the missing views to new ones.
//
// The highest view wins in whichever order the survivors amend a record. Amend changes nothing once the group
// has moved on to a later view or epoch. No replica has a later epoch than its record: a replica learns of an
// epoch from its own node's registry, and the cluster continues with the latest registry of any survivor (V10).
func (r Record) Amend(node ids.NodeID, e Evidence) Record {
	if e.Epoch != r.Epoch {
		return r
	}
	holders := r.Holders()
	if e.View.ID > r.View || e.View.ID == r.View && r.View > 0 && len(r.Members) == 0 {
		r = r.withView(&e.View)
		r.Former = without(holders, r.Nodes...)
	}
	// The replica was catching up with a view that no survivor has installed, as far as the record knows. So
	// all members of that view are lost, and the longest log continues as one that is out of date.
	if e.Last.View() > r.View {
		r = Record{Epoch: r.Epoch, View: e.Last.View(), Nodes: r.Nodes, Former: r.Former, Landmark: r.Landmark}
	}
	if e.Last > 0 && e.Last.View() == r.View && !slices.Contains(r.Holders(), node) {
		r.Former = slices.Sorted(slices.Values(append([]ids.NodeID{node}, r.Former...)))
	}
	return r
}
