package rebalance

import (
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/capacity"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/views"
)

// Settings are the parameters of a node that concern placement.
type Settings struct {
	Self         ids.NodeID
	Zone         string
	Machine      string        // see placement.Node
	Shards       int           // number of data shards
	Replicas     int           // with which the cluster was created
	RebuildAfter time.Duration // how long a node may be down before it counts as lost
}

// A State is what one node knows about the cluster. The caller sets the fields and calls SetView; a
// copy stays valid if maps are replaced rather than modified.
type State struct {
	Settings
	Records
	Born      hlc.Timestamp                    // timestamp of the cluster's first operation, or 0
	Disks     map[placement.DiskID]shards.Disk // those that work, of the members of the view
	Now       hlc.Timestamp
	Monotonic time.Duration

	// Unreconciled says that the layout may have been turned back; see Controller.Reconcile.
	Unreconciled bool

	view      views.View
	viewSince time.Duration
	downSince map[ids.NodeID]time.Duration

	groupSince map[ids.Group]time.Duration // when the present view of each group was first seen

	waitingSince map[string]time.Duration // by wait.subject; see noteWaits
}

// setRecords replaces the records with those of the monotonic time now.
func (s *State) setRecords(r Records, now time.Duration) {
	since := map[ids.Group]time.Duration{}
	for id, g := range r.Groups {
		since[id] = now
		if old, known := s.groupSince[id]; known && s.Groups[id].View == g.View {
			since[id] = old
		}
	}
	s.Records = r
	s.groupSince = since
}

// SetView records a view of the root group that was installed at the time s.Monotonic.
func (s *State) SetView(v views.View) {
	down := map[ids.NodeID]time.Duration{}
	for _, p := range v.Nodes {
		if since, was := s.downSince[p.Node]; v.Rank(p.Node) < 0 && was {
			down[p.Node] = since
		} else if v.Rank(p.Node) < 0 {
			down[p.Node] = s.Monotonic
		}
	}
	s.view = v
	s.viewSince = s.Monotonic
	s.downSince = down
}

// Cluster returns the planner's input.
func (s *State) Cluster() placement.Cluster {
	c := placement.Cluster{
		Now: s.Now, Born: s.Born, Shards: s.Shards, Replicas: s.Replicas,
		Sizes: map[ids.Subgroup]int64{}, Actual: map[ids.Group][]ids.NodeID{}, Former: map[ids.Group][]ids.NodeID{},
		Stored: map[ids.Group]int64{}, Saved: map[ids.Group]int64{}, Members: map[ids.Group][]ids.NodeID{},
		Failing: map[uint64]bool{},
	}
	for _, p := range s.view.Nodes {
		r := s.Nodes[p.Node]
		down := !s.running(p.Node)
		c.Nodes = append(c.Nodes, s.node(p))
		for id, stored := range r.Stored {
			if !down || c.Stored[id] == 0 {
				c.Stored[id] = stored
				c.Saved[id] = r.Saved[id]
			}
		}
		for sub, size := range r.Sizes {
			if !down || c.Sizes[sub] == 0 {
				c.Sizes[sub] = size
			}
		}
		for id := range r.Failed {
			c.Failing[id] = c.Failing[id] || !down
		}
	}
	for id, r := range s.Groups {
		if r.View > 0 {
			c.Actual[id] = r.Nodes
			c.Members[id] = r.Members
			c.Former[id] = r.Former
		}
	}
	return c
}

// Map returns the routes and the free space.
func (s *State) Map() placement.Map {
	sizes := map[placement.DiskID]int64{}
	for id, d := range s.Disks {
		sizes[id] = d.Total
	}
	return placement.NewMap(s.Layout, s.Cluster(), sizes)
}

// quiet reports whether nothing can become urgent within seconds unless the view or the registry changes.
func (s *State) quiet() bool {
	for _, d := range s.Disks {
		if d.Available < capacity.Ample {
			return false
		}
	}
	return !slices.ContainsFunc(s.Layout.Moves, placement.Move.Active) &&
		len(s.downSince) == 0 && s.Monotonic-s.viewSince > PlanDeadline
}

// running reports whether a node is in the view of the root group.
func (s *State) running(node ids.NodeID) bool { return s.view.Rank(node) >= 0 }

// Leads reports whether this node is the first running member of a group.
func (s *State) Leads(id ids.Group) bool {
	for _, m := range s.view.Members {
		if id == group.Root || slices.Contains(s.Groups[id].Members, m.Node) && s.runs(id)(m.Node) {
			return m.Node == s.Self
		}
	}
	return false
}

// A Planner returns the layout that follows another, like placement.Plan.
type Planner func(placement.Layout, placement.Cluster) placement.Layout

// Plan returns the next layout. It is s.Layout unless this node is the leader, and has nothing left to
// wait for (RB3).
func (s *State) Plan(planner Planner) placement.Layout {
	holdsUp := func(w wait) bool { return w.essential || !s.overdue(w.subject) }
	if !s.Leads(group.Root) || slices.ContainsFunc(s.planWaits(), holdsUp) {
		return s.Layout
	}
	return planner(s.Layout, s.Cluster())
}

// nextLayout is Plan, but also records placement.Layout.Copies. Any node does that, because the leader may run a
// release that does not.
func (s *State) nextLayout(planner Planner) placement.Layout {
	l := s.Plan(planner)
	l.Copies = max(l.MostCopies(), s.Layout.MostCopies())
	return l
}

// Obsolete returns the registry keys of removed nodes and deleted groups if this node is the
// leader.
func (s *State) Obsolete() (keys []string) {
	if !s.Leads(group.Root) {
		return nil
	}
	for _, node := range slices.Sorted(maps.Keys(s.Nodes)) {
		if !s.view.Configured(node) {
			keys = append(keys, NodeKey(node))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		if _, listed := s.Layout.Group(id); !listed && id <= s.Layout.LastGroup {
			keys = append(keys, arbiter.Key(id))
		}
	}
	return keys
}

// hasGarbage reports whether a group's log may still hold subgroups that have moved away.
func (s *State) hasGarbage(id ids.Group) bool {
	g, _ := s.Layout.Group(id)
	return placement.IsRecent(g.Gave, s.Now, 10*time.Minute)
}

// Tasks returns the moves whose next step is up to this node.
func (s *State) Tasks() []placement.Move {
	if s.Unreconciled {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(s.Layout.Moves), func(m placement.Move) bool { return !s.Leads(m.Actor()) })
}
