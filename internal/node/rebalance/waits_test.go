package rebalance

import (
	"bytes"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/leaf/ids"
	"dfs/shards/placement"
)

// pass lets time pass as on a running node, and returns what the node logs. each is called in every tick.
func (s *State) pass(d time.Duration, each func()) string {
	var log bytes.Buffer
	c := &Controller{cfg: Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}, watched: s.Monotonic}
	for end := s.Monotonic + d; s.Monotonic < end; s.Monotonic += tickPeriod {
		each()
		c.watchWaits(s)
	}
	return log.String()
}

// problems returns the kinds of the faults that a node adds to its own status.
func (s *State) problems() (kinds []control.Kind) {
	st := &control.Status{Nodes: []control.Node{{Node: s.Self}}}
	s.addReports(st, Report{})
	for _, f := range st.Nodes[0].Faults {
		kinds = append(kinds, f.Kind)
	}
	return kinds
}

// plans reports whether Plan calls the planner.
func (s *State) plans() (called bool) {
	s.Plan(func(l placement.Layout, _ placement.Cluster) placement.Layout {
		called = true
		return l
	})
	return called
}

// RB3: each wait ends at the deadline or is essential, and is then in the log and in the verdict.
func TestWaitsHaveDeadlines(t *testing.T) {
	for subject, c := range map[string]struct {
		cause   func(*State)
		plans   bool
		overdue bool // the verdict has another problem for the rest
	}{
		"the record of node 4": {func(s *State) { delete(s.Nodes, 4) }, true, true},
		"the free space on the disks of node 4": {
			func(s *State) { delete(s.Disks, placement.DiskID{Node: 4}) }, true, true,
		},
		"a view that lasts":                  {func(s *State) { s.SetView(s.view) }, true, true},
		"the first operation of the cluster": {func(s *State) { s.Born = 0 }, false, true},
		"the end of the restore":             {func(s *State) { s.Layout.Restore.Move = 1 }, false, false},
		"the first start of node 4": {func(s *State) {
			if delete(s.Nodes, 4); s.running(4) {
				s.install(4)
			}
		}, true, false},
	} {
		s := newState(4, 3)
		s.settle()
		cause := func() { c.cause(s) }
		log := s.pass(PlanDeadline-time.Second, cause)
		if s.plans() || len(s.problems()) > 0 || strings.Count(log, subject) != 1 {
			t.Errorf("before the deadline for %s: plans %v, problems %v, log %q", subject, s.plans(), s.problems(), log)
		}
		log = s.pass(2*time.Second, cause)
		overdue := slices.Contains(s.problems(), health.PlanOverdue)
		if s.plans() != c.plans || overdue != c.overdue || c.overdue && !strings.Contains(log, "WARN") {
			t.Errorf("after the deadline for %s: plans %v, problems %v, log %q", subject, s.plans(), s.problems(), log)
		}
	}
}

// A report that does not arrive moves no replica away, and its fault ends when it does arrive.
func TestPlanWithoutReport(t *testing.T) {
	s := newState(3, 3)
	for node := range ids.NodeID(3) {
		s.Nodes[node+1] = NodeRecord{Disks: []DiskRecord{{Capacity: 10 * gib}, {Number: 1, Capacity: 10 * gib}}}
		s.Disks[placement.DiskID{Node: node + 1, Number: 1}] = s.Disks[placement.DiskID{Node: 1}]
	}
	s.settle()
	missing := placement.DiskID{Node: 3, Number: 1}
	report := s.Disks[missing]
	delete(s.Disks, missing)
	s.pass(2*PlanDeadline, func() {})
	if next := s.Plan(placement.Plan); !s.plans() || !reflect.DeepEqual(next, s.Layout) {
		t.Errorf("the layout has changed from %+v to %+v", s.Layout, next)
	}
	s.Disks[missing] = report
	if kinds := s.problems(); len(kinds) > 0 {
		t.Errorf("the problems %v remain", kinds)
	}
}

// Any node reports a layout that stays at one copy, whatever keeps the leader from changing it.
func TestTooFewCopies(t *testing.T) {
	alone := newState(1, 3)
	alone.settle()
	s := newState(4, 3)
	s.Self = 2
	s.Layout = alone.Layout
	s.Groups = alone.Groups
	log := s.pass(PlanDeadline+time.Second, func() {})
	if kinds := s.problems(); !slices.Equal(kinds, []control.Kind{health.CopiesTooFew}) || !strings.Contains(log, "WARN") {
		t.Errorf("the problems are %v, and the log is %q", kinds, log)
	}
	s.Self = 1
	s.settle()
	if kinds := s.problems(); len(kinds) > 0 {
		t.Errorf("the problems %v remain", kinds)
	}
}
