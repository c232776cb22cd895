package placement

import (
	"cmp"
	"maps"
	"slices"

	"dfs/internal/leaf/ids"
)

const (
	// slightGain is the share of a disk for which it is not worth giving shards other owners.
	slightGain = 0.02
	// fitPasses bounds how often a search reconsiders each shard.
	fitPasses = 8
)

// A Site is an empty cluster, as far as Fit needs to know it.
type Site struct {
	Owner []ids.Group // by subgroup
	Open  []ids.Group // the groups that take data shards, ascending
	Disks []SiteDisk
}

// A SiteDisk is a disk that has or will have replicas.
type SiteDisk struct {
	ID     DiskID
	Room   int64 // bytes that its replicas can store together
	Groups []ids.Group
}

// A Load is data that some subgroups share. Each group that owns any of those subgroups stores the data once.
type Load struct {
	Subs  []ids.Subgroup // not empty, and without repetitions
	Bytes int64
}

// An Assignment is the result of Fit.
type Assignment struct {
	Owner   []ids.Group // by subgroup
	Fullest SiteDisk    // the disk that needs the largest share of its room
	Needs   int64       // bytes on that disk
}

// Fits reports whether every disk has room for its part.
func (a Assignment) Fits() bool { return a.fill() <= 1 }

func (a Assignment) fill() float64 { return a.Fullest.fill(a.Needs) }

func (d SiteDisk) fill(bytes int64) float64 { return float64(bytes) / float64(max(d.Room, 1)) }

// Forming reports whether a group is about to start. Just after a node or a disk was added, a Site would lack the
// room of that group.
func (c Cluster) Forming(l Layout) bool {
	return slices.ContainsFunc(Plan(l, c).Groups, func(g Group) bool {
		isDown := func(node ids.NodeID) bool {
			d, exists := c.Locate(g, node)
			return !exists || d.Down || d.Overfull
		}
		return len(c.Actual[g.ID]) == 0 && !g.Retired && !slices.ContainsFunc(g.Founders, isDown)
	})
}

// Site describes the cluster to Fit. room has the disks that were measured. Any other disk counts with its capacity,
// because its replicas will have to catch up.
func (c Cluster) Site(l Layout, room map[DiskID]int64) Site {
	p := newPlanner(l, c)
	site := Site{Owner: l.Owner}
	groups := map[DiskID][]ids.Group{}
	for _, g := range l.Groups {
		running, all := p.running(g.ID)
		if p.takesData(g) && running > all/2 {
			site.Open = append(site.Open, g.ID)
		}
		for _, id := range slices.Concat(g.wanted(), p.located(g, c.Actual[g.ID])) {
			if !slices.Contains(groups[id], g.ID) {
				groups[id] = append(groups[id], g.ID)
			}
		}
	}
	for _, d := range p.disks {
		bytes, measured := room[d.id]
		if !measured {
			bytes = d.Capacity
		}
		known := measured || !d.Lost && d.Capacity > 1 // a node that has never started has no capacity
		if known && len(groups[d.id]) > 0 {
			site.Disks = append(site.Disks, SiteDisk{ID: d.id, Room: max(bytes, 0), Groups: groups[d.id]})
		}
	}
	return site
}

// Fit gives the data shards owners, so that the fullest disk is as empty as Fit can make it. The namespace stays
// with its owner. The problem contains bin packing, so Fit may miss an assignment that barely fits.
//
// Shards that share data stay together as long as that leaves the disks comfortable. Otherwise a hundred copies of
// one image, which took the space of one in the old cluster, would take that space in every group.
func (s Site) Fit(loads []Load) Assignment {
	present := newPacking(s, loads)
	shards := present.shards()
	for _, shard := range shards {
		present.put(shard, s.Owner[shard[0]])
	}
	if len(s.Open) == 0 {
		return present.assignment()
	}
	best := newPacking(s, loads)
	best.spread(best.families())
	if best.assignment().fill() > comfortable {
		apart := newPacking(s, loads)
		for _, p := range []*packing{best, apart} {
			p.spread(shards)
			p.exchange(shards)
		}
		if apart.assignment().fill() < best.assignment().fill() {
			best = apart
		}
	}
	if present.assignment().fill() <= min(best.assignment().fill()+slightGain, 1) {
		return present.assignment()
	}
	best.dealEmpty()
	return best.assignment()
}

// A bundle is subgroups that get the same owner.
type bundle []ids.Subgroup

// A packing is an assignment under construction.
type packing struct {
	site    Site
	loads   []Load
	loadsOf [][]int               // by subgroup: indexes of loads
	owner   []ids.Group           // by subgroup; 0 until it is placed
	users   map[ids.Group][]int32 // by load: how many of its subgroups the group owns
	bytes   map[ids.Group]int64
}

// newPacking returns a packing in which the data shards that have a load are not placed yet.
func newPacking(s Site, loads []Load) *packing {
	p := &packing{
		site: s, loads: loads, loadsOf: make([][]int, len(s.Owner)), owner: slices.Clone(s.Owner),
		users: map[ids.Group][]int32{}, bytes: map[ids.Group]int64{},
	}
	for i, load := range loads {
		for _, sub := range load.Subs {
			p.loadsOf[sub] = append(p.loadsOf[sub], i)
			p.owner[sub] = 0
		}
	}
	p.put(bundle{ids.Namespace}, s.Owner[ids.Namespace])
	return p
}

// put makes a group the owner of some subgroups.
func (p *packing) put(b bundle, to ids.Group) {
	if p.users[to] == nil {
		p.users[to] = make([]int32, len(p.loads))
	}
	for _, sub := range b {
		if p.owner[sub] != 0 {
			p.count(sub, -1)
		}
		p.owner[sub] = to
		p.count(sub, +1)
	}
}

// count adds the loads of a subgroup to its owner if sign is +1, and takes them away if sign is -1.
func (p *packing) count(sub ids.Subgroup, sign int32) {
	g := p.owner[sub]
	users := p.users[g]
	for _, i := range p.loadsOf[sub] {
		if users[i] == 0 || users[i]+sign == 0 {
			p.bytes[g] += int64(sign) * p.loads[i].Bytes
		}
		users[i] += sign
	}
}

func (p *packing) needs(d SiteDisk) (bytes int64) {
	for _, g := range d.Groups {
		bytes += p.bytes[g]
	}
	return bytes
}

// strain is what the search minimizes: the sum of the 32nd powers of the disks' fills. The fullest disk dominates
// the sum. But unlike a maximum, the sum also falls when one of two equally full disks is relieved.
func (p *packing) strain() (total float64) {
	for _, d := range p.site.Disks {
		power := min(d.fill(p.needs(d)), 1e9) // so that the power is finite
		for range 5 {
			power *= power
		}
		total += power
	}
	return total
}

func (p *packing) assignment() Assignment {
	a := Assignment{Owner: p.owner}
	for _, d := range p.site.Disks {
		if d.fill(p.needs(d)) > a.fill() {
			a.Fullest = d
			a.Needs = p.needs(d)
		}
	}
	return a
}

// shards returns a bundle for each data shard that has a load, the largest first.
func (p *packing) shards() []bundle {
	return p.bundles(func(sub ids.Subgroup) ids.Subgroup { return sub })
}

// families is like shards, but bundles the shards that share data, directly or through others.
func (p *packing) families() []bundle {
	parent := map[ids.Subgroup]ids.Subgroup{}
	root := func(sub ids.Subgroup) ids.Subgroup {
		for parent[sub] != 0 {
			sub = parent[sub]
		}
		return sub
	}
	for _, load := range p.loads {
		head := root(load.Subs[0])
		for _, sub := range load.Subs[1:] {
			if root(sub) != head {
				parent[root(sub)] = head
			}
		}
	}
	return p.bundles(root)
}

// bundles bundles the data shards that have a load and the same head, and returns the largest bundle first.
func (p *packing) bundles(headOf func(ids.Subgroup) ids.Subgroup) (all []bundle) {
	members := map[ids.Subgroup]bundle{}
	size := map[ids.Subgroup]int64{}
	for sub := ids.Subgroup(1); int(sub) < len(p.owner); sub++ {
		head := headOf(sub)
		if len(p.loadsOf[sub]) > 0 {
			members[head] = append(members[head], sub)
		}
		for _, i := range p.loadsOf[sub] {
			size[head] += p.loads[i].Bytes / int64(len(p.loads[i].Subs))
		}
	}
	largerFirst := func(a, b ids.Subgroup) int { return cmp.Or(cmp.Compare(size[b], size[a]), cmp.Compare(a, b)) }
	for _, head := range slices.SortedFunc(maps.Keys(members), largerFirst) {
		all = append(all, members[head])
	}
	return all
}

// spread gives each bundle in turn to the group in which it causes the least strain, until no bundle moves.
func (p *packing) spread(bundles []bundle) {
	for range fitPasses {
		before := slices.Clone(p.owner)
		for _, b := range bundles {
			strain := map[ids.Group]float64{}
			bytes := map[ids.Group]int64{} // decides if a far fuller disk hides the difference in strain
			for _, g := range p.site.Open {
				p.put(b, g)
				strain[g] = p.strain()
				bytes[g] = p.bytes[g]
			}
			p.put(b, slices.MinFunc(p.site.Open, func(g, h ids.Group) int {
				return cmp.Or(cmp.Compare(strain[g], strain[h]), cmp.Compare(bytes[g], bytes[h]))
			}))
		}
		if slices.Equal(before, p.owner) {
			return
		}
	}
}

// exchange swaps the owners of two bundles wherever that lowers the strain, until the packing fits. A few large
// shards need that: spread divides the sizes 3, 3, 2, 2 and 2 into 7 and 5.
func (p *packing) exchange(bundles []bundle) {
	for i, a := range bundles {
		if p.assignment().Fits() {
			return
		}
		for _, b := range bundles[i+1:] {
			before := p.strain()
			p.swap(a, b)
			if p.strain() >= before {
				p.swap(a, b)
			}
		}
	}
}

func (p *packing) swap(a, b bundle) {
	first := p.owner[a[0]]
	p.put(a, p.owner[b[0]])
	p.put(b, first)
}

// dealEmpty gives empty shards to the groups that have fewer shards than before. Plan evens out the numbers of
// shards, and would otherwise move restored data for that.
func (p *packing) dealEmpty() {
	surplus := map[ids.Group]int{}
	for sub, g := range p.owner {
		surplus[g]++
		surplus[p.site.Owner[sub]]--
	}
	for sub := 1; sub < len(p.owner); sub++ {
		from := p.owner[sub]
		to := slices.MinFunc(p.site.Open, func(g, h ids.Group) int { return cmp.Compare(surplus[g], surplus[h]) })
		if len(p.loadsOf[sub]) == 0 && surplus[from] > 0 && surplus[to] < 0 {
			p.owner[sub] = to
			surplus[from]--
			surplus[to]++
		}
	}
}
