package arbiter

import (
	"slices"

	"dfs/internal/leaf/ids"
	"dfs/views"
)

// Evidence is what the files of a stopped replica say about its group.
type Evidence struct {
	Epoch   uint32       `cbor:"1,keyasint,omitempty"`
	View    ids.ViewID   `cbor:"2,keyasint,omitempty"` // the last that the replica has installed, or 0
	Members []ids.NodeID `cbor:"3,keyasint,omitempty"` // of View, ascending
	Nodes   []ids.NodeID `cbor:"4,keyasint,omitempty"` // the configuration of View, ascending
	Last    ids.Version  `cbor:"5,keyasint,omitempty"` // of the log; 0 if it is empty
}

// NewEvidence returns the evidence of a replica in an epoch, with an installed view and a log that ends at last.
func NewEvidence(epoch uint32, installed *views.View, last ids.Version) Evidence {
	r := Record{}.withView(installed)
	return Evidence{Epoch: epoch, View: r.View, Members: r.Members, Nodes: r.Nodes, Last: last}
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
// has moved on to a later view or epoch.
func (r Record) Amend(node ids.NodeID, e Evidence) Record {
	if e.Epoch != r.Epoch { // a replica enters an epoch only after its own node has read it in the registry
		return r
	}
	holders := r.Holders()
	if e.View > r.View || e.View == r.View && e.View > 0 && len(r.Members) == 0 {
		r = Record{Epoch: r.Epoch, View: e.View, Members: e.Members, Nodes: e.Nodes, Landmark: r.Landmark}
		r.Former = without(holders, e.Nodes...)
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
