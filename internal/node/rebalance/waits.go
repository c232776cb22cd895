package rebalance

import (
	"fmt"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/placement"
)

// PlanDeadline is how long the leader waits for any one thing before it plans without it.
const PlanDeadline = 10 * time.Second

const (
	// planDelay is how long the root group's view must have lasted before the leader plans, so that
	// one plan covers changes that come together.
	planDelay = 500 * time.Millisecond
	// logWaitAfter is how long a wait must last to be worth a line in the log.
	logWaitAfter = 2 * time.Second
)

// A wait is a reason why the leader does not plan yet.
type wait struct {
	subject   string     // completes "waits for", and identifies the wait
	node      ids.NodeID // that has to provide it, or 0
	essential bool       // no plan is possible without it, even after PlanDeadline
}

// restoreWait is essential, because a restore fills the groups that owned the subgroups when it began. The
// verdict is health.Restoring meanwhile.
var restoreWait = wait{subject: "the end of the restore", essential: true}

// planWaits returns all that keeps the leader from planning now. State.Plan has no other reason to wait.
func (s *State) planWaits() (waits []wait) {
	if s.Layout.Restore.Move != 0 {
		return []wait{restoreWait}
	}
	if s.Unreconciled {
		return []wait{{subject: "all groups to say which shards they have", essential: true}}
	}
	if s.Born == 0 { // this node's record would be that operation
		waits = append(waits, wait{subject: "the first operation of the cluster", node: s.Self, essential: true})
	}
	// If every node is needed, there is no choice that could get better by waiting.
	urgent := len(s.view.Nodes) <= placement.Cluster{Replicas: s.Replicas}.Wanted(s.Layout)
	if !urgent && s.Layout.Planned() && s.Monotonic-s.viewSince < planDelay {
		waits = append(waits, wait{subject: "a view that lasts"})
	}
	for _, p := range s.view.Nodes {
		r, published := s.Nodes[p.Node]
		since, down := s.downSince[p.Node]
		var subject string
		switch {
		case down && !published && !urgent && s.Monotonic-since < PlanDeadline: // from then on it is just down
			subject = "the first start of node %d"
		case !down && !published:
			subject = "the record of node %d"
		case !down && !s.measured(p.Node, r.Disks):
			subject = "the free space on the disks of node %d"
		default:
			continue
		}
		waits = append(waits, wait{subject: fmt.Sprintf(subject, p.Node), node: p.Node})
	}
	return waits
}

// underplanned returns the groups with files for which the layout wants fewer replicas than the operator does,
// although enough nodes run. It goes by the outcome alone, so it also notices a planner that finds no space, and
// a leader that is stuck.
func (s *State) underplanned() (groups []ids.Group) {
	if s.Layout.Restore.Move != 0 {
		return nil
	}
	usable := 0
	for _, p := range s.view.Nodes {
		if s.running(p.Node) && !p.Leaving {
			usable++
		}
	}
	wanted := min(usable, placement.Cluster{Replicas: s.Replicas}.Wanted(s.Layout))
	for _, g := range s.Layout.Groups {
		if len(g.Nodes) < wanted && !g.Retired && slices.Contains(s.Layout.Owner, g.ID) {
			groups = append(groups, g.ID)
		}
	}
	return groups
}

// copiesOf is the subject under which noteWaits times a group that is underplanned.
func copiesOf(g ids.Group) string { return fmt.Sprint("further copies of group ", g) }

// noteWaits starts the clock of each wait that is new, and forgets the waits that are over.
func (s *State) noteWaits() {
	since := map[string]time.Duration{}
	note := func(subject string) { since[subject] = s.Monotonic - s.waited(subject) }
	for _, w := range s.planWaits() {
		note(w.subject)
	}
	for _, g := range s.underplanned() {
		note(copiesOf(g))
	}
	s.waitingSince = since
}

// waited returns how long a wait has lasted, which is 0 if noteWaits has not seen it.
func (s *State) waited(subject string) time.Duration {
	if since, known := s.waitingSince[subject]; known {
		return s.Monotonic - since
	}
	return 0
}

func (s *State) overdue(subject string) bool { return s.waited(subject) >= PlanDeadline }

// overdueWaits returns a fault for each wait that has passed its deadline, if this node is the leader.
// The other nodes may have heard what the leader has missed, so they learn of these faults from its Report.
func (s *State) overdueWaits() (faults []control.Fault) {
	for _, w := range s.planWaits() {
		if s.Leads(group.Root) && w != restoreWait && s.overdue(w.subject) {
			faults = append(faults, control.Fault{
				Kind: health.PlanOverdue, Node: w.node, Since: s.timeOf(s.waitingSince[w.subject]),
				Detail: fmt.Sprintf("node %d, which plans, has waited for %s", s.Self, w.subject),
			})
		}
	}
	return faults
}

// unplannedCopies returns a fault for each group that has been underplanned for PlanDeadline. Each node finds
// these faults itself, because a leader that is stuck publishes nothing.
func (s *State) unplannedCopies() (faults []control.Fault) {
	for _, g := range s.underplanned() {
		if s.overdue(copiesOf(g)) {
			since := s.timeOf(s.waitingSince[copiesOf(g)])
			faults = append(faults, control.Fault{Kind: health.CopiesTooFew, Group: &g, Since: since})
		}
	}
	return faults
}

// watchWaits times the waits, and logs those that last. It does not run in the loop that plans, because that
// one blocks on the registry.
func (c *Controller) watchWaits(s *State) {
	s.noteWaits()
	c.mu.Lock()
	c.state.waitingSince = s.waitingSince
	c.mu.Unlock()

	elapsed := s.Monotonic - c.watched
	c.watched = s.Monotonic
	justPassed := func(subject string, limit time.Duration) bool {
		return s.waited(subject) >= limit && s.waited(subject)-elapsed < limit
	}
	for _, g := range s.underplanned() {
		if justPassed(copiesOf(g), PlanDeadline) {
			c.cfg.Logger.Warn("no further copies are planned, although there are nodes for them", "group", g)
		}
	}
	if !s.Leads(group.Root) {
		return
	}
	for _, w := range s.planWaits() {
		switch overdue := justPassed(w.subject, PlanDeadline); {
		case overdue && w.essential:
			c.cfg.Logger.Warn("the next plan still waits", "for", w.subject, "after", PlanDeadline)
		case overdue:
			c.cfg.Logger.Warn("planning without waiting any longer", "for", w.subject, "after", PlanDeadline)
		case justPassed(w.subject, logWaitAfter):
			c.cfg.Logger.Info("the next plan waits", "for", w.subject)
		}
	}
}
