package rebalance

import (
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/leaf/ids"
	"dfs/shards/placement"
	"dfs/views"
)

// configure installs a view in which exactly some nodes are configured, and run.
func (s *State) configure(nodes []ids.NodeID) {
	v := views.View{ID: s.view.ID + 1}
	for _, n := range nodes {
		v.Nodes = append(v.Nodes, views.Peer{Node: n})
		v.Members = append(v.Members, views.Member{Node: n})
	}
	s.SetView(v)
	s.Monotonic += planDelay
	for id, r := range s.Groups {
		r.Members = s.staying(id, r.Members, 0)
		r.Nodes = r.Members
		s.Groups[id] = r
	}
}

// verdict returns the health according to s, and the fewest copies of any files.
func (s *State) verdict() (h control.Health, copies int) {
	st := &control.Status{Node: s.Self, Phase: control.Serving, Groups: []control.Group{{}}}
	for _, m := range s.view.Members {
		st.Nodes = append(st.Nodes, control.Node{Node: m.Node, InView: true, Connected: true})
	}
	var reports []*groupReport
	copies = len(s.view.Nodes)
	for _, g := range s.Layout.Groups {
		reports = append(reports, &groupReport{Members: s.Groups[g.ID].Members})
		isFull := g.Dedicated && len(s.Groups[g.ID].Members) == 5 // the namespace never has more copies
		if len(s.Layout.Owned(g.ID)) > 0 && !isFull {
			copies = min(copies, len(s.Groups[g.ID].Members))
		}
	}
	s.addStatus(st, reports)
	return health.Assess(st), copies
}

// Nodes join and are removed, and the operator changes the number of replicas. At no step is the verdict ok with
// fewer copies than the files have had and the operator wants. Once the layout has settled, it is ok otherwise.
func TestVerdictCountsCopies(t *testing.T) {
	const maxNodes = 6
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 0))
		s := newState(maxNodes, 3)
		nodes := []ids.NodeID{1}
		had := 0
		wanted := 3
		check := func(settled bool) {
			h, copies := s.verdict()
			had = max(had, copies)
			lacks := copies < min(had, wanted)
			if isOK := h.Verdict == control.OK; isOK && lacks || !isOK && settled && copies >= min(s.Layout.Copies, wanted) {
				t.Fatalf("seed %d: nodes %v have %d copies, have had %d, and want %d: %+v", seed, nodes, copies, had, wanted, h)
			}
		}
		mostNodes := 0
		for range 20 {
			s.configure(nodes)
			if s.Layout.Planned() {
				check(false)
			}
			for s.Layout = s.nextLayout(placement.Plan); !s.Cluster().Settled(s.Layout); s.Layout = s.nextLayout(placement.Plan) {
				s.carryOut()
				check(false)
			}
			check(true)
			mostNodes = max(mostNodes, len(nodes))
			if s.Layout.Copies > mostNodes {
				t.Fatalf("seed %d: %d nodes are said to have had %d copies", seed, mostNodes, s.Layout.Copies)
			}
			switch n := ids.NodeID(2 + rng.IntN(maxNodes-1)); {
			case rng.IntN(4) == 0:
				wanted = 2 + rng.IntN(maxNodes-1)
				s.Layout.Replicas = wanted
			case slices.Contains(nodes, n):
				nodes = slices.DeleteFunc(nodes, func(other ids.NodeID) bool { return other == n })
			default:
				nodes = append(nodes, n)
				slices.Sort(nodes)
			}
		}
	}
}

// A node records the copies even if the leader, which runs an older release, does not.
func TestFollowerRecordsCopies(t *testing.T) {
	s := newState(3, 3)
	s.settle()
	s.Self = 2
	s.Layout = s.nextLayout(placement.Plan)
	s.Self = 1
	s.configure([]ids.NodeID{1, 2})
	s.settle()
	if h, _ := s.verdict(); h.Summary != "group 1 has 2 of 3 copies" {
		t.Errorf("the health is %+v", h)
	}
}
