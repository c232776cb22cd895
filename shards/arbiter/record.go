package arbiter

import (
	"maps"
	"reflect"
	"slices"
	"strconv"

	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/views"
)

// Key returns the registry key of a group's Record.
func Key(g ids.Group) string { return "group/" + strconv.Itoa(int(g)) }

// A Record is the actual state of a group. It is zero until the first replica creates it.
type Record struct {
	Epoch   uint32       `json:"epoch"`             // starts at 1, and increases with each takeover
	View    ids.ViewID   `json:"view,omitempty"`    // the registered view; 0 until the group has formed
	Members []ids.NodeID `json:"members,omitempty"` // of View, ascending; they have all operations
	Nodes   []ids.NodeID `json:"nodes"`             // the configuration, ascending
	// Trim is the end of View, once the group's Paxos has decided it. It is nil before.
	Trim *views.Trim `json:"trim,omitempty"`
	// Stale says that the replica which has taken over did not know View, until it registers a view. It
	// skips the numbers up to View, whose versions name other operations. For the same reason it does
	// not salvage: its last view has ended, with a trim that it does not know.
	Stale bool `json:"stale,omitempty"`
	// Former are the nodes that takeovers have dropped from the configuration, ascending. They keep
	// their logs until all wanted nodes are members, in case the taker is lost too.
	Former []ids.NodeID `json:"former,omitempty"`
	// Offers has the last version of each replica that is ready to take over, although it is out of
	// date or has lost its view state.
	Offers map[ids.NodeID]ids.Version `json:"offers,omitempty"`
	// Landmark is a recent one of this epoch, or zero. Each of Members has it, unless it is an old copy (AR9).
	Landmark landmark.Landmark `json:"landmark,omitzero"`
}

// Equal reports whether two records are the same, apart from their landmarks. A busy group renews its landmark
// every few seconds, and no decision must fail for that.
func (r Record) Equal(o Record) bool {
	return r.Epoch == o.Epoch && r.View == o.View && r.Stale == o.Stale && slices.Equal(r.Members, o.Members) &&
		slices.Equal(r.Nodes, o.Nodes) && reflect.DeepEqual(r.Trim, o.Trim) && slices.Equal(r.Former, o.Former) &&
		maps.Equal(r.Offers, o.Offers)
}

// Holders returns the nodes from whose replicas the group can continue, ascending. Those that are
// not among Members are out of date.
func (r Record) Holders() []ids.NodeID {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.Nodes, r.Former))))
}

// without returns a copy of nodes that lacks the given ones.
func without(nodes []ids.NodeID, these ...ids.NodeID) []ids.NodeID {
	return slices.DeleteFunc(slices.Clone(nodes), func(n ids.NodeID) bool { return slices.Contains(these, n) })
}

// ended reports whether the end of a view is settled, so that no takeover can give it another one.
// That holds for earlier views too, because only members of the registered view take over.
func (r Record) ended(view ids.ViewID) bool { return r.View > view || r.View == view && r.Trim != nil }

// heldBy reports whether node is the only replica of a group that has formed.
func (r Record) heldBy(node ids.NodeID) bool {
	return r.View > 0 && slices.Equal(r.Nodes, []ids.NodeID{node})
}

// Adopt returns the view state with which a replica of an earlier epoch enters the epoch of r. It
// is idempotent, so the caller may persist the state first and the epoch afterwards.
func (r Record) Adopt(self ids.NodeID, s views.PersistentState) views.PersistentState {
	if r.heldBy(self) && r.Stale { // an earlier epoch may have left it no view to continue from
		s.View = views.View{
			ID: r.View, Floor: s.View.Floor, Members: []views.Member{{Node: self}}, Nodes: []views.Peer{{Node: self}},
		}
	}
	if !r.heldBy(self) || s.View.ID < r.View {
		return views.PersistentState{}
	}
	return s.Without(without(s.View.NodeIDs(), self))
}

// withOffer returns r with an entry in Offers.
func (r Record) withOffer(node ids.NodeID, last ids.Version) Record {
	offers := map[ids.NodeID]ids.Version{}
	maps.Copy(offers, r.Offers)
	r.Offers = offers
	offers[node] = last
	return r
}

// withView returns the record that registers v in the epoch of r.
func (r Record) withView(v *views.View) Record {
	next := Record{Epoch: r.Epoch, View: v.ID, Nodes: v.NodeIDs(), Former: r.Former, Landmark: r.Landmark}
	for _, m := range v.Members {
		next.Members = append(next.Members, m.Node)
	}
	return next
}

// NextNodes returns the configuration that follows that of v on the way to wanted, or nil if it
// must stay as it is for now (AR6). ready reports whether a node outside v has caught up.
func NextNodes(v *views.View, wanted []views.Peer, ready func(ids.NodeID) bool) []views.Peer {
	complete := len(wanted) > 0
	for _, p := range wanted {
		if !v.Configured(p.Node) && ready(p.Node) {
			return append(slices.Clone(v.Nodes), p)
		}
		complete = complete && v.Rank(p.Node) >= 0
	}
	surplus := func(p views.Peer) bool {
		return !slices.ContainsFunc(wanted, func(w views.Peer) bool { return w.Node == p.Node })
	}
	i := slices.IndexFunc(v.Nodes, func(p views.Peer) bool { return surplus(p) && v.Rank(p.Node) < 0 })
	if i < 0 {
		i = slices.IndexFunc(v.Nodes, surplus)
	}
	if i < 0 || !complete {
		return nil
	}
	return slices.Delete(slices.Clone(v.Nodes), i, i+1)
}
