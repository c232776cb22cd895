package shards

import (
	"fmt"
	"slices"

	"dfs/internal/errs"
	"dfs/internal/ids"
)

// PastError is why a node stops whose log has other operations than those of other nodes under the same versions. That
// is so if one of them was started on an old copy of its data directory: it forgot what it had agreed on with some, and then
// agreed on something else with others.
type PastError struct{ Others []ids.NodeID }

func (e *PastError) Error() string {
	return fmt.Sprintf("the history here is another one than at %s: this node, or one there, was started on an old copy of its data", ids.Names(e.Others))
}

// Unwrap makes it errs.Corrupt.
func (e *PastError) Unwrap() error { return errs.Corrupt }

// past returns a sum of what the log ends with.
func (n *Node) past() (sum uint64) {
	for _, o := range n.orders {
		sum = sum*31 + uint64(o.stamp)
	}
	return sum
}

// comparePasts looks once in each view whether all members' logs ended with the same operations when it began, as they did by
// version (V5). Who has what most of them do not have stops.
func (n *Node) comparePasts(v *activeView) {
	v.compared = true
	past, own := v.table.Layout().TailFingerprint(), v.table.Get(v.table.Layout().TailFingerprint())
	var others []ids.NodeID
	for r, m := range v.Members {
		if r := ids.Rank(r); r != v.rank && v.snap.Get(r, past) != own {
			others = append(others, m.Node)
		}
	}
	if 2*len(others) >= len(v.Members) {
		n.fail(&PastError{Others: slices.Sorted(slices.Values(others))})
	} else if len(others) > 0 {
		n.log.Error("other nodes have another history, and stop", "nodes", others)
	}
}
