package arbiter

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/views"
)

type nodes = []ids.NodeID

func peers(all nodes) (out []views.Peer) {
	for _, n := range all {
		out = append(out, views.Peer{Node: n})
	}
	return out
}

func view(id ids.ViewID, members, configured nodes) views.View {
	v := views.View{ID: id, Nodes: peers(configured)}
	for _, n := range members {
		v.Members = append(v.Members, views.Member{Node: n})
	}
	return v
}

// isolated is the input of node 1 after its two peers have died.
func isolated() Input {
	all := nodes{1, 2, 3}
	return Input{
		Known: true, Fresh: true, Record: Record{Epoch: 1, View: 5, Members: all, Nodes: all}, Wanted: all,
		Epoch: 1, Formed: true, Standing: &Standing{View: view(5, all, all), Survivor: true, Intact: true},
	}
}

func TestDecisions(t *testing.T) {
	takeover := Record{Epoch: 2, View: 5, Members: nodes{1}, Nodes: nodes{1}, Former: nodes{2, 3}}
	stopped := func(in *Input) { in.Standing = nil }
	excluded := func(in *Input) { in.Record.Members = nodes{2, 3} }
	removed := func(in *Input) { in.Wanted, in.Record.Nodes = nodes{2, 3}, nodes{2, 3} }
	stale := func(in *Input) { in.Fresh = false }
	damaged := func(in *Input) { in.Standing, in.Damaged = nil, true }
	unformed := func(in *Input) { in.Record.View, in.Record.Members, in.Standing = 0, nil, nil }
	installed := func(id ids.ViewID) func(*Input) {
		return func(in *Input) { in.Standing.Phase, in.Standing.View = Unconfirmed, view(id, nodes{1, 2}, in.Wanted) }
	}
	trim := &views.Trim{View: 5, Upto: []uint64{0, 1, 1}}
	ending := func(in *Input) { in.Standing.Phase, in.Standing.Trim = Ending, trim }
	ended := func(in *Input) { in.Record.Trim = trim }
	withTrim := func(r Record) Record { r.Trim = trim; return r }
	dropped := func(in *Input) { // node 2 has taken over
		in.Epoch, in.Record = 2, Record{Epoch: 2, View: 6, Members: nodes{2}, Nodes: nodes{2}, Former: nodes{1}}
		in.Standing = &Standing{View: views.View{Nodes: peers(nodes{2})}, Last: 7, Survivor: true}
	}
	orphaned := func(in *Input) { dropped(in); in.Lost = nodes{2} }
	rejoined := func(in *Input) { in.Record.Former, in.Standing.Phase = nodes{2, 3}, Confirmed }
	type edits = []func(*Input)
	for _, c := range []struct {
		name  string
		edits edits
		want  Action
	}{
		{"AR1: a new view is registered", edits{installed(6)},
			Action{Kind: Put, Record: Record{Epoch: 1, View: 6, Members: nodes{1, 2}, Nodes: nodes{1, 2, 3}}}},
		{"AR1: the registered view opens", edits{installed(5), func(in *Input) { in.Record.Members = nodes{1, 2} }},
			Action{Kind: Confirm}},
		{"AR1: another view with its number does not", edits{installed(5)}, Action{}},
		{"AR1: an older view does not", edits{installed(4)}, Action{}},
		{"AR1: nor one of an older epoch", edits{installed(5), func(in *Input) { in.Record.Epoch++ }}, Action{Kind: Stop}},
		{"AR2: a member takes over", nil, Action{Kind: Put, Record: takeover}},
		{"AR2: and then salvages", edits{func(in *Input) { in.Record = takeover }}, Action{Kind: Salvage}},
		{"AR2: not while it has a quorum", edits{func(in *Input) { in.Standing.Quorate = true }}, Action{}},
		{"AR2: not if it was excluded", edits{excluded}, Action{}},
		{"AR2: not without its log", edits{func(in *Input) { in.Standing.Intact = false }}, Action{}},
		{"AR2: not from an old backup", edits{func(in *Input) { in.Standing.View.ID = 4 }}, Action{}},
		{"AR2: one member is declared lost", edits{excluded, func(in *Input) { in.Lost = nodes{2} }}, Action{}},
		{"AR2: all members are declared lost", edits{excluded, func(in *Input) { in.Lost = nodes{2, 3} }},
			Action{Kind: Put, Record: takeover}},
		{"AR2: a former replica waits for the taker", edits{dropped}, Action{}},
		{"AR2: unless that is lost", edits{orphaned},
			Action{Kind: Put, Record: Record{Epoch: 3, View: 6, Stale: true, Members: nodes{1}, Nodes: nodes{1}, Former: nodes{2}}}},
		{"AR2: without a log it withdraws", edits{orphaned, func(in *Input) { in.Standing.Last = 0 }},
			Action{Kind: Put, Record: Record{Epoch: 2, View: 6, Members: nodes{2}, Nodes: nodes{2}}}},
		{"AR2: but not an old copy, which the operator may accept",
			edits{orphaned, func(in *Input) { in.Standing.Last, in.RolledBack = 0, true }}, Action{}},
		{"AR8: nor a replacement, whose original has data",
			edits{orphaned, func(in *Input) { in.Standing.Last, in.Replacing = 0, true }}, Action{}},
		{"AR8: which does not take over either", edits{orphaned, func(in *Input) { in.Replacing = true }}, Action{}},
		{"AR2: one that has not joined withdraws too", edits{excluded, func(in *Input) {
			in.Lost, in.Standing = nodes{2, 3}, &Standing{Survivor: true}
		}}, Action{Kind: Put, Record: Record{Epoch: 1, View: 5, Members: nodes{2, 3}, Nodes: nodes{2, 3}}}},
		{"AR2: unless a member may return", edits{excluded, func(in *Input) {
			in.Lost, in.Standing = nodes{2}, &Standing{Survivor: true}
		}}, Action{}},
		{"AR2: but not before its engine has reported", edits{orphaned, func(in *Input) { in.Standing = &Standing{} }}, Action{}},
		{"AR2: a learner does not take over", edits{orphaned, func(in *Input) { in.Record.Former = nil }}, Action{}},
		{"AR5: a former replica is kept", edits{dropped, func(in *Input) { in.Wanted = nodes{2, 3} }}, Action{}},
		{"AR5: while a wanted node is missing", edits{rejoined, func(in *Input) { in.Wanted = nodes{1, 4} }}, Action{}},
		{"AR5: and no longer", edits{rejoined}, Action{Kind: Put, Record: isolated().Record}},
		{"AR7: a trim is registered", edits{ending}, Action{Kind: Put, Record: withTrim(isolated().Record)}},
		{"AR7: and then logged", edits{ending, ended}, Action{Kind: ConfirmTrim}},
		{"AR7: like that of an earlier view", edits{ending, func(in *Input) { in.Record.View++ }}, Action{Kind: ConfirmTrim}},
		{"AR7: but not after a takeover", edits{ending, func(in *Input) { in.Record.Epoch++ }}, Action{Kind: Stop}},
		{"AR7: a takeover obeys the trim", edits{ended}, Action{Kind: Put, Record: withTrim(takeover)}},
		{"AR7: a stale replica reuses no view number", edits{excluded, func(in *Input) { in.Record.View, in.Lost = 9, nodes{2, 3} }},
			Action{Kind: Put, Record: Record{Epoch: 2, View: 9, Stale: true, Members: nodes{1}, Nodes: nodes{1}, Former: nodes{2, 3}}}},
		{"AR7: nor one that only its log has", edits{ended, func(in *Input) { in.Standing.Last = ids.MakeVersion(9, 1) }},
			Action{Kind: Put, Record: Record{Epoch: 2, View: 9, Stale: true, Members: nodes{1}, Nodes: nodes{1}, Former: nodes{2, 3}}}},
		{"AR7: and does not salvage", edits{func(in *Input) { in.Record = takeover; in.Record.View, in.Record.Stale = 9, true }},
			Action{Kind: Stop}},
		{"AR4: a founder starts", edits{unformed}, Action{Kind: Start}},
		{"AR4: others join", edits{stopped}, Action{Kind: Start, Join: true}},
		{"AR4: the founders have changed", edits{unformed, func(in *Input) { in.Wanted = nodes{1, 4} }},
			Action{Kind: Put, Record: Record{Epoch: 2, Nodes: nodes{1, 4}}}},
		{"AR4: no registry", edits{stopped, func(in *Input) { in.Known = false }}, Action{Kind: Start, Join: true}},
		{"AR4: no registry and no view", edits{stopped, func(in *Input) { in.Known, in.Formed = false, false }}, Action{}},
		{"AR5: unwanted but configured", edits{stopped, func(in *Input) { in.Wanted = nodes{2, 3} }},
			Action{Kind: Start, Join: true}},
		{"AR5: stop first", edits{removed}, Action{Kind: Stop}},
		{"AR5: then read", edits{removed, stopped, stale}, Action{Kind: Refresh}},
		{"AR5: then delete", edits{removed, stopped}, Action{Kind: Delete}},
		{"AR5: but not the last copy", edits{removed, stopped, excluded, func(in *Input) { in.Lost = nodes{2, 3} }}, Action{}},
		{"AR5: a damaged member is kept", edits{damaged}, Action{}},
		{"AR5: until the others continue", edits{damaged, excluded}, Action{Kind: Rebuild}},
	} {
		in, core := isolated(), Core{Self: 1}
		for _, edit := range c.edits {
			edit(&in)
		}
		core.Step(in)
		in.Now += time.Second
		got := core.Step(in)
		if got.Kind != c.want.Kind || got.Join != c.want.Join || got.Kind == Put && !got.Record.Equal(c.want.Record) {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
	}
}

// AR2: if all members have lost their view state, the one with the longest log takes over, and only once
// it has heard from all.
func TestLongestLogTakesOver(t *testing.T) {
	const down = 99
	for _, c := range []struct {
		last [3]ids.Version // of each node; 0 if its log is lost too
		want ids.NodeID
	}{{[3]ids.Version{7, 9, 8}, 2}, {[3]ids.Version{0, 7, 7}, 2}, {[3]ids.Version{7, 8, down}, 0}, {[3]ids.Version{}, 0}} {
		r := isolated().Record
		cores := []Core{{Self: 1}, {Self: 2}, {Self: 3}}
		for now := time.Duration(0); now < time.Minute; now += Poll {
			for i := range cores {
				in := Input{
					Now: now, Known: true, Fresh: true, Record: r, Wanted: r.Nodes, Epoch: 1,
					Standing: &Standing{Last: c.last[i], Quorate: true},
				}
				if a := cores[i].Step(in); a.Kind == Put && r.Epoch == 1 && c.last[i] != down {
					r = a.Record
				}
			}
		}
		if c.want == 0 && r.Epoch > 1 || c.want > 0 && !r.heldBy(c.want) {
			t.Errorf("%+v: the record is %+v", c, r)
		}
	}
}

// Of the out-of-date replicas that run, the one with the longest log takes over, even if it is last to
// start. One that is down, or has stopped after its offer, only delays that.
func TestFreshestTakesOver(t *testing.T) {
	for _, c := range []struct {
		from, until time.Duration // when node 3, which is the fresher one, runs
		want        ids.NodeID
	}{{0, time.Hour, 3}, {2 * time.Second, time.Hour, 3}, {0, 0, 2}, {0, time.Second, 2}} {
		r := Record{Epoch: 2, View: 6, Members: nodes{1}, Nodes: nodes{1}, Former: nodes{2, 3}}
		cores := []Core{{Self: 2}, {Self: 3}}
		for now := time.Duration(0); r.Epoch == 2 && now < time.Minute; now += Poll {
			for i := range cores {
				core := &cores[i]
				if core.Self == 3 && (now < c.from || now >= c.until) || r.Epoch > 2 {
					continue
				}
				in := Input{
					Now: now, Known: true, Fresh: true, Record: r, Wanted: nodes{2, 3}, Epoch: 2, Lost: nodes{1},
					Standing: &Standing{Last: ids.Version(core.Self)},
				}
				if a := core.Step(in); a.Kind == Put {
					r = a.Record
				}
			}
		}
		if !r.heldBy(c.want) {
			t.Errorf("%+v: the record is %+v", c, r)
		}
	}
}

// AR3: only the node that took over keeps its view state.
func TestAdopt(t *testing.T) {
	r := Record{Epoch: 2, View: 5, Members: nodes{1}, Nodes: nodes{1}}
	state := views.PersistentState{View: view(5, nodes{1, 2}, nodes{1, 2, 3})}
	if v := r.Adopt(1, r.Adopt(1, state)).View; v.ID != 5 || !slices.Equal(v.NodeIDs(), nodes{1}) {
		t.Errorf("node 1 has %+v", v)
	}
	if v := r.Adopt(2, state).View; v.ID != 0 {
		t.Errorf("node 2 has %+v", v)
	}
	r.View, r.Stale = 9, true
	if v := r.Adopt(1, r.Adopt(1, state)).View; v.ID != 9 || !slices.Equal(v.NodeIDs(), nodes{1}) {
		t.Errorf("the stale node 1 has %+v", v)
	}
	if v := r.Adopt(1, views.PersistentState{}).View; v.ID != 9 || v.Rank(1) != 0 {
		t.Errorf("the stale node 1, which had no view, has %+v", v)
	}
}

// AR6: additions come first, and absent nodes are removed before members.
func TestNextNodes(t *testing.T) {
	for _, c := range []struct{ members, configured, wanted, ready, want nodes }{
		{nodes{1, 2}, nodes{1, 2}, nodes{1, 2}, nodes{3}, nil},
		{nodes{1, 2}, nodes{1, 2}, nil, nil, nil},
		{nodes{1, 2}, nodes{1, 2}, nodes{3, 4}, nil, nil},
		{nodes{1, 2}, nodes{1, 2}, nodes{3, 4, 5}, nodes{4, 5}, nodes{1, 2, 4}},
		{nodes{1, 2}, nodes{1, 2, 3}, nodes{2, 3}, nil, nil},
		{nodes{1, 3}, nodes{1, 2, 3}, nodes{3}, nil, nodes{1, 3}},
		{nodes{1, 3}, nodes{1, 3}, nodes{3}, nil, nodes{3}},
	} {
		v := view(1, c.members, c.configured)
		got := NextNodes(&v, peers(c.wanted), func(n ids.NodeID) bool { return slices.Contains(c.ready, n) })
		if !slices.Equal(got, peers(c.want)) {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
