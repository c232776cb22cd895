package rebalance

import (
	"maps"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/placement"
)

// ErrNamespaceLeft is the error of a reconciliation that finds no complete copy of the namespace.
var ErrNamespaceLeft = errs.New(errs.NotFound, "the namespace had moved to a group of which no survivor has a copy")

// An inventory is what one group has of each subgroup.
type inventory struct {
	Shards []group.Holding `json:"shards"` // indexed by subgroup
	// Rewinds says that the replica is out of date, and waits for its rewind. No router reaches such a replica.
	Rewinds bool `json:"rewinds,omitempty"`

	Senders group.Senders `json:"senders,omitempty"`
}

// A claim is the copy of a subgroup with which the cluster continues.
type claim struct {
	group.Holding
	owner ids.Group // 0 if no group has a complete copy
}

// missedMove reports whether a group has taken a step with a subgroup that the layout has not allowed yet. By RB4
// that happens only if the registry has been turned back. A holding that is merely old is no such evidence.
func missedMove(l placement.Layout, g ids.Group, sub ids.Subgroup, h group.Holding) bool {
	i := slices.IndexFunc(l.Moves, func(m placement.Move) bool { return m.ID == h.Move && slices.Contains(m.Shards, sub) })
	if i < 0 {
		return h.Move > l.LastMove
	}
	switch m := l.Moves[i]; {
	case !m.Active() || m.Phase == placement.Reverting: // the outcome is known
		return false
	case g == m.From:
		return h.State != group.Sealed || m.Phase == placement.Copying
	case g != m.To:
		return false
	case h.State == group.Received:
		return m.Phase == placement.Copying
	case h.State == group.Owned:
		return m.Phase != placement.Activating
	default:
		return h.Discarded
	}
}

// findClaims returns the latest complete copy of each subgroup whose moves the layout has missed.
//
// The leftover of a move that the layout knows to be over does not count. That copy may be far older than the
// period which a recovery reports as missed.
func findClaims(l placement.Layout, found map[ids.Group]inventory) map[ids.Subgroup]claim {
	claims := map[ids.Subgroup]claim{}
	groups := slices.Sorted(maps.Keys(found))
	for sub := range ids.Subgroup(len(l.Owner)) {
		var best claim
		missed := false
		for _, g := range groups {
			h := found[g].Shards[sub]
			ahead := missedMove(l, g, sub, h)
			missed = missed || ahead
			moving := slices.ContainsFunc(l.Moves, func(m placement.Move) bool {
				return m.Active() && m.ID == h.Move && slices.Contains(m.Shards, sub)
			})
			if (ahead || moving || l.Owner[sub] == g) && h.Complete() && h.Compare(best.Holding) > 0 {
				best = claim{h, g}
			}
		}
		if missed {
			claims[sub] = best
		}
	}
	return claims
}

// reconciled returns the layout in which each subgroup of findClaims belongs to the group with the claim, and all
// other copies are dropped (RB5). It returns l itself if there is no such subgroup, and so changes nothing when it
// is repeated. It fails with ErrNamespaceLeft.
//
// A data shard without a copy goes to a new group without replicas. The planner starts such a shard empty
// elsewhere, and marks its files as lost.
func reconciled(l placement.Layout, found map[ids.Group]inventory) (placement.Layout, error) {
	claims := findClaims(l, found)
	if len(claims) == 0 {
		return l, nil
	}
	if c, missed := claims[ids.Namespace]; missed && c.owner == 0 {
		return l, hint.Add(ErrNamespaceLeft, "nothing has been deleted; "+
			"keep the disks of all nodes, and restore a backup into a new cluster: dfs backup restore --help")
	}
	l = l.Clone()
	claimed := func(sub ids.Subgroup) bool {
		_, ok := claims[sub]
		return ok
	}
	for i, m := range l.Moves {
		l.Moves[i].Shards = slices.DeleteFunc(slices.Clone(m.Shards), claimed)
	}
	l.Moves = slices.DeleteFunc(l.Moves, func(m placement.Move) bool { return len(m.Shards) == 0 })

	subs := slices.Sorted(maps.Keys(claims))
	nowhere := l.LastGroup + 1
	for _, sub := range subs {
		l.Owner[sub] = claims[sub].owner
		if l.Owner[sub] == 0 {
			l.Owner[sub] = nowhere
		}
		for _, inv := range found { // a group refuses the steps of a move whose ID is lower than one that it has seen
			l.LastMove = max(l.LastMove, inv.Shards[sub].Move)
		}
	}
	if slices.Contains(l.Owner, nowhere) {
		l.LastGroup = nowhere
		l.Groups = append(l.Groups, placement.Group{ID: nowhere, Retired: true})
	}
	for _, g := range slices.Sorted(maps.Keys(found)) {
		surplus := slices.DeleteFunc(slices.Clone(subs), func(sub ids.Subgroup) bool {
			return l.Owner[sub] == g || found[g].Shards[sub].State == group.Absent
		})
		if len(surplus) > 0 {
			l.LastMove++
			l.Moves = append(l.Moves, placement.Move{
				ID: l.LastMove, From: g, To: g, Shards: surplus, Phase: placement.Canceled,
			})
		}
	}
	return l, nil
}
