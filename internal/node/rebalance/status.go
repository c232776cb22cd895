package rebalance

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/membership"
	"dfs/internal/rpc"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/remote"
	"dfs/shards/slow"
)

const statusMethod remote.Method[rpc.None, *groupReport] = "status"

// statusTimeout is how long a group may take. A slower one counts as unavailable.
const statusTimeout = time.Second

// A groupReport is the state of a group according to one of its replicas.
type groupReport struct {
	Subgroup   control.Subgroup // the fields that all subgroups of the group share
	Members    []ids.NodeID     // of its open view, ascending; the registry may lag
	Mismatches []control.Mismatch
	Slow       []slow.Member
	Lag        map[ids.NodeID]time.Duration
}

// serveStatus handles statusMethod.
func (c *Controller) serveStatus(ctx context.Context, r *group.Replica, _ rpc.None) (*groupReport, error) {
	st, err := r.Engine.Status(ctx)
	if err != nil {
		return nil, err
	}
	if !st.Open {
		return nil, errs.New(errs.Unavailable, "the replica of group %d has no open view", r.ID)
	}
	g := st.Order
	members := []ids.NodeID(nil)
	for _, m := range st.View.Members {
		members = append(members, m.Node)
	}
	slices.Sort(members)
	return &groupReport{
		Members:  members,
		Subgroup: control.Subgroup{Delivered: g.Version.String(), Persisted: g.Durable.String(), Frontier: g.Frontier},
		Slow:     st.Slow, Lag: st.Lag, Mismatches: membership.Mismatches(&st),
	}, nil
}

// reports asks all groups of the layout for their state.
func (c *Controller) reports(ctx context.Context, s *State) []*groupReport {
	l := s.Layout
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	reports := make([]*groupReport, len(l.Groups))
	var calls sync.WaitGroup
	for i, g := range l.Groups {
		if s.Groups[g.ID].View == 0 && len(l.Owned(g.ID)) == 0 { // it is forming, and no file waits for it
			continue
		}
		calls.Go(func() { reports[i], _ = statusMethod.Call(ctx, c.cfg.Router, g.ID, rpc.None{}) })
	}
	calls.Wait()
	return reports
}

// AddStatus completes a status that describes the root group: it adds the other groups, the space
// of the nodes and the progress of rebalancing.
func (c *Controller) AddStatus(ctx context.Context, st *control.Status) {
	s, ok := c.current()
	if !ok {
		return
	}
	s.addStatus(st, c.reports(ctx, s))
	if i := slices.IndexFunc(st.Nodes, func(n control.Node) bool { return n.Node == s.Self }); i >= 0 {
		own, _ := s.Nodes[s.Self].update(NodeRecord{Disks: c.cfg.Disks()}) // newer than what it has published
		st.Nodes[i].Disks = s.disks(s.Self, own, true)
	}
	s.addReports(st, c.report(s))
	for _, l := range c.cfg.Locals() {
		i := slices.IndexFunc(st.Groups, func(g control.Group) bool { return g.Group == l.ID })
		if i < 0 {
			continue
		}
		if engine, err := l.Engine.Status(ctx); err == nil {
			g := engine.Order
			st.Groups[i].Pending = g.Pending
			st.Groups[i].Rings = []control.Ring{{Sender: s.Self, Used: int64(g.RingUsed), Size: int64(g.RingBytes)}}
		}
		st.Groups[i].LogBytes = l.LogBytes
	}
}

// addStatus adds what follows from s and from reports, which has an entry or nil for each group.
func (s *State) addStatus(st *control.Status, reports []*groupReport) {
	cluster := s.Cluster()
	m := s.Map()
	st.Replicas = cluster.Wanted(s.Layout)
	st.Rebalancing = s.rebalancing(cluster)
	for i := range st.Nodes {
		n := &st.Nodes[i]
		n.Zone = s.Nodes[n.Node].Zone
		n.Disks = s.disks(n.Node, s.Nodes[n.Node], n.InView || n.Node == s.Self)
		for _, d := range n.Disks {
			if d.State != control.DiskSystem {
				n.Total += d.Total
				n.Free += d.Free
			}
		}
		if j := slices.IndexFunc(cluster.Nodes, func(p placement.Node) bool { return p.ID == n.Node }); j >= 0 {
			n.Lost = cluster.Nodes[j].Lost
			n.Leaving = cluster.Nodes[j].Leaving
		}
	}
	root := &st.Groups[0]
	for _, n := range cluster.Nodes {
		root.Nodes = append(root.Nodes, n.ID)
	}
	root.Wanted = root.Nodes
	root.View = s.view.ID
	for _, member := range st.Members {
		if member.Connected {
			root.Members = append(root.Members, member.Node)
		}
	}
	for i, g := range s.Layout.Groups {
		s.addGroup(st, g, reports[i])
		st.Groups[len(st.Groups)-1].Due = cluster.Due(s.Layout, g)
	}
	for i := range st.Groups {
		g := &st.Groups[i]
		g.Free = m.Free(g.Group)
		g.Namespace = m.Owner[ids.Namespace] == g.Group
		for sub, owner := range m.Owner {
			if owner == g.Group && sub > 0 {
				g.Shards++
			}
		}
	}
}

// addGroup adds a group other than the root and fills in its subgroups. report may be nil.
func (s *State) addGroup(st *control.Status, g placement.Group, report *groupReport) {
	r := s.Groups[g.ID]
	members := slices.DeleteFunc(append([]ids.NodeID{}, r.Members...), func(n ids.NodeID) bool {
		return !slices.Contains(st.Groups[0].Members, n) || !s.runs(g.ID)(n)
	})
	if report != nil {
		members = report.Members
	}
	st.Groups = append(st.Groups, control.Group{
		Group: g.ID, View: r.View, Nodes: append([]ids.NodeID{}, r.Nodes...), Wanted: g.Nodes, Members: members,
		Retired: g.Retired, Unavailable: report == nil, Rings: []control.Ring{},
		ViewSince: s.timeOf(s.groupSince[g.ID]),
	})
	if report == nil {
		report = &groupReport{Subgroup: control.Subgroup{Delivered: "-", Persisted: "-"}}
	}
	st.Groups[len(st.Groups)-1].Mismatches = report.Mismatches
	membership.AddSlow(st, &shards.Status{Slow: report.Slow, Lag: report.Lag})
	gaining := slices.DeleteFunc(slices.Clone(g.Nodes), func(n ids.NodeID) bool { return slices.Contains(r.Nodes, n) })
	for i, old := range st.Subgroups {
		if s.Layout.OwnerOf(old.Subgroup) == g.ID {
			sub := report.Subgroup
			sub.Subgroup = old.Subgroup
			sub.Name = old.Name
			sub.Group = g.ID
			sub.Replicas = members
			sub.Gaining = gaining
			st.Subgroups[i] = sub
		}
	}
}

// rebalancing describes the outstanding work, or returns nil if there is none.
func (s *State) rebalancing(c placement.Cluster) *control.Rebalancing {
	r := &control.Rebalancing{Waiting: s.waits(c)}
	if c.Settled(s.Layout) && r.Waiting == nil {
		return nil
	}
	// whether any of the work can be done now
	moving := map[ids.Subgroup]bool{}
	possible := false
	for _, m := range s.Layout.Moves {
		if !m.Active() {
			continue
		}
		move := control.Move{From: m.From, To: m.To, Subgroups: m.Shards, Bytes: m.Bytes}
		for _, n := range s.Nodes {
			move.Copied = max(move.Copied, n.Copied[m.ID])
		}
		for _, sub := range m.Shards {
			moving[sub] = true
		}
		r.Moves = append(r.Moves, move)
		possible = possible || s.canServe(m.Actor()) && (!m.Transferring() || s.canServe(m.To))
	}
	for sub := range ids.Subgroup(s.Shards + 1) {
		g, _ := s.Layout.Group(s.Layout.OwnerOf(sub))
		if moving[sub] || g.Retired || g.Dedicated && sub != ids.Namespace {
			r.Subgroups++
			r.Bytes += c.Sizes[sub]
			possible = possible || !moving[sub] && s.canServe(s.Layout.OwnerOf(sub))
		}
	}
	for _, g := range s.Layout.Groups {
		if !c.InPlace(g) || g.Next != nil {
			r.Groups++
			possible = possible || s.canChange(g)
		}
	}
	r.Stalled = r.Groups+r.Subgroups > 0 && !possible
	return r
}

// waits returns a sentence for each move and each change of replicas that is not making progress.
func (s *State) waits(c placement.Cluster) (waits []string) {
	add := func(format string, args ...any) { waits = append(waits, fmt.Sprintf(format, args...)) }
	for _, w := range s.planWaits() {
		if w.node != 0 && s.running(w.node) && !s.overdue(w.subject) { // the verdict has the others
			add("the next plan waits for %s", w.subject)
		}
	}
	giving := map[ids.Group]bool{}
	for _, m := range s.Layout.Moves {
		giving[m.From] = giving[m.From] || m.Active()
		if why := s.moveWaits(m); why != "" {
			add("the move from group %d to group %d %s", m.From, m.To, why)
		}
	}
	for _, g := range s.Layout.Groups {
		down := slices.DeleteFunc(slices.Clone(g.Nodes), s.running)
		switch changing := !slices.Equal(g.Nodes, c.Actual[g.ID]); {
		case changing && len(down) > 0 && !s.canChange(g):
			add("the new replicas of group %d wait for %s (down)", g.ID, ids.Names(down))
		case changing && !s.canChange(g):
			add("the new replicas of group %d wait for a current one; all are down", g.ID)
		case g.Next != nil:
			add("group %d changes its replicas to %s after shards have left it and their space is free",
				g.ID, ids.Names(g.Next))
		case g.Resting(s.Now) && !g.Retired && s.canServe(g.ID):
			add("group %d had no space for a move; shards move there again within a minute, if they fit", g.ID)
		}
		leaving := slices.DeleteFunc(s.Layout.Owned(g.ID), func(sub ids.Subgroup) bool {
			return !g.Retired && (!g.Dedicated || sub == ids.Namespace) || s.moving(sub)
		})
		switch {
		case len(leaving) == 0:
		case !s.canServe(g.ID):
			add("shards cannot leave group %d while it is down", g.ID)
		case giving[g.ID]:
			add("further shards of group %d are queued behind its current moves", g.ID)
		default:
			add("shards cannot leave group %d until another group is running and has space for them", g.ID)
		}
	}
	return waits
}

func (s *State) moving(sub ids.Subgroup) bool {
	return slices.ContainsFunc(s.Layout.Moves, func(m placement.Move) bool {
		return m.Active() && slices.Contains(m.Shards, sub)
	})
}

// moveWaits says why a move is not making progress, or returns "".
func (s *State) moveWaits(m placement.Move) string {
	switch {
	case !s.canServe(m.Actor()):
		return fmt.Sprintf("waits for group %d, which is down", m.Actor())
	case m.Transferring() && !s.canServe(m.To):
		return fmt.Sprintf("waits for group %d, which is down", m.To)
	}
	for _, member := range s.view.Members {
		if err := s.Nodes[member.Node].Failed[m.ID]; err != "" {
			return "is being retried after an error: " + err
		}
	}
	return ""
}

// canServe reports whether a current replica of a group is running.
func (s *State) canServe(id ids.Group) bool {
	return slices.ContainsFunc(s.Groups[id].Members, s.runs(id))
}

// canChange reports whether a group can take the next step toward its wanted replicas.
func (s *State) canChange(g placement.Group) bool {
	r := s.Groups[g.ID]
	allRun := !slices.ContainsFunc(g.Nodes, func(n ids.NodeID) bool { return !s.running(n) })
	if r.View == 0 {
		return allRun
	}
	joining := func(n ids.NodeID) bool { return s.running(n) && !slices.Contains(r.Nodes, n) }
	return s.canServe(g.ID) && (allRun || slices.ContainsFunc(g.Nodes, joining))
}
