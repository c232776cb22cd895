package slow

import (
	"slices"
	"time"

	"dfs/internal/leaf/ids"
)

// namedFor is how long a member stays named after the last verdict, in multiples of
// Config.Timeout. It bridges the pause between link tests.
const namedFor = maxTestPause + 2

// finding is the last verdict on a member.
type finding struct {
	cause Cause
	at    time.Duration
}

// verdicts returns the members that are slow according to own, this node's report, and the current
// reports of the other members.
func (d *Detector) verdicts(in *Input, own *Report) (found []Verdict) {
	nodes := []ids.NodeID{d.cfg.Self}
	reports := map[ids.NodeID]*Report{d.cfg.Self: own}
	for _, p := range in.Peers {
		nodes = append(nodes, p.Node)
		if r := d.report(p.Node, in.Now); r != nil && r.View == in.View {
			reports[p.Node] = r
		}
	}
	accusers := map[ids.NodeID][]ids.NodeID{}
	for _, node := range nodes {
		r := reports[node]
		if r == nil {
			continue
		}
		if r.Cause != None {
			found = append(found, Verdict{Node: node, Cause: r.Cause})
		}
		for _, accused := range r.Accused {
			// A busy node answers probes late. It judges its own CPU, over a longer time.
			if a := reports[accused]; a == nil || a.Load.Busy < highBusy {
				accusers[accused] = append(accusers[accused], node)
			}
		}
	}
	slowPath := false
	for _, node := range nodes {
		by := accusers[node]
		lags := slices.ContainsFunc(by, func(a ids.NodeID) bool { return slices.Contains(reports[a].Lagging, node) })
		blamed := len(by) >= majority(in)
		if len(by) == 1 && slices.Equal(accusers[by[0]], []ids.NodeID{node}) {
			slowPath = true
			// The other members' accusations may still be on their way.
			blamed = in.Now-d.noSlowPath >= d.cfg.skew() && yields(node, by[0], reports)
		}
		if blamed && lags {
			found = append(found, Verdict{Node: node, Cause: Link, Rate: reports[by[0]].Rate})
		}
	}
	if !slowPath {
		d.noSlowPath = in.Now
	}
	return found
}

// yields reports whether a is the end of a slow path that should leave the view.
func yields(a, b ids.NodeID, reports map[ids.NodeID]*Report) bool {
	if x, y := reports[a].Backlog, reports[b].Backlog; x != y {
		return x < y
	}
	return a > b
}

// Slow returns the nodes that are named as slow at the given time, in ascending order.
func (d *Detector) Slow(now time.Duration) (slow []Member) {
	if d.probation.active {
		slow = append(slow, Member{d.cfg.Self, d.probation.verdict.Cause, true})
	}
	for node, r := range d.reports { // in any order: the result is sorted below
		if r.Demoted {
			slow = append(slow, Member{node, r.Cause, true})
		}
	}
	for node, f := range d.named { // in any order, as above
		if now-f.at < namedFor*d.cfg.Timeout && !d.Demoted(node) {
			slow = append(slow, Member{node, f.cause, false})
		}
	}
	slices.SortFunc(slow, func(a, b Member) int { return int(a.Node) - int(b.Node) })
	return slow
}
