package groups

import (
	"fmt"
	"maps"
	"reflect"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/rebalance"
	"dfs/shards"
	"dfs/shards/placement"
)

// planning is the state of the real planner. Until that is in charge, administer changes the layout.
type planning struct {
	replicas int  // wanted copies of data; 0 unless the planner is in charge
	settled  bool // the planner has nothing more to do
}

// usePlanner puts the real planner in charge, unless it is already.
func (s *scenario) usePlanner(replicas int) {
	if s.planning.replicas == 0 {
		s.planning.replicas = replicas
		s.planner = s.plan
	}
}

// plan is placement.Plan with a clock on which a minute takes a second.
func (s *scenario) plan(l placement.Layout, facts placement.Cluster) placement.Layout {
	l.Replicas = s.planning.replicas
	facts.Now = epoch + 60*hlc.Timestamp(s.now())
	next := placement.Plan(l, facts)
	s.planning.settled = reflect.DeepEqual(next, l) && facts.Settled(l) &&
		!slices.ContainsFunc(facts.Nodes, func(n placement.Node) bool { return n.Down })
	return next
}

// unplanned describes what the real planner has yet to achieve, if anything.
func (s *scenario) unplanned() error {
	layout := s.registry.layout
	if s.planning.replicas > 0 && !s.planning.settled {
		return fmt.Errorf("the planner has not settled %+v", layout)
	}
	if s.planning.replicas == 0 || !s.reportsDisks {
		return nil
	}
	for _, id := range s.nodes {
		p := s.node(id).process
		if p == nil || !slices.Equal(p.view.NodeIDs(), s.nodes) {
			return fmt.Errorf("%s is not in a view of the nodes %v", name(id), s.nodes)
		}
		for _, peer := range s.nodes {
			if !maps.Equal(p.root.Engine.Disks().OtherDisks(peer), s.node(peer).otherDisks()) {
				return fmt.Errorf("GS29: %s has not heard about the disks of %s", name(id), name(peer))
			}
		}
	}
	for _, g := range layout.Groups {
		if slices.Contains(layout.Owner, g.ID) && len(g.Nodes) < min(s.planning.replicas, len(s.nodes)) {
			return fmt.Errorf("GS29: group %d has only the replicas %v", g.ID, g.Nodes)
		}
	}
	return nil
}

// otherDisks implements shards.Config.OtherDisks.
func (m *machine) otherDisks() map[ids.Disk]shards.Disk {
	disks := map[ids.Disk]shards.Disk{}
	for number, d := range m.drives {
		space := m.c.space()
		if d.full {
			space.Available = 1 // with none, the routers would refuse writes
		}
		if number > 0 && !d.absent && !d.down {
			disks[ids.Disk(number)] = space
		}
	}
	return disks
}

// diskRecords describes the disks for the planner. Without reportsDisks, a run that uses the planner has all
// replicas on disk 0.
func (p *process) diskRecords() (records []rebalance.DiskRecord) {
	if !p.c.reportsDisks {
		return []rebalance.DiskRecord{{Groups: dirs{p}.Groups()}}
	}
	for number, d := range p.drives {
		r := rebalance.DiskRecord{
			Number: ids.Disk(number), Overfull: d.full && !d.down, Removing: d.removing, Abandoned: d.abandoned,
			Groups: groupsOn(p.located, ids.Disk(number)), Replaced: groupsOn(p.replacing, ids.Disk(number)),
		}
		if d.down {
			r.Fault = "hung"
			r.Since = d.downSince
		}
		if !d.absent {
			records = append(records, r)
		}
	}
	return records
}

// groupsOn returns the groups that a table assigns to a disk, in ascending order.
func groupsOn(table map[ids.Group]ids.Disk, disk ids.Disk) []ids.Group {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(table)), func(g ids.Group) bool { return table[g] != disk })
}
