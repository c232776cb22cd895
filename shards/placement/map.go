package placement

import (
	"maps"
	"math"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Map tells a mount where subgroups are and how much space there is. It must not be modified.
type Map struct {
	Born   hlc.Timestamp              `json:"born,omitempty"`
	Owner  []ids.Group                `json:"owner"`            // indexed by subgroup
	Nodes  map[ids.Group][]ids.NodeID `json:"nodes"`            // replicas of each group
	Closed []ids.Group                `json:"closed,omitempty"` // groups that should get no new files
	Undone map[ids.Group]uint64       `json:"undone,omitempty"` // see Layout
	Disks  []DiskSpace                `json:"disks"`            // those that work, on the running nodes
}

// DiskSpace is the size of a disk and its space for new data, in bytes.
type DiskSpace struct {
	Node   ids.NodeID  `json:"node"`
	Groups []ids.Group `json:"groups,omitempty"` // of which it has one of the replicas in Map.Nodes
	Total  int64       `json:"total"`
	Free   int64       `json:"free"`
}

// Space is the space of the cluster, in bytes of file contents.
type Space struct {
	Total, Free int64
	FileFree    int64 // the free space of the emptiest group
}

// NewMap returns the map of a layout. sizes has the size in bytes of each disk that has reported its space.
func NewMap(l Layout, c Cluster, sizes map[DiskID]int64) Map {
	m := Map{Born: l.Born, Owner: l.Owner, Undone: l.Undone, Nodes: map[ids.Group][]ids.NodeID{}}
	stored := map[DiskID][]ids.Group{}
	if !l.Planned() {
		m.Owner = slices.Repeat([]ids.Group{first}, c.Shards+1)
	}
	for _, g := range l.Groups {
		m.Nodes[g.ID] = c.Actual[g.ID]
		if m.Nodes[g.ID] == nil {
			m.Nodes[g.ID] = g.Founders
		}
		if g.Retired || g.Dedicated {
			m.Closed = append(m.Closed, g.ID)
		}
		for _, n := range m.Nodes[g.ID] {
			if d, ok := c.Locate(g, n); ok {
				stored[DiskID{n, d.Number}] = append(stored[DiskID{n, d.Number}], g.ID)
			}
		}
	}
	for _, n := range c.Nodes {
		for _, d := range n.Disks {
			id := DiskID{n.ID, d.Number}
			if total, reported := sizes[id]; reported && !d.Down {
				m.Disks = append(m.Disks, DiskSpace{n.ID, stored[id], total, max(d.Free, 0)})
			}
		}
	}
	return m
}

// running returns the disks of the replicas of a group that are running.
func (m Map) running(id ids.Group) (disks []*DiskSpace) {
	for i, d := range m.Disks {
		if slices.Contains(d.Groups, id) {
			disks = append(disks, &m.Disks[i])
		}
	}
	return disks
}

// AnyDown reports whether a group that owns a subgroup has no majority of running replicas.
func (m Map) AnyDown() bool {
	owners := slices.Compact(slices.Sorted(slices.Values(m.Owner)))
	return slices.ContainsFunc(owners, func(id ids.Group) bool { return 2*len(m.running(id)) <= len(m.Nodes[id]) })
}

// Free returns the space of the fullest running replica of a group, or 0 if none is running.
func (m Map) Free(id ids.Group) int64 {
	running := m.running(id)
	if len(running) == 0 {
		return 0
	}
	free := int64(math.MaxInt64)
	for _, d := range running {
		free = min(free, d.Free)
	}
	return free
}

// meanFree returns the average space of the running replicas of a group.
func (m Map) meanFree(id ids.Group) (mean int64) {
	running := m.running(id)
	for _, d := range running {
		mean += d.Free / int64(len(running))
	}
	return mean
}

// Full returns the groups that refuse new data because the disk of a replica is full.
func (m Map) Full() map[ids.Group]bool {
	full := map[ids.Group]bool{}
	for id := range m.Nodes {
		if m.Free(id) == 0 && len(m.running(id)) > 0 {
			full[id] = true
		}
	}
	return full
}

// open returns the groups that take new files, in ascending order. If there is none, it returns all
// that own data shards.
func (m Map) open() []ids.Group {
	owners := map[ids.Group]bool{}
	for sub, id := range m.Owner {
		if sub > 0 {
			owners[id] = true
		}
	}
	all := slices.Sorted(maps.Keys(owners))
	open := slices.DeleteFunc(slices.Clone(all), func(id ids.Group) bool { return slices.Contains(m.Closed, id) })
	if len(open) == 0 {
		return all
	}
	return open
}

// Space returns the space that files can use if they spread over the groups.
func (m Map) Space() (s Space) {
	var sets [][]*DiskSpace
	for _, id := range m.open() {
		sets = append(sets, m.running(id))
		s.FileFree = max(s.FileFree, m.Free(id))
	}
	bytes := func(space func(*DiskSpace) int64) int64 { return int64(min(sum(fill(sets, space)), math.MaxInt64/2)) }
	s.Free = max(s.FileFree, bytes(func(d *DiskSpace) int64 { return d.Free }))
	s.Total = max(s.Free, bytes(func(d *DiskSpace) int64 { return d.Total }))
	return s
}

// A choice is the groups that are still candidates for a mount's new data.
type choice struct{ groups []ids.Group }

// narrow drops the groups that keep does not accept, unless none would be left.
func (c *choice) narrow(keep func(ids.Group) bool) {
	if slices.ContainsFunc(c.groups, keep) {
		c.groups = slices.DeleteFunc(c.groups, func(id ids.Group) bool { return !keep(id) })
	}
}

// keepRoomy keeps the groups that have at least a share of the space of the emptiest one.
func (c *choice) keepRoomy(space func(ids.Group) int64, share float64) {
	var most int64
	for _, id := range c.groups {
		most = max(most, space(id))
	}
	c.narrow(func(id ids.Group) bool { return float64(space(id)) >= share*float64(most) })
}

// roomyShare is the part of the emptiest group's free space that a group needs in order to get new data.
const roomyShare = 0.25

// takesData reports whether a majority of a group's replicas run, and none of their disks is full.
func (m Map) takesData(id ids.Group) bool {
	return len(m.running(id)) > len(m.Nodes[id])/2 && m.Free(id) > 0
}

// withRoom returns the open groups that work and have room for new files. It takes those that have
// at least a quarter of the free space of the emptiest one, and of those the ones that favor
// accepts, if any. To fill disks evenly, it then skips groups whose nodes have clearly less space
// on average.
func (m Map) withRoom(favor func(ids.Group) bool) *choice {
	c := &choice{m.open()}
	c.narrow(m.takesData)
	c.keepRoomy(m.Free, roomyShare)
	c.narrow(favor)
	c.keepRoomy(m.meanFree, 0.85)
	return c
}

// NamespaceShards returns the data shards of the namespace's group, in which any mount may create
// single small files. It returns nil unless the group can take more than its share of files:
//
//   - The group has room, by the rule for all new files. It therefore fills no sooner than the
//     others.
//   - The group is not overloaded. The planner has not dedicated it to the namespace, and no
//     replica is down, which would later have to catch up with all those files.
func (m Map) NamespaceShards() []ids.Subgroup {
	if len(m.open()) < 2 { // there is nothing to choose
		return nil
	}
	id := m.Owner[ids.Namespace]
	roomy := m.withRoom(func(ids.Group) bool { return true })
	if !slices.Contains(roomy.groups, id) || len(m.running(id)) < len(m.Nodes[id]) {
		return nil
	}
	return m.shardsOf(id)
}

// Preferred returns the data shards of the one group in which a mount should create files, or nil
// if any shard will do. self is the node or client, and previous the last result.
//
// It considers the groups that have room, and favors those that include self. It takes the
// namespace's group if self is a replica of it, because changing groups costs a sync, and otherwise
// keeps the previous group.
func (m Map) Preferred(self ids.NodeID, previous []ids.Subgroup) []ids.Subgroup {
	local := func(id ids.Group) bool { return slices.Contains(m.Nodes[id], self) }
	c := m.withRoom(local)
	c.narrow(func(id ids.Group) bool { return local(id) && id == m.Owner[ids.Namespace] })
	c.narrow(func(id ids.Group) bool { return len(previous) > 0 && id == m.Owner[previous[0]] })
	if len(c.groups) == 0 {
		return nil
	}
	shards := m.shardsOf(c.groups[ids.Scatter(uint64(self)<<16)%uint64(len(c.groups))])
	if len(shards) < len(m.Owner)-1 {
		return shards
	}
	return nil
}

// shardsOf returns the data shards of a group.
func (m Map) shardsOf(id ids.Group) (shards []ids.Subgroup) {
	for sub, owner := range m.Owner {
		if sub > 0 && owner == id {
			shards = append(shards, ids.Subgroup(sub))
		}
	}
	return shards
}

// Roomy returns the data shards of each group that should get the bytes of large files, in ascending
// order of the groups. Those are the running groups that take new files, and are not short of space.
//
// A group is short of space if it has less than a quarter of its own space free, and also less than a
// quarter of what the emptiest group has. So the groups fill up together, even if their disks differ.
func (m Map) Roomy() (shards [][]ids.Subgroup) {
	groups := slices.DeleteFunc(m.open(), func(id ids.Group) bool { return !m.takesData(id) })
	var most int64
	for _, id := range groups {
		most = max(most, m.Free(id))
	}
	isShort := func(d *DiskSpace) bool { return float64(d.Free) < roomyShare*float64(min(d.Total, most)) }
	for _, id := range groups {
		if !slices.ContainsFunc(m.running(id), isShort) {
			shards = append(shards, m.shardsOf(id))
		}
	}
	return shards
}
