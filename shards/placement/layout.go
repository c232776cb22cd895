package placement

import (
	"maps"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// LayoutKey is the registry key of the Layout.
const LayoutKey = "layout"

// first is the group that owns every subgroup at the beginning: group.First.
const first ids.Group = 1

// A Layout assigns subgroups to groups and groups to nodes. The root group is not part of it. The zero
// Layout is that of a new cluster, which has no other group yet.
type Layout struct {
	Born     hlc.Timestamp `json:"born,omitempty"`     // timestamp of the cluster's first operation
	Replicas int           `json:"replicas,omitempty"` // wanted copies of data; 0 means as created
	Owner    []ids.Group   `json:"owner,omitempty"`    // indexed by subgroup; nil until the first group exists
	Groups   []Group       `json:"groups,omitempty"`   // by ascending ID
	Moves    []Move        `json:"moves,omitempty"`    // by ascending ID

	// The highest IDs used so far. IDs are never reused, so a group that is not listed and whose ID
	// is at most LastGroup has been deleted.
	LastGroup ids.Group `json:"last_group,omitempty"`
	LastMove  uint64    `json:"last_move,omitempty"`

	// Forgotten is the latest EmptySince of a deleted group. The logs of the remaining groups hold
	// all later operations.
	Forgotten hlc.Timestamp `json:"forgotten,omitempty"`

	// Mark is group.Replica.Mark of the namespace after its last rewind. The next rewind starts from
	// there, even on a replica that has missed the last one.
	Mark uint64 `json:"mark,omitempty"`

	// Undone has, for a group that has lost what it accepted as the destination of a move, the ID of the
	// latest such move. Mounts that have used the group must restart, since even synced changes are gone.
	Undone map[ids.Group]uint64 `json:"undone,omitempty"`

	// Copies is MostCopies as of the last change. It only grows, so a value that an older release has left
	// behind stays true.
	Copies int `json:"copies,omitempty"`

	// Restore is set while a backup is being restored. The planner changes nothing meanwhile.
	Restore Restore `json:"restore,omitzero"`

	// Basis is a hash of the nodes for which the groups were chosen. The planner looks for better
	// groups only when it changes.
	Basis uint64 `json:"basis,omitempty"`
}

// A Restore replaces all subgroups of an empty cluster. Its phases are those of a move, in another order: the
// groups stop serving first, so that the cluster stays empty.
//
//	Sealing --> Copying -----------------> Activating
//	   |           +--> Canceled, which copies --^
//	   |                an empty filesystem
//	   +--> Reverting, if the cluster was not empty after all
type Restore struct {
	Move  uint64 `json:"move"` // the ID in its steps; 0 if there is no restore
	Phase Phase  `json:"phase"`
}

// A Group is a replica set other than the root group.
type Group struct {
	ID       ids.Group    `json:"id"`
	Nodes    []ids.NodeID `json:"nodes"`    // wanted replicas, ascending
	Founders []ids.NodeID `json:"founders"` // Nodes when the group was created: its first configuration

	// Disks has the disk on which each of Nodes and Next should keep its replica, unless that is disk 0.
	Disks map[ids.NodeID]ids.Disk `json:"disks,omitempty"`

	// Next, if set, replaces Nodes when the shards that are leaving have left.
	Next []ids.NodeID `json:"next,omitempty"`

	Dedicated bool `json:"dedicated,omitempty"` // is for the namespace, and gives up any data shards
	Retired   bool `json:"retired,omitempty"`   // gives up its subgroups, and is then deleted

	EmptySince hlc.Timestamp `json:"empty_since,omitempty"` // when a retired group became empty, or 0
	Gave       hlc.Timestamp `json:"gave,omitempty"`        // when data last moved out of the group
	Refused    hlc.Timestamp `json:"refused,omitempty"`     // when a move into the group was last canceled
}

// wanted returns the disk of each of g.Nodes.
func (g Group) wanted() (disks []DiskID) {
	for _, n := range g.Nodes {
		disks = append(disks, DiskID{n, g.Disks[n]})
	}
	return disks
}

// place replaces the wanted replicas, and those that were to follow them.
func (g *Group) place(replicas, next []DiskID) {
	nodes := func(disks []DiskID) (nodes []ids.NodeID) {
		for _, d := range disks {
			nodes = append(nodes, d.Node)
		}
		slices.Sort(nodes)
		return nodes
	}
	g.Nodes, g.Next, g.Disks = nodes(replicas), nodes(next), map[ids.NodeID]ids.Disk{}
	for _, d := range slices.Concat(replicas, next) {
		g.Disks[d.Node] = d.Number
	}
	maps.DeleteFunc(g.Disks, func(_ ids.NodeID, d ids.Disk) bool { return d == 0 })
	if len(g.Disks) == 0 {
		g.Disks = nil
	}
}

// Phase is the stage of a Move.
type Phase string

// The phases of a move. It leaves the layout once the copy that is no longer needed has been dropped.
//
//	Copying --> Sealing --> Activating --> Done
//	   |           |            | only if To or its copy is lost
//	Canceled       +-------> Reverting --> Reverted
const (
	Copying    Phase = "copying"
	Sealing    Phase = "committed"  // From may have stopped serving, for the last round of the copy
	Activating Phase = "activating" // To is the owner; it has a complete copy, and has to start serving
	Done       Phase = "done"       // From has to drop its copy
	Canceled   Phase = "canceled"   // To has to drop its copy
	Reverting  Phase = "reverting"  // From is the owner, and has to serve again
	Reverted   Phase = "reverted"   // To has to drop its copy
)

// A Move transfers subgroups, with their history, from one group to another.
type Move struct {
	ID     uint64         `json:"id"`
	From   ids.Group      `json:"from"`
	To     ids.Group      `json:"to"`
	Shards []ids.Subgroup `json:"shards"`          // ascending
	Bytes  int64          `json:"bytes,omitempty"` // estimated size
	Phase  Phase          `json:"phase"`

	// Lost says that all replicas of From have been removed from the cluster. To starts a shard
	// empty unless it has a complete copy.
	Lost bool `json:"lost,omitempty"`
	// Served says that the move is reverted although To may have served the subgroups. From has missed
	// those changes, so it needs a rewind.
	Served bool `json:"served,omitempty"`
}

// Active reports whether the move is still transferring its subgroups, or giving them back.
func (m Move) Active() bool { return m.Phase != Done && m.Phase != Canceled && m.Phase != Reverted }

// Transferring reports whether the next step is to give To a complete copy.
func (m Move) Transferring() bool { return m.Phase == Copying || m.Phase == Sealing }

// Actor returns the group that takes the next step.
func (m Move) Actor() ids.Group {
	if m.Phase == Done || m.Phase == Reverting || m.Transferring() && !m.Lost {
		return m.From
	}
	return m.To
}

// Planned reports whether the first group has been planned.
func (l Layout) Planned() bool { return l.Owner != nil }

// OwnerOf returns the group that serves a subgroup.
func (l Layout) OwnerOf(sub ids.Subgroup) ids.Group {
	if int(sub) >= len(l.Owner) {
		return first
	}
	return l.Owner[sub]
}

// Group returns a group by its ID. It reports false for the root group and for unknown groups.
func (l Layout) Group(id ids.Group) (Group, bool) {
	i := slices.IndexFunc(l.Groups, func(g Group) bool { return g.ID == id })
	if i < 0 {
		return Group{}, false
	}
	return l.Groups[i], true
}

// Owned returns the subgroups that a group serves, in ascending order.
func (l Layout) Owned(id ids.Group) []ids.Subgroup {
	var subs []ids.Subgroup
	for sub, owner := range l.Owner {
		if owner == id {
			subs = append(subs, ids.Subgroup(sub))
		}
	}
	return subs
}

// Clone returns a copy of l that can be modified. Lists of nodes, disks and shards are shared; they are
// only ever replaced.
func (l Layout) Clone() Layout {
	l.Owner = slices.Clone(l.Owner)
	l.Groups = slices.Clone(l.Groups)
	l.Moves = slices.Clone(l.Moves)
	return l
}

// MostCopies returns the most replicas that a group has ever been given.
func (l Layout) MostCopies() int {
	most := l.Copies
	for _, g := range l.Groups {
		most = max(most, len(g.Nodes))
	}
	return most
}

// eventual returns a copy of l in which no change of replicas is postponed.
func (l Layout) eventual() Layout {
	l = l.Clone()
	for i, g := range l.Groups {
		if g.Next != nil {
			g.Nodes = g.Next
			l.Groups[i].place(g.wanted(), nil)
		}
	}
	return l
}

// group returns a group for modification, or nil.
func (l *Layout) group(id ids.Group) *Group {
	if i := slices.IndexFunc(l.Groups, func(g Group) bool { return g.ID == id }); i >= 0 {
		return &l.Groups[i]
	}
	return nil
}

// Advance takes a move to its next phase, and reports whether the move is in that phase afterwards. It
// changes nothing if the move is unknown or cannot get there (PL6).
func (l *Layout) Advance(id uint64, to Phase, now hlc.Timestamp) bool {
	i := slices.IndexFunc(l.Moves, func(m Move) bool { return m.ID == id })
	if i < 0 {
		return false
	}
	m := &l.Moves[i]
	switch {
	case m.Phase == Copying && to == Sealing, m.Phase == Reverting && to == Reverted:
	case m.Phase == Copying && to == Canceled:
		if g := l.group(m.To); g != nil {
			g.Refused = now
		}
	case m.Phase == Sealing && to == Activating:
		l.assign(m.Shards, m.To)
	case m.Phase == Activating && to == Done:
		if g := l.group(m.From); g != nil && m.Bytes > 0 {
			g.Gave = now
		}
	case (m.Phase == Sealing || m.Phase == Activating) && to == Reverting:
		m.Served = m.Phase == Activating
		if m.Served {
			undone := map[ids.Group]uint64{}
			maps.Copy(undone, l.Undone) // clones of l share the old one
			l.Undone = undone
			undone[m.To] = max(undone[m.To], m.ID)
		}
		l.assign(m.Shards, m.From)
	default:
		return m.Phase == to
	}
	m.Phase = to
	return true
}

func (l *Layout) assign(subs []ids.Subgroup, owner ids.Group) {
	for _, sub := range subs {
		l.Owner[sub] = owner
	}
}

// Forget removes a move that is no longer active. The caller has dropped the leftover copy.
func (l *Layout) Forget(id uint64) {
	l.Moves = slices.DeleteFunc(l.Moves, func(m Move) bool { return m.ID == id && !m.Active() })
}
