package reassembly

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/internal/node/rebalance"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
)

// A Plan is the contents of the new registry, and what the operator must know about them.
type Plan struct {
	Layout  placement.Layout             `json:"layout"`
	Records map[ids.Group]arbiter.Record `json:"records"`
	// Copies has the groups of which the plan uses each node's replica. It stays when Layout and Records are dropped.
	Copies map[ids.NodeID][]ids.Group `json:"copies"`

	LastNode   ids.NodeID `json:"last_node"`
	LastClient ids.NodeID `json:"last_client,omitempty"`
	Skipped    uint32     `json:"skipped,omitempty"` // see group.SkipCounter

	Missing []ids.NodeID `json:"missing,omitempty"` // the nodes without a survey, ascending
	Losses  []string     `json:"losses,omitempty"`  // sentences on the changes that are known to be missing
	// Holders are the nodes and clients that may have left locks and leases behind, and will never return.
	Holders []ids.NodeID `json:"holders,omitempty"`
	// MissedSince, unless it is 0, is the time after which the missing nodes may have gone on without the others.
	MissedSince hlc.Timestamp `json:"missed_since,omitempty"`
	MissedUntil hlc.Timestamp `json:"missed_until,omitempty"` // when the plan was stored
}

// A finding is what the surveys have of one group.
type finding struct {
	best  datadir.Copy            // the one with the longest log
	disks map[ids.NodeID]ids.Disk // of all copies
	stale bool                    // best lacks changes
}

// A planner makes a Plan.
type planner struct {
	Plan
	manifest *datadir.Manifest // the latest
	groups   map[ids.Group]*finding
	latest   hlc.Timestamp // of the last event of which any disk knows
}

// NewPlan returns the plan for the surveys of some nodes. It does no I/O.
//
// It fails with errs.NotFound if they have no manifest or no replica of the namespace. The result then has only Missing.
func NewPlan(surveys map[ids.NodeID]datadir.Survey) (Plan, error) {
	p := &planner{groups: map[ids.Group]*finding{}}
	for _, node := range slices.Sorted(maps.Keys(surveys)) {
		if m := surveys[node].Manifest; m != nil && (p.manifest == nil || m.Time > p.manifest.Time) {
			p.manifest = m
		}
	}
	if p.manifest == nil {
		return Plan{}, errs.New(errs.NotFound, "no disk has a manifest of the cluster")
	}
	for _, node := range p.manifest.Nodes {
		if _, present := surveys[node]; !present {
			p.Missing = append(p.Missing, node)
		}
	}
	p.collect(surveys)
	p.assignOwners()
	if p.Layout.Owner[ids.Namespace] == 0 {
		return Plan{Missing: p.Missing}, errs.New(errs.NotFound, "no disk so far has the namespace, which was on %s",
			ids.Names(p.manifest.Groups[p.manifest.Layout.OwnerOf(ids.Namespace)].Nodes))
	}
	p.planMoves()
	p.describeGroups()
	p.giveUpShards()
	p.noteAbsentees()
	return p.Plan, nil
}

// collect finds the best copy of each group, and the highest IDs (RA4).
func (p *planner) collect(surveys map[ids.NodeID]datadir.Survey) {
	former := p.manifest.Layout
	p.Layout = placement.Layout{
		Born: former.Born, Replicas: former.Replicas, Forgotten: former.Forgotten, Mark: former.Mark,
		LastGroup: former.LastGroup, LastMove: former.LastMove, Copies: former.MostCopies(),
	}
	p.LastNode = slices.Max(append(slices.Collect(maps.Keys(surveys)), p.manifest.Nodes...))
	p.LastClient = p.manifest.LastClient
	p.latest = p.manifest.Time
	for _, node := range slices.Sorted(maps.Keys(surveys)) {
		for id, c := range surveys[node].Copies {
			if _, listed := former.Group(id); !listed && id <= former.LastGroup { // the group had been deleted
				continue
			}
			p.addCopy(id, node, c)
		}
	}
	for id, f := range p.groups {
		record := p.manifest.Groups[id]
		hasCopy := func(n ids.NodeID) bool {
			_, has := f.disks[n]
			return has
		}
		onlyOutsiders := len(record.Members) > 0 && !slices.ContainsFunc(record.Members, hasCopy)
		// A replica rewinds only while it is the sole member of its view.
		hadPeers := len(record.Members) > 1 && f.best.Last.View() <= record.View
		rewinding := f.best.Rewinding || f.best.StateDamaged && !hadPeers
		f.stale = rewinding || f.best.Last < record.Landmark.Version ||
			onlyOutsiders && f.best.Last.View() <= record.View
	}
}

func (p *planner) addCopy(id ids.Group, node ids.NodeID, c datadir.Copy) {
	f := p.groups[id]
	if f == nil {
		f = &finding{disks: map[ids.NodeID]ids.Disk{}}
		p.groups[id] = f
	}
	f.disks[node] = c.Disk
	if c.Last > f.best.Last {
		f.best = c
	}
	p.latest = max(p.latest, c.Time)
	p.LastNode = max(p.LastNode, c.LastNode)
	p.LastClient = max(p.LastClient, c.LastClient)
	p.Skipped = max(p.Skipped, c.Skipped)
	p.Layout.LastGroup = max(p.Layout.LastGroup, id)
	for _, h := range c.Shards {
		p.Layout.LastMove = max(p.Layout.LastMove, h.Move)
	}
}

// assignOwners gives each subgroup to the group with the latest complete copy, or to group 0 if there is none (RA3).
func (p *planner) assignOwners() {
	p.Layout.Owner = make([]ids.Group, p.manifest.Shards+1)
	for sub := range ids.Subgroup(len(p.Layout.Owner)) {
		var best group.Holding
		for _, id := range slices.Sorted(maps.Keys(p.groups)) {
			h := p.groups[id].best.Shards[sub]
			order := h.Compare(best)
			preferred := order == 0 && p.manifest.Layout.OwnerOf(sub) == id
			if h.Complete() && (order > 0 || preferred) {
				best = h
				p.Layout.Owner[sub] = id
			}
		}
	}
	// A group is behind if it has missed that a subgroup has left, or may have missed what became of one that arrived.
	for id, f := range p.groups {
		for sub, h := range f.best.Shards {
			owns := p.Layout.Owner[sub] == id
			f.stale = f.stale || !owns && h.State == group.Owned || owns && h.State == group.Received
		}
	}
}

// isComplete reports whether every group that has had a view has a current replica.
func (p *planner) isComplete() bool {
	for id, record := range p.manifest.Groups {
		if p.groups[id] == nil && !record.Landmark.IsZero() {
			return false
		}
	}
	return !slices.ContainsFunc(slices.Collect(maps.Values(p.groups)), func(f *finding) bool { return f.stale })
}

// planMoves ends the moves that were under way. An owner that is sealed serves again, and any other copy is dropped.
// A group that is behind needs no move, because its rewind does both.
func (p *planner) planMoves() {
	l := &p.Layout
	for _, id := range slices.Sorted(maps.Keys(p.groups)) {
		f := p.groups[id]
		if f.stale {
			continue
		}
		sealed := map[uint64][]ids.Subgroup{}
		var surplus []ids.Subgroup
		for _, sub := range slices.Sorted(maps.Keys(f.best.Shards)) {
			switch h := f.best.Shards[sub]; {
			case l.Owner[sub] != id:
				surplus = append(surplus, sub)
			case h.State == group.Sealed:
				sealed[h.Move] = append(sealed[h.Move], sub)
			}
		}
		for _, move := range slices.Sorted(maps.Keys(sealed)) {
			served := !p.isComplete() // the destination may be among what is missing
			l.Moves = append(l.Moves, placement.Move{
				ID: move, From: id, To: id, Shards: sealed[move], Phase: placement.Reverting, Served: served,
			})
			if served {
				p.lose("%d shards were leaving group %d, and lose any changes since", len(sealed[move]), id)
			}
		}
		if surplus != nil {
			l.LastMove++
			l.Moves = append(l.Moves, placement.Move{
				ID: l.LastMove, From: id, To: id, Shards: surplus, Phase: placement.Canceled,
			})
		}
	}
	slices.SortFunc(l.Moves, func(a, b placement.Move) int { return cmp.Compare(a.ID, b.ID) })
}

func (p *planner) lose(format string, args ...any) {
	p.Losses = append(p.Losses, fmt.Sprintf(format, args...))
}

// describeGroups enters the groups that have a copy into the layout, and makes their records.
func (p *planner) describeGroups() {
	p.Records = map[ids.Group]arbiter.Record{}
	p.Copies = map[ids.NodeID][]ids.Group{}
	for _, id := range slices.Sorted(maps.Keys(p.groups)) {
		f := p.groups[id]
		former := p.manifest.Groups[id]
		nodes := slices.Sorted(maps.Keys(f.disks))
		for _, node := range nodes {
			p.Copies[node] = append(p.Copies[node], id)
		}
		was, _ := p.manifest.Layout.Group(id)
		p.Layout.Groups = append(p.Layout.Groups, placement.Group{
			ID: id, Nodes: nodes, Founders: nodes, Disks: f.disks, Dedicated: was.Dedicated, Retired: was.Retired,
		})
		record := arbiter.Record{
			Epoch: max(former.Epoch, 1) + 1, View: max(former.View, f.best.Last.View()), Members: nodes, Nodes: nodes,
		}
		if f.stale {
			record.Members = nil
		}
		p.Records[id] = record
		if f.stale && slices.Contains(p.Layout.Owner, id) {
			p.lose("group %d has only replicas that are out of date, and loses its changes after %v", id, f.best.Time)
		}
		if f.stale && p.Layout.Owner[ids.Namespace] == id {
			p.lose("group %d holds the namespace: %s", id, rebalance.NamespaceLoss)
		}
	}
	for _, g := range p.manifest.Layout.Groups {
		if p.groups[g.ID] == nil { // the change feed lacks its log
			p.Layout.Forgotten = p.latest
		}
	}
}

// giveUpShards gives the shards without a copy to a group on a node that is not in the cluster. The planner of the
// running cluster starts them empty elsewhere, and marks their files as lost.
func (p *planner) giveUpShards() {
	l := &p.Layout
	lost := l.Owned(0)
	if len(lost) == 0 {
		return
	}
	l.LastGroup++
	p.LastNode++
	nobody := []ids.NodeID{p.LastNode}
	l.Groups = append(l.Groups, placement.Group{ID: l.LastGroup, Nodes: nobody, Founders: nobody})
	p.Records[l.LastGroup] = arbiter.Record{Epoch: 1, View: 1, Members: nobody, Nodes: nobody}
	for _, sub := range lost {
		l.Owner[sub] = l.LastGroup
	}
	p.lose("no disk has a copy of %d of the %d shards, so their files are lost", len(lost), p.manifest.Shards)
}

// noteAbsentees sets Holders and MissedSince. A majority of the nodes includes one with a recent manifest. A minority
// may have been down while the others went on, like the survivors of a lost quorum.
func (p *planner) noteAbsentees() {
	p.Holders = slices.Concat(p.Missing, p.manifest.Clients)
	for client := max(p.manifest.LastClient, ids.ClientID(0)) + 1; client <= p.LastClient; client++ {
		p.Holders = append(p.Holders, client)
	}
	if 2*len(p.Missing) >= len(p.manifest.Nodes) {
		p.MissedSince = p.latest
	}
}
