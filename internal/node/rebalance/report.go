package rebalance

import (
	"maps"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
)

// A Report is the part of a NodeRecord that is for people. Through it, all nodes give the same account
// of the cluster's health.
type Report struct {
	Incarnation uint32          `json:"incarnation"` // all but Host is void once it has left the view
	Host        string          `json:"host"`
	Faults      []control.Fault `json:"faults,omitempty"`

	// The Controller sets these.
	Missing      map[ids.NodeID]time.Time `json:"missing,omitempty"` // since when each has been outside the view
	RebuildAfter time.Duration            `json:"rebuild_after"`
}

// sameAs reports whether publishing other in place of r would tell nothing new. It ignores the details of
// faults, which may change all the time.
func (r Report) sameAs(other Report) bool {
	near := func(a, b time.Time) bool { return a.Sub(b).Abs() < publishPeriod }
	sameFault := func(a, b control.Fault) bool { return a.Is(b) && near(a.Since, b.Since) }
	return r.Incarnation == other.Incarnation && r.Host == other.Host &&
		maps.EqualFunc(r.Missing, other.Missing, near) && slices.EqualFunc(r.Faults, other.Faults, sameFault)
}

// report returns the present report of this node.
func (c *Controller) report(s *State) (r Report) {
	if c.cfg.Report == nil {
		return r
	}
	r = c.cfg.Report()
	r.Faults = slices.Concat(r.Faults, s.overdueWaits())
	r.Missing = map[ids.NodeID]time.Time{}
	r.RebuildAfter = s.RebuildAfter
	for node, since := range s.downSince {
		r.Missing[node] = s.timeOf(since)
	}
	return r
}

// timeOf converts a reading of the monotonic clock.
func (s *State) timeOf(monotonic time.Duration) time.Time {
	return s.Now.Time().Add(monotonic - s.Monotonic)
}

// currentReports returns the reports of the view's members, in its order. own is this node's.
func (s *State) currentReports(own Report) (nodes []ids.NodeID, reports []Report) {
	for _, m := range s.view.Members {
		r := s.Nodes[m.Node].Report
		if m.Node == s.Self {
			r = own
		}
		if r.Incarnation == m.Incarnation {
			nodes = append(nodes, m.Node)
			reports = append(reports, r)
		}
	}
	return nodes, reports
}

// addReports adds to the nodes of st what the members have published. own is this node's report.
func (s *State) addReports(st *control.Status, own Report) {
	nodes, reports := s.currentReports(own)
	for i := range st.Nodes {
		n := &st.Nodes[i]
		if n.Node != s.Self {
			n.Host = s.Nodes[n.Node].Report.Host
		}
		if j := slices.Index(nodes, n.Node); j >= 0 && n.InView && n.Node != s.Self {
			n.Faults = reports[j].Faults
		}
		if n.Node == s.Self {
			n.Faults = slices.Concat(n.Faults, s.overdueWaits(), s.unplannedCopies())
		}
		if _, missing := s.downSince[n.Node]; !missing {
			continue
		}
		for _, r := range reports { // a member that has restarted knows only a later time
			since, known := r.Missing[n.Node]
			if known && (n.DownSince.IsZero() || since.Before(n.DownSince)) {
				n.DownSince = since
			}
			if known && n.LostAt.IsZero() { // the leader comes first, and it decides
				n.LostAt = since.Add(r.RebuildAfter)
				n.Lost = !s.Now.Time().Before(n.LostAt)
			}
		}
	}
}
