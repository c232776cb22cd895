package views

import (
	"cmp"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Peer is a configured node of the cluster. Addr is its listen address, as host:port.
type Peer struct {
	Node ids.NodeID `cbor:"1,keyasint,omitempty"`
	Addr string     `cbor:"2,keyasint,omitempty"`
	// Leaving marks a node that is being decommissioned. This package only carries the flag:
	// the node votes like any other.
	Leaving bool `cbor:"3,keyasint,omitempty"`
}

// Member is one incarnation of a node. Each restart begins a new incarnation.
type Member struct {
	Node        ids.NodeID `cbor:"1,keyasint,omitempty"`
	Incarnation uint32     `cbor:"2,keyasint,omitempty"`
}

// View is a numbered list of members. A member's rank is its index in the list.
type View struct {
	ID      ids.ViewID `cbor:"1,keyasint,omitempty"`
	Members []Member   `cbor:"2,keyasint,omitempty"` // sorted by node ID
	// Nodes is the cluster configuration as of this view, sorted by node ID. A quorum of these
	// nodes decides the next view, and the members include at least a quorum of them.
	Nodes []Peer `cbor:"3,keyasint,omitempty"`
	// Floor is a lower bound for the timestamps of the view's messages. It keeps the results of
	// historical reads served in earlier views valid.
	Floor hlc.Timestamp `cbor:"4,keyasint,omitempty"`
	// Ended is the trim of the most recent earlier view that had a survivor, or nil. A survivor of
	// that view that missed the view change delivers up to this trim when it returns.
	Ended *Trim `cbor:"5,keyasint,omitempty"`
	// MinRings holds each member's LogStatus.MinRing, by rank. It is nil if all are 0.
	MinRings []uint64 `cbor:"6,keyasint,omitempty"`
}

// Rank returns the rank of node, or -1 if it is not a member.
func (v *View) Rank(node ids.NodeID) ids.Rank {
	return ids.Rank(slices.IndexFunc(v.Members, func(m Member) bool { return m.Node == node }))
}

// Configured reports whether node is in the view's configuration.
func (v *View) Configured(node ids.NodeID) bool {
	return slices.ContainsFunc(v.Nodes, func(p Peer) bool { return p.Node == node })
}

// NodeIDs returns the IDs of the configured nodes in ascending order.
func (v *View) NodeIDs() []ids.NodeID {
	out := make([]ids.NodeID, len(v.Nodes))
	for i, p := range v.Nodes {
		out[i] = p.Node
	}
	return out
}

// Quorum returns the size of a quorum: a majority of the configured nodes.
func (v *View) Quorum() int { return len(v.Nodes)/2 + 1 }

// isQuorum reports whether in is true for a quorum of the configured nodes.
func (v *View) isQuorum(in func(ids.NodeID) bool) bool {
	count := 0
	for _, p := range v.Nodes {
		if in(p.Node) {
			count++
		}
	}
	return count >= v.Quorum()
}

// Trim defines the end of a view: the first Upto[r] slots of rank r are delivered and the rest are
// discarded.
type Trim struct {
	View ids.ViewID `cbor:"1,keyasint,omitempty"`
	Upto []uint64   `cbor:"2,keyasint,omitempty"`

	// Pending is Rings.Pending of a survivor that has all slots below Upto. A later ballot may adopt the
	// trim, or a takeover may obey it, with a member that lacks some of those slots. Pending tells that
	// member which of them are nulls.
	Pending [][][2]uint64 `json:",omitempty" cbor:"3,keyasint,omitempty"`
}

// Rings describes what a wedged member holds of its view. Both fields are indexed by rank.
type Rings struct {
	Received []uint64      `cbor:"1,keyasint,omitempty"` // number of slots received
	Pending  [][][2]uint64 `cbor:"2,keyasint,omitempty"` // see multicast.Group.PendingSlots
}

// Ballot is a Paxos ballot. It orders all leaders' attempts to get the next view accepted.
type Ballot struct {
	Round uint64     `cbor:"1,keyasint,omitempty"`
	Node  ids.NodeID `cbor:"2,keyasint,omitempty"` // leader of the ballot
}

// Compare orders ballots by round, then by node. It returns -1, 0 or +1.
func (b Ballot) Compare(o Ballot) int {
	return cmp.Or(cmp.Compare(b.Round, o.Round), cmp.Compare(b.Node, o.Node))
}

// Number packs the ballot into an integer that sorts in the same order as Compare.
func (b Ballot) Number() uint64 { return b.Round<<32 | uint64(b.Node) }

// Proposal is the value that Paxos decides: the next view and the end of its predecessor.
type Proposal struct {
	Ballot Ballot `cbor:"1,keyasint,omitzero"`
	View   View   `cbor:"2,keyasint,omitzero"`
	Base   View   `cbor:"3,keyasint,omitzero"`  // predecessor of View; installed on at least one node
	Trim   *Trim  `cbor:"4,keyasint,omitempty"` // end of Base; nil if it has no survivor
}

// PersistentState is the state that must survive a restart: the last installed view, the highest
// promised ballot and the last accepted proposal.
type PersistentState struct {
	View     View      `cbor:"1,keyasint,omitzero"`
	Promised Ballot    `cbor:"2,keyasint,omitzero"`
	Accepted *Proposal `cbor:"3,keyasint,omitempty"`
}

// Without returns the state with the lost nodes forcibly removed, for recovery from permanent
// quorum loss. It deliberately violates V1: the lost nodes do not know of the change and must be
// rejected if they return. All remaining nodes must apply the same change.
func (d PersistentState) Without(lost []ids.NodeID) PersistentState {
	gone := func(n ids.NodeID) bool { return slices.Contains(lost, n) }
	v := d.View
	v.Nodes = slices.DeleteFunc(slices.Clone(v.Nodes), func(p Peer) bool { return gone(p.Node) })
	v.Members = slices.DeleteFunc(slices.Clone(v.Members), func(m Member) bool { return gone(m.Node) })
	v.MinRings = nil
	return PersistentState{View: v, Promised: d.Promised}
}

// LogStatus describes a node's log and clock in its report to the leader.
type LogStatus struct {
	End ids.Version `cbor:"1,keyasint,omitempty"` // last version in the log
	// The log has the data of its records up to here; counts only with Ready.
	Complete ids.Version `cbor:"2,keyasint,omitempty"`
	// Running hash of the log up to End; counts only with Ready.
	Hash uint64 `cbor:"3,keyasint,omitempty"`
	// The hybrid clock, which is past all that the node has promised.
	Floor hlc.Timestamp `cbor:"4,keyasint,omitempty"`
	// No node can still be active in a view before the installed one.
	OldLeasesExpired bool `cbor:"5,keyasint,omitempty"`
	Lost             bool `cbor:"6,keyasint,omitempty"` // the log of the installed view was lost
	// Bytes that the node needs for its ring in the next view.
	MinRing uint64 `cbor:"7,keyasint,omitempty"`
}

// state describes a node to its peers. The node broadcasts it on every change.
type state struct {
	Member    Member     `cbor:"1,keyasint,omitzero"`
	Attempt   uint64     `cbor:"2,keyasint,omitempty"` // incremented whenever the node restarts its view change
	Installed ids.ViewID `cbor:"3,keyasint,omitempty"` // last installed view, or 0
	Active    bool       `cbor:"4,keyasint,omitempty"` // the node has not left the installed view
	// The node left the installed view but still holds its rings.
	Survivor bool `cbor:"5,keyasint,omitempty"`
	// View that the node has caught up with as a non-member, or 0.
	CaughtUpView ids.ViewID   `cbor:"6,keyasint,omitempty"`
	Round        uint64       `cbor:"7,keyasint,omitempty"` // round of the highest promised ballot
	Links        []ids.NodeID `cbor:"8,keyasint,omitempty"` // connected nodes, including the node itself
	Nodes        []Peer       `cbor:"9,keyasint,omitempty"` // configuration of the installed view
}

func (s *state) linked(node ids.NodeID) bool { return slices.Contains(s.Links, node) }

// report is the state that a participant sends to the leader with its promise.
type report struct {
	Member       Member     `cbor:"1,keyasint,omitzero"`
	Attempt      uint64     `cbor:"2,keyasint,omitempty"`
	View         View       `cbor:"3,keyasint,omitzero"`  // last installed view
	Survivor     bool       `cbor:"4,keyasint,omitempty"` // the node still holds the rings of View
	Rings        Rings      `cbor:"5,keyasint,omitzero"`  // of View, if Survivor
	Accepted     *Proposal  `cbor:"6,keyasint,omitempty"`
	CaughtUpView ids.ViewID `cbor:"7,keyasint,omitempty"`
	Change       []Peer     `cbor:"8,keyasint,omitempty"` // requested configuration, or nil
	Exclude      ids.NodeID `cbor:"9,keyasint,omitempty"` // see Core.Exclude; 0 for none
	Log          LogStatus  `cbor:"10,keyasint,omitzero"`
}

// stateless reports whether the node has no view state although views exist. It is either new, or
// has lost its disk and with it its promises.
func (r *report) stateless(base ids.ViewID) bool {
	return base > 0 && r.View.ID == 0 && r.Accepted == nil
}

// minRings returns View.MinRings for the given participants.
func (l *leader) minRings(members []Member) []uint64 {
	sizes := make([]uint64, len(members))
	for r, m := range members {
		sizes[r] = l.reports[m.Node].Log.MinRing
	}
	if !slices.ContainsFunc(sizes, func(size uint64) bool { return size > 0 }) {
		return nil
	}
	return sizes
}
