package placement

import (
	"cmp"
	"math"
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

const (
	// batchBytes limits the data in flight out of a group and into a group. One larger shard may
	// move alone. Shards that share much data move together, because each move copies that data once.
	batchBytes = 256 << 20
	// smallBytes is an amount of data whose copying is not worth avoiding.
	smallBytes = 16 << 20
	// restFor is the time for garbage collection to free the space of data that has moved away, and
	// the pause after a canceled move.
	restFor = time.Minute

	// Thresholds of the used fraction of a disk's capacity. The gaps prevent oscillation.
	comfortable = 0.8  // balancing fills a disk up to here
	pressed     = 0.9  // data shards move away
	critical    = 0.97 // the namespace moves away
)

// used returns the used fraction of the disk's capacity after it has stored extra more bytes.
func (d disk) used(extra int64) float64 { return 1 - float64(d.Free-extra)/float64(d.Capacity) }

// room returns how much data may move to the disk. The rest is left for applications.
func (d disk) room() int64 { return d.Free - d.Capacity/20 }

func (d disk) nearlyFull() bool { return !d.Down && d.used(0) > critical }

// A target is a group that takes subgroups.
type target struct {
	Group
	weight float64 // bytes that it can hold
	shards []ids.Subgroup
}

// load returns the number of shards per weight, with extra more shards.
func (t *target) load(extra int) float64 { return float64(len(t.shards)+extra) / t.weight }

// A mover plans the moves of subgroups.
type mover struct {
	*planner
	out      *Layout
	targets  []*target
	homeless []ids.Subgroup        // data shards in groups that give theirs up
	busy     map[ids.Subgroup]bool // in an active or proposed move
	giving   map[ids.Group]bool    // the owners of those
	// makeshift says that a failed disk waits for its replacement. To even out the data until then would only
	// compete with the rebuild, and be undone afterwards.
	makeshift bool
	firstNew  int // index in out.Moves of the first move of this plan
}

func newMover(p *planner, out *Layout) *mover {
	m := &mover{planner: p, out: out, busy: map[ids.Subgroup]bool{}, firstNew: len(out.Moves)}
	m.giving = map[ids.Group]bool{}
	m.makeshift = slices.ContainsFunc(p.c.Nodes, func(n Node) bool {
		return slices.ContainsFunc(n.Disks, func(d Disk) bool { return d.Lost && !d.Leaving })
	})
	owner := slices.Clone(p.Owner)
	for _, move := range p.Moves {
		for _, sub := range move.Shards {
			if move.Active() {
				owner[sub] = move.To
				m.busy[sub] = true
				m.giving[move.From] = true
			}
		}
	}
	t := p.current()
	byID := map[ids.Group]*target{}
	for i, weight := range t.weights() {
		g, _ := p.Group(t.sets[i].id)
		byID[g.ID] = &target{Group: g, weight: max(weight, 1)}
		m.targets = append(m.targets, byID[g.ID])
	}
	for sub := ids.Subgroup(1); int(sub) < len(owner); sub++ {
		if t := byID[owner[sub]]; t != nil {
			t.shards = append(t.shards, sub)
		} else if !m.busy[sub] {
			m.homeless = append(m.homeless, sub)
		}
	}
	return m
}

func (m *mover) plan() {
	m.placeNamespace()
	m.placeHomeless()
	m.relieve()
	for !slices.ContainsFunc(m.homeless, m.reachable) && m.balance() { // those shards get the space first
	}
}

// postponeReplicas keeps the replicas of a healthy group as they were in the layout old until its shards
// have left and their space is free. Otherwise a new replica would first copy those as well.
func (m *mover) postponeReplicas(old Layout) {
	unhealthy := func(id DiskID) bool {
		d := m.byID[id]
		return d == nil || d.Down || d.Leaving
	}
	for i, g := range m.out.Groups {
		was, _ := old.Group(g.ID)
		healthy := slices.Equal(was.Nodes, m.c.Actual[g.ID]) && !slices.ContainsFunc(was.wanted(), unhealthy)
		shrinking := (m.giving[g.ID] || m.within(g.Gave, restFor)) && (was.Next != nil || m.bytes[g.ID] > 4*smallBytes)
		if healthy && shrinking && !g.Retired && len(g.Nodes) == len(was.Nodes) && !slices.Equal(g.Nodes, was.Nodes) {
			m.out.Groups[i].place(was.wanted(), g.wanted())
		}
	}
}

// cost returns how much a subgroup adds to what this plan moves from its owner to a group. One move
// never copies more than its source stores, counted before compression.
func (m *mover) cost(sub ids.Subgroup, to ids.Group) int64 {
	from := m.Owner[sub]
	if !m.sharing[from] {
		return m.c.Sizes[sub]
	}
	left := m.c.Stored[from] + m.c.Saved[from]
	for _, move := range m.out.Moves[m.firstNew:] {
		if move.From == from && move.To == to {
			left -= move.Bytes
		}
	}
	return min(m.c.Sizes[sub], left)
}

// givenUp reports whether sub is a data shard and no replica of a group is in the cluster any more.
func (m *mover) givenUp(id ids.Group, sub ids.Subgroup) bool {
	g, listed := m.Group(id)
	return listed && sub != ids.Namespace && m.removed(g)
}

// reachable reports whether a subgroup can leave its group now.
func (m *mover) reachable(sub ids.Subgroup) bool {
	running, _ := m.running(m.Owner[sub])
	return running > 0 || m.givenUp(m.Owner[sub], sub)
}

// room returns the room of a group's fullest running disk.
func (m *mover) room(g Group) int64 {
	room := int64(math.MaxInt64)
	for _, id := range g.wanted() {
		if d := m.byID[id]; d != nil && !d.Down {
			room = min(room, d.room())
		}
	}
	return room
}

// used returns the highest used fraction among the running disks of g that are not in except, after
// they have stored extra more bytes.
func (m *mover) used(g Group, except []DiskID, extra int64) (used float64) {
	for _, id := range g.wanted() {
		if d := m.byID[id]; d != nil && !d.Down && !slices.Contains(except, id) {
			used = max(used, d.used(extra))
		}
	}
	return used
}

// accepts reports whether a subgroup may move into a group, now or once that group has started.
func (m *mover) accepts(to Group, sub ids.Subgroup) bool {
	leftover := func(move Move) bool {
		return !move.Active() && move.Actor() == to.ID && slices.Contains(move.Shards, sub)
	}
	running, all := m.running(to.ID)
	return !m.busy[sub] && m.cost(sub, to.ID) <= max(m.room(to), 0) && (all == 0 || running > all/2) &&
		!to.Resting(m.c.Now) && !slices.ContainsFunc(m.Moves, leftover)
}

// Resting reports whether a group takes no shards for now, because a move into it was canceled.
func (g Group) Resting(now hlc.Timestamp) bool {
	return IsRecent(g.Refused, now, restFor)
}

// IsRecent reports whether t is set, and is less than d away from now. A time far in the future is
// not recent. It was recorded while the clocks were ahead, and a wait for it could take weeks.
func IsRecent(t, now hlc.Timestamp, d time.Duration) bool {
	return t != 0 && time.Duration(now-t).Abs() < d
}

// receiving reports whether a move into a group can go on: a current replica of its source runs, and
// its last attempt has not failed.
//
// A group takes data shards from one source at a time, so that a move can borrow the shared data that
// earlier moves have brought. Two concurrent moves would each bring a copy. The sizes cannot tell which
// moves share data: they lag behind, and shards that have just arrived from elsewhere look empty.
func (m *mover) receiving(to ids.Group) bool {
	return slices.ContainsFunc(m.out.Moves, func(move Move) bool {
		from, _ := m.Group(move.From)
		runs := func(n ids.NodeID) bool {
			d := m.locate(from, n)
			return d != nil && !d.Down
		}
		return move.Active() && move.To == to && !m.c.Failing[move.ID] && slices.ContainsFunc(m.c.Members[from.ID], runs)
	})
}

// propose moves a subgroup if both groups are ready for it. Otherwise a later plan does.
func (m *mover) propose(sub ids.Subgroup, to Group) {
	from := m.Owner[sub]
	size := m.cost(sub, to.ID)
	m.busy[sub] = true
	m.giving[from] = true
	if !m.reachable(sub) || len(m.c.Actual[to.ID]) == 0 {
		return
	}
	batch := -1
	var leaving, arriving int64
	for i, move := range m.out.Moves {
		if move.Active() && move.From == from {
			leaving += move.Bytes
		}
		if move.Active() && move.To == to.ID {
			arriving += move.Bytes
		}
		if move.Active() && move.From == from && move.To == to.ID {
			batch = i
		}
	}
	if inFlight := max(leaving, arriving); size > 0 && inFlight > 0 && !m.sharing[from] && inFlight+size > batchBytes {
		return
	}
	if batch < 0 && sub != ids.Namespace && !m.givenUp(from, sub) && m.receiving(to.ID) {
		return
	}
	if batch < 0 {
		m.out.LastMove++
		batch = len(m.out.Moves)
		m.out.Moves = append(m.out.Moves, Move{
			ID: m.out.LastMove, From: from, To: to.ID, Phase: Copying, Lost: m.givenUp(from, sub),
		})
	} else if batch < m.firstNew {
		return
	}
	move := &m.out.Moves[batch]
	move.Shards = append(move.Shards, sub)
	move.Bytes += size
	slices.Sort(move.Shards)
	for _, id := range to.wanted() {
		if d := m.byID[id]; d != nil {
			d.Free -= size
		}
	}
}

// transfer proposes to move a data shard, and counts it as moved. from may be nil.
func (m *mover) transfer(sub ids.Subgroup, from, to *target) {
	m.propose(sub, to.Group)
	to.shards = append(to.shards, sub)
	if from != nil {
		from.shards = slices.DeleteFunc(from.shards, func(s ids.Subgroup) bool { return s == sub })
	}
}

// placeNamespace moves the namespace to its dedicated group if there is one, and otherwise to a
// data group with much free space, where it stays until a disk is nearly full.
func (m *mover) placeNamespace() {
	owner := m.OwnerOf(ids.Namespace)
	homes := slices.DeleteFunc(slices.Clone(m.Groups), func(g Group) bool {
		return !g.Dedicated || g.Retired || m.stranded(g)
	})
	if len(homes) == 0 {
		for _, t := range m.targets {
			homes = append(homes, t.Group)
		}
	}
	if i := slices.IndexFunc(homes, func(g Group) bool { return g.ID == owner }); i >= 0 {
		if m.used(homes[i], nil, 0) <= critical {
			return
		}
		size := m.c.Sizes[ids.Namespace]
		homes = slices.DeleteFunc(homes, func(g Group) bool { return m.used(g, nil, size) > pressed })
	}
	homes = slices.DeleteFunc(homes, func(g Group) bool { return !m.accepts(g, ids.Namespace) })
	most := int64(math.MinInt64)
	for _, g := range homes {
		most = max(most, m.room(g))
	}
	if i := slices.IndexFunc(homes, func(g Group) bool { return m.room(g) >= min(most, most/4*3) }); i >= 0 {
		m.propose(ids.Namespace, homes[i])
	}
}

// largestFirst returns shards sorted by descending size.
func (m *mover) largestFirst(shards []ids.Subgroup) []ids.Subgroup {
	return slices.SortedStableFunc(slices.Values(shards), func(a, b ids.Subgroup) int {
		return cmp.Compare(m.c.Sizes[b], m.c.Sizes[a])
	})
}

// neediest returns the targets, first those without shards and then by ascending load.
func (m *mover) neediest() []*target {
	return slices.SortedStableFunc(slices.Values(m.targets), func(a, b *target) int {
		return cmp.Or(compare(len(a.shards) > 0, len(b.shards) > 0), cmp.Compare(a.load(1), b.load(1)))
	})
}

// placeHomeless spreads the shards of retired and dedicated groups by capacity.
func (m *mover) placeHomeless() {
	for _, sub := range m.largestFirst(m.homeless) {
		targets := m.neediest()
		if i := slices.IndexFunc(targets, func(t *target) bool { return m.accepts(t.Group, sub) }); i >= 0 {
			m.transfer(sub, nil, targets[i])
		}
	}
}

// relieve moves data away from disks that are nearly full. It waits until the effect of earlier
// moves shows in a disk's free space.
func (m *mover) relieve() {
	for _, d := range m.eligible {
		groups := slices.DeleteFunc(slices.Clone(m.Groups), func(g Group) bool {
			return !slices.Contains(g.wanted(), d.id)
		})
		giving := func(g Group) bool {
			return m.within(g.Gave, restFor) || slices.ContainsFunc(m.out.Moves, func(move Move) bool {
				return move.From == g.ID && move.Bytes > 0
			})
		}
		if d.Down || d.used(0) <= pressed || slices.ContainsFunc(groups, giving) {
			continue
		}
		for _, from := range m.targets {
			if slices.Contains(from.wanted(), d.id) {
				d.Free += m.relieveFrom(from, d)
			}
		}
	}
}

// relieveFrom moves shards out of a group on the disk d, as long as that leaves their new disks
// emptier than d. It returns the size of those shards.
func (m *mover) relieveFrom(from *target, d disk) (moved int64) {
	const margin = 0.02
	for _, sub := range m.largestFirst(from.shards) {
		size := m.c.Sizes[sub]
		if size == 0 || len(from.shards) == 1 || d.used(-moved) <= comfortable {
			break
		}
		var best *target
		least := max(d.used(-moved-size)-margin, comfortable)
		for _, to := range m.targets {
			used := m.used(to.Group, from.wanted(), size)
			if used < least && !slices.Contains(to.wanted(), d.id) && m.accepts(to.Group, sub) {
				best = to
				least = used
			}
		}
		if best != nil {
			m.transfer(sub, from, best)
			moved += size
		}
	}
	return moved
}

// balance moves one shard to a group that has too few for its capacity, and reports whether it
// found one.
func (m *mover) balance() bool {
	sources := slices.SortedStableFunc(slices.Values(m.targets), func(a, b *target) int {
		return cmp.Compare(b.load(-1), a.load(-1))
	})
	for _, to := range m.neediest() {
		for _, from := range sources {
			if len(from.shards) < 2 || len(to.shards) > 0 && from.load(-1) < to.load(1) {
				break
			}
			slight := len(to.shards) > 0 && (m.makeshift || from.load(0) < imbalance*to.load(0)) // not worth any copying
			shards := from.shards
			if m.sharing[from.ID] { // to move a copy frees nothing, so empty shards go first
				shards = m.largestFirst(shards)
				slices.Reverse(shards)
			}
			i := slices.IndexFunc(shards, func(sub ids.Subgroup) bool {
				return (!slight || m.cost(sub, to.ID) == 0) && m.accepts(to.Group, sub) && m.evens(sub, from, to)
			})
			if i >= 0 {
				m.transfer(shards[i], from, to)
				return true
			}
		}
	}
	return false
}

// evens reports whether the move of a shard leaves the data more even, and the disks with room to
// spare. For example, a shard with the only large file stays where it is.
func (m *mover) evens(sub ids.Subgroup, from, to *target) bool {
	load := func(t *target, bytes int64) float64 {
		for _, s := range t.shards {
			bytes += m.c.Sizes[s]
		}
		return float64(bytes) / t.weight
	}
	size := m.c.Sizes[sub]
	cost := m.cost(sub, to.ID)
	refunded := from.wanted()
	if m.sharing[from.ID] && cost > 0 {
		refunded = nil // a disk of both groups keeps both copies
	}
	return m.used(to.Group, refunded, cost) <= comfortable && 2*cost <= max(m.room(to.Group), 0) &&
		(size <= smallBytes || load(to, size) <= imbalance*load(from, -size))
}
