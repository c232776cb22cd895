package views

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

func TestPersistentStateRoundTrip(t *testing.T) {
	base := View{
		ID: 7, Floor: 99, Members: []Member{{1, 2}, {3, 4}}, Nodes: []Peer{{1, "a:1", true}, {3, "b:2", false}},
		Ended: &Trim{View: 5, Upto: []uint64{8}},
	}
	next := View{ID: 8, Floor: 99, Members: []Member{{1, 2}}, Nodes: []Peer{{1, "a:1", false}}, MinRings: []uint64{6}}
	want := PersistentState{View: base, Promised: Ballot{5, 3}, Accepted: &Proposal{
		Ballot: Ballot{4, 1}, View: next, Base: base,
		Trim: &Trim{View: 7, Upto: []uint64{1, 2}, Pending: [][][2]uint64{nil, {{1, 2}}}},
	}}
	got, err := DecodePersistentState(want.Encode())
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("%+v, %v", got, err)
	}
}

func TestMalformedMessages(t *testing.T) {
	promise := func(v View) message { return message{Kind: promiseMsg, Report: report{View: v}} }
	for name, m := range map[string]message{
		"no kind":         {},
		"unknown kind":    {Kind: installedMsg + 1},
		"high round":      {Kind: prepareMsg, Ballot: Ballot{Round: maxRound + 1}},
		"too many links":  {Kind: stateMsg, State: state{Links: make([]ids.NodeID, maxMembers+1)}},
		"no proposal":     {Kind: proposeMsg},
		"skipped view":    {Kind: proposeMsg, Proposal: &Proposal{View: View{ID: 2}}},
		"foreign trim":    {Kind: proposeMsg, Proposal: &Proposal{View: View{ID: 1}, Trim: &Trim{View: 1}}},
		"high view":       promise(View{ID: ids.MaxView}),
		"repeated member": promise(View{Members: []Member{{1, 1}, {1, 2}}}),
		"unsorted nodes":  promise(View{Nodes: []Peer{{Node: 2}, {Node: 1}}}),
		"surplus ring":    promise(View{MinRings: []uint64{1}}),
		"own end":         promise(View{ID: 1, Ended: &Trim{View: 1}}),
	} {
		if _, err := decodeMessage(m.encode()); errs.KindOf(err) != errs.Corrupt {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func FuzzMessage(f *testing.F) {
	rings := Rings{Received: []uint64{1, 2}, Pending: [][][2]uint64{nil, {{1, 2}}}}
	view := View{ID: 1, Members: []Member{{1, 1}}, Nodes: []Peer{{1, "a", true}, {2, "b", false}}}
	for _, m := range []message{
		{Kind: stateMsg, State: state{Member: Member{2, 1}, Attempt: 3, Links: []ids.NodeID{1, 2}}},
		{Kind: prepareMsg, Ballot: Ballot{7, 2}},
		{
			Kind: promiseMsg, Ballot: Ballot{1, 1},
			Report: report{Member: Member{2, 1}, View: view, Rings: rings},
		},
		{
			Kind:     proposeMsg,
			Proposal: &Proposal{Ballot: Ballot{7, 2}, View: View{ID: 2, Members: []Member{{1, 1}, {2, 1}}}, Base: view},
		},
		{Kind: decidedMsg, Ballot: Ballot{7, 2}, Sources: []ids.NodeID{2}, End: 4},
		{Kind: installedMsg, View: 2, Incarnation: 1},
	} {
		f.Add(m.encode())
	}
	for _, m := range append(bootstrapMessages(1), bootstrapMessages(2)...) {
		f.Add(m.encode())
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		_, _ = DecodePersistentState(b)
		for self := ids.NodeID(1); self <= 2; self++ { // as leader, then as follower
			for stage := range len(bootstrapMessages(3 - self)) {
				core := New(Config{
					Self: Member{self, 1}, Nodes: []Peer{{Node: 1}, {Node: 2}},
					LogStatus: func() LogStatus { return LogStatus{} },
				})
				core.Start(0)
				core.PeerUp(3 - self)
				for _, m := range bootstrapMessages(3 - self)[:stage+1] {
					if _, err := core.Message(3-self, m.encode()); err != nil {
						t.Fatal(err)
					}
					core.Finished(m.Ballot.Number()) // no-op unless work was requested
				}
				_, _ = core.Message(3-self, b)
			}
		}
	})
}

// bootstrapMessages returns the messages that a node sends while nodes 1 and 2 form their first
// view. Node 1 leads.
func bootstrapMessages(from ids.NodeID) []message {
	ballot := Ballot{Round: 1, Node: 1}
	all := []message{{Kind: stateMsg, State: state{Member: Member{from, 1}, Attempt: 1, Links: []ids.NodeID{1, 2}}}}
	if from == 2 {
		return append(all,
			message{
				Kind: promiseMsg, Ballot: ballot,
				Report: report{Member: Member{2, 1}, Attempt: 1, Log: LogStatus{}},
			},
			message{Kind: acceptedMsg, Ballot: ballot},
			message{Kind: readyMsg, Ballot: ballot})
	}
	nodes := []Peer{{Node: 1}, {Node: 2}}
	return append(all, message{Kind: prepareMsg, Ballot: ballot},
		message{
			Kind: proposeMsg,
			Proposal: &Proposal{
				Ballot: ballot, View: View{ID: 1, Members: []Member{{1, 1}, {2, 1}}, Nodes: nodes},
				Base: View{Nodes: nodes},
			},
		},
		message{Kind: decidedMsg, Ballot: ballot}, message{Kind: commitMsg, Ballot: ballot, Attempts: []uint64{2, 2}})
}

// A node never installs a view that excludes it, even if the leader commits one.
func TestInstallsOwnViews(t *testing.T) {
	for _, members := range [][]Member{{{1, 1}, {2, 1}}, {{1, 1}, {3, 1}}} {
		core := New(Config{
			Self: Member{2, 1}, Nodes: []Peer{{Node: 1}, {Node: 2}},
			LogStatus: func() LogStatus { return LogStatus{} },
		})
		core.Start(0)
		core.PeerUp(1)
		installs := false
		for _, m := range bootstrapMessages(1) {
			if m.Proposal != nil {
				m.Proposal.View.Members = members
			}
			effects, err := core.Message(1, m.encode())
			if err != nil {
				t.Fatal(err)
			}
			core.Finished(m.Ballot.Number())
			installs = installs || slices.ContainsFunc(effects, func(e Effect) bool { return e.Kind == Activate })
		}
		if in := slices.Contains(members, Member{2, 1}); installs != in {
			t.Errorf("members %v: installed = %v", members, installs)
		}
	}
}

// newActiveCluster returns a cluster whose three nodes are all in the first view.
func newActiveCluster(t *testing.T) *cluster {
	c := newCluster(t, 1, 3, false)
	c.heal()
	c.converge()
	return c
}

// V2: a wedged view is not resumed, even if the failed link recovers immediately.
func TestWedgedStaysWedged(t *testing.T) {
	c := newActiveCluster(t)
	before := c.nodes[0].view.ID
	c.breakLink(c.nodes[0], c.nodes[1])
	c.makeLink(c.nodes[0], c.nodes[1])
	for _, n := range c.nodes[:2] {
		if n.core.Active() || n.open {
			t.Errorf("V2: node %d is still active in view %d", n.id, n.view.ID)
		}
	}
	c.converge()
	for _, n := range c.nodes {
		if n.view.ID <= before {
			t.Errorf("V2: node %d is in view %d again", n.id, n.view.ID)
		}
	}
}

// V6: two of three nodes continue and an isolated node does not. It rejoins when the partition
// heals.
func TestQuorum(t *testing.T) {
	c := newActiveCluster(t)
	a, b, d := c.nodes[0], c.nodes[1], c.nodes[2]
	c.breakLink(a, b)
	c.breakLink(a, d)
	before := b.view.ID
	for i := 0; !b.open || !d.open || b.view.ID == before; i++ {
		if i > 100_000 {
			t.Fatal("two of three nodes did not form a view")
		}
		c.step()
	}
	if a.core.Active() || a.view.ID != before {
		t.Errorf("V6: isolated node continued in view %d", a.view.ID)
	}
	if len(b.view.Members) != 2 {
		t.Errorf("V6: members = %v, want two", b.view.Members)
	}
	c.heal()
	c.converge()
	if len(a.view.Members) != 3 {
		t.Errorf("reconnected node was not admitted: members = %v", a.view.Members)
	}
}

// V4: a node ignores a proposal for a ballot that it promised but has since abandoned.
func TestOldBallot(t *testing.T) {
	c := newActiveCluster(t)
	c.breakLink(c.nodes[1], c.nodes[2])
	n := c.nodes[1]
	view := n.durable.View
	p := &Proposal{
		Ballot: n.core.durable.Promised, Base: view,
		View: View{ID: view.ID + 1, Members: view.Members, Nodes: view.Nodes},
	}
	m := message{Kind: proposeMsg, Proposal: p}
	if got, err := n.core.Message(1, m.encode()); err != nil || len(got) != 0 {
		t.Errorf("V4: proposal for an abandoned ballot caused %d effects, %v", len(got), err)
	}
}

// V3: the trim is the minimum that any survivor received.
func TestTrim(t *testing.T) {
	c := newBusyCluster(t) // the nodes have received 4, 3 and 2 messages
	before := c.nodes[0].view.ID
	c.apply(c.nodes[0], c.nodes[0].core.Break())
	c.converge()
	if trim := c.trims[before]; trim == nil || trim.Upto[0] != 2 {
		t.Errorf("V3: view %d ends at %+v, want 2", before, trim)
	}
}

// V3: a survivor delivers its view's trim even if the ballot's base is a later view that was
// installed without it. Its rings may hold the only copy of the data.
func TestLateSurvivorDeliversTrim(t *testing.T) {
	end := &Trim{View: 7, Upto: []uint64{3, 4}}
	mine := View{ID: 7, Members: []Member{{1, 1}, {2, 1}}, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}}}
	theirs := View{ID: 8, Members: []Member{{2, 2}, {3, 2}}, Nodes: mine.Nodes, Ended: end}
	c := New(Config{Self: Member{1, 1}, State: PersistentState{View: mine}, LogStatus: func() LogStatus {
		return LogStatus{}
	}})
	c.survivor = true
	p := &Proposal{Ballot: Ballot{9, 2}, Base: theirs}
	for _, s := range []Member{{1, 1}, {2, 3}, {3, 2}} {
		c.lead.participants = append(c.lead.participants, state{Member: s})
		c.lead.reports = map[ids.NodeID]*report{
			1: {Member: Member{1, 1}, View: mine, Survivor: true}, 2: {Member: Member{2, 3}, View: theirs},
			3: {Member: Member{3, 2}, View: theirs},
		}
	}
	if !c.nextView(p) || p.View.Ended != end {
		t.Fatalf("V3: view %+v lacks the trim of view 7", p.View)
	}
	c.phase, c.ballot, c.durable.Accepted = accepted, p.Ballot, p
	c.onDecided(message{Kind: decidedMsg, Ballot: p.Ballot})
	if e := c.effects[len(c.effects)-1]; e.Kind != DeliverTrim || e.Trim != end {
		t.Errorf("V3: survivor of view 7 told to deliver %+v, want %+v", e.Trim, end)
	}
}

// V7: an excluded node and a node that lost its disk or log must not form a view. Doing so would
// lose the records that only the third node still has.
func TestLostDisk(t *testing.T) {
	t.Run("disk", func(t *testing.T) { testLostDisk(t, true) })
	t.Run("log", func(t *testing.T) { testLostDisk(t, false) })
}

func testLostDisk(t *testing.T, all bool) {
	c := newActiveCluster(t)
	a, b, d := c.nodes[0], c.nodes[1], c.nodes[2]
	c.breakLink(a, b)
	c.breakLink(a, d)
	for i := 0; !b.open || !d.open || len(b.view.Members) != 2; i++ {
		if i > 100_000 {
			t.Fatal("two of three nodes did not form a view")
		}
		c.step()
	}
	d.lost = !all
	if all {
		d.durable = PersistentState{}
	}
	c.truncate(d, 0)
	c.crash(d)
	c.makeLink(a, d)
	for range 20_000 {
		c.step()
		if a.core.Active() || d.core.Active() {
			t.Fatalf("V7: view %d formed without the only up-to-date node", a.view.ID)
		}
	}
	c.heal()
	c.converge()
}

// V9: a quorum of empty nodes does not bootstrap a cluster, whether or not the absent node has
// data.
func TestBootstrapNeedsAllNodes(t *testing.T) {
	for _, used := range []bool{false, true} {
		c := newCluster(t, 1, 3, false)
		if used {
			c = newActiveCluster(t)
			for _, n := range c.nodes[:2] {
				n.durable = PersistentState{}
				c.truncate(n, 0)
				c.restart(n)
				c.breakLink(n, c.nodes[2])
			}
		}
		a, b := c.nodes[0], c.nodes[1]
		c.makeLink(a, b)
		for range 20_000 {
			c.step()
			if a.core.Active() || b.core.Active() {
				t.Fatalf("V9: cluster bootstrapped with a node absent (previously used: %v)", used)
			}
		}
		if !used {
			c.heal()
			c.converge()
		}
	}
}

// After two of four nodes are forcibly removed, the others continue. No data is lost.
func TestForcedRemoval(t *testing.T) {
	c := newCluster(t, 1, 4, true)
	c.heal()
	c.converge()
	a, b, lost := c.nodes[0], c.nodes[1], []ids.NodeID{3, 4}
	for len(a.log) < 10 || len(b.log) < 10 {
		c.step()
	}
	for _, n := range c.nodes[:2] {
		for _, l := range c.nodes[2:] {
			c.breakLink(n, l)
		}
		n.durable = n.durable.Without(lost)
		c.restart(n)
	}
	c.makeLink(a, b)
	for i := 0; !a.open || !b.open || !slices.Equal(a.view.NodeIDs(), []ids.NodeID{1, 2}); i++ {
		if i > 100_000 {
			t.Fatalf("remaining nodes did not form a view: %+v", a.view)
		}
		c.step()
	}
	if !c.backfilled(a) || !c.backfilled(b) || len(a.log) == 0 {
		t.Errorf("log is empty or data is missing (%d entries)", len(a.log))
	}
}

// V1: nodes with different configurations agree on a leader that has installed the latest view.
// Here node 3 was alone, admitted node 1 and installed a view with both. Node 1, a replacement
// node, missed the commit.
func TestLeaderHasLatestView(t *testing.T) {
	for self, nodes := range map[ids.NodeID][]Peer{1: {{Node: 1}, {Node: 2}, {Node: 3}}, 3: {{Node: 1}, {Node: 3}}} {
		c := New(Config{Self: Member{self, 2}, Nodes: nodes})
		c.states[1] = state{Member: Member{1, 2}, CaughtUpView: 8, Links: []ids.NodeID{1, 3}}
		c.states[3] = state{Member: Member{3, 2}, Installed: 9, Links: []ids.NodeID{1, 3}}
		c.up[1], c.up[3] = true, true
		if leader := c.leaderOf(c.clique()); leader != 3 {
			t.Errorf("V1: node %d expects leader %d, want 3, which installed the latest view", self, leader)
		}
	}
}

// V1: a returning node's clique includes nodes that joined in its absence, as its peers' cliques
// do. Here node 1 replaced a lost node while node 3 was down.
func TestCliqueIncludesNewNodes(t *testing.T) {
	c := New(Config{
		Self: Member{3, 1},
		State: PersistentState{
			View: View{ID: 19, Members: []Member{{2, 1}, {3, 1}}, Nodes: []Peer{{Node: 2}, {Node: 3}}},
		},
	})
	all := []ids.NodeID{1, 2, 3}
	for _, n := range all {
		c.up[n], c.states[n] = true, state{Member: Member{n, 1}, Installed: 21, Links: all}
	}
	c.states[3] = state{Member: Member{3, 1}, Installed: 19, CaughtUpView: 21, Links: all}
	if got := c.clique(); !slices.Equal(got, all) || c.leaderOf(got) != 1 {
		t.Errorf("V1: node 3 has clique %v and leader %d, want all nodes and leader 1", got, c.leaderOf(got))
	}
}

// Every node whose log ends at the chosen version is a source. A source fetches only data, not
// records.
func TestSources(t *testing.T) {
	c := New(Config{Self: Member{2, 1}})
	end := ids.Version(5)
	c.lead = leader{
		reports: map[ids.NodeID]*report{1: {}, 2: {}, 3: {}},
		ready: map[ids.NodeID]logEnd{
			1: {end, end, 0}, 2: {end, end, 0}, 3: {end: 3},
		},
		participants: []state{{Member: Member{1, 1}}, {Member: Member{2, 1}}, {Member: Member{3, 1}}},
	}
	nodes := []Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	p := &Proposal{Base: View{Nodes: nodes}, View: View{ID: 1, Nodes: nodes}}
	_, sources := c.chooseEnd(p)
	if !slices.Equal(sources, []ids.NodeID{1, 2}) {
		t.Errorf("sources = %v, want [1 2]", sources)
	}
	c.phase, c.durable.Accepted = ready, p
	c.onDecided(message{Sources: sources})
	if e := c.takeEffects()[0]; e.Kind != Fetch || e.To != 2 || len(e.Others) > 0 {
		t.Errorf("node 2 fetches records that it already has from %d and %v", e.To, e.Others)
	}
}

// A delayed state message does not make a node catch up with an older view than it already has.
func TestCatchesUpForward(t *testing.T) {
	c := New(Config{
		Self: Member{2, 1}, State: PersistentState{View: View{ID: 2, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}}}},
	})
	c.up[1], c.up[3], c.caughtUpView = true, true, 4
	late := memberState(3, []ids.NodeID{1, 2, 3})
	late.Installed = 3
	c.onState(3, late)
	if c.source != 0 {
		t.Error("node 2 catches up with view 3 after view 4")
	}
	c.onState(1, memberState(1, late.Links))
	if c.source != 1 || c.sourceView != 5 {
		t.Errorf("node 2 catches up with node %d in view %d, want node 1 in view 5", c.source, c.sourceView)
	}
}

// A later ballot may commit the view that a node has accepted, and replace it, without that node. The
// node must then stop waiting for the commit.
func TestAcceptedViewHasEnded(t *testing.T) {
	nodes := []Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	accepted := &Proposal{View: View{ID: 4, Members: []Member{{1, 1}, {2, 1}}, Nodes: nodes}}
	c := New(Config{Self: Member{2, 1}, State: PersistentState{View: View{ID: 3, Nodes: nodes}, Accepted: accepted}})
	c.up[1], c.phase = true, ready
	peer := memberState(1, []ids.NodeID{1, 2, 3})
	peer.Installed = 4
	if c.onState(1, peer); c.phase != ready {
		t.Errorf("node 2 gives up view 4, whose commit may be on its way")
	}
	peer.Installed = 5
	if c.onState(1, peer); c.phase != seeking || c.source != 1 {
		t.Errorf("node 2 is in phase %d with source %d, and does not catch up with view 5", c.phase, c.source)
	}
}

// V4: a node persists a promise before sending it, and then rejects lower ballots.
func TestPromise(t *testing.T) {
	c := newActiveCluster(t)
	a, n := c.nodes[0], c.nodes[1]
	c.breakLink(n, c.nodes[2])
	c.apply(a, a.core.Break())
	for k := [2]int{1, 2}; len(c.links[k]) > 0; { // node 2 learns that node 1 has wedged
		c.receive(a, n)
	}
	answers := func(b Ballot) []Effect {
		m := message{Kind: prepareMsg, Ballot: b}
		effects, err := n.core.Message(1, m.encode())
		if err != nil {
			t.Fatal(err)
		}
		return effects
	}
	high := Ballot{n.core.durable.Promised.Round + 9, 1}
	got := answers(high)
	persisted := slices.IndexFunc(got, func(e Effect) bool { return e.Kind == Persist && e.State.Promised == high })
	promised := slices.IndexFunc(got, func(e Effect) bool {
		m, err := decodeMessage(e.Message)
		return e.Kind == Send && err == nil && m.Kind == promiseMsg
	})
	if persisted < 0 || promised < persisted {
		t.Errorf("V4: ballot %v: Persist is effect %d and Promise is effect %d, want Persist first",
			high, persisted, promised)
	}
	if got := answers(Ballot{high.Round - 1, 1}); len(got) != 0 {
		t.Errorf("V4: ballot below the promised one caused %d effects", len(got))
	}
}

// V1: a node persists a proposal before it reports that it has accepted it.
func TestAcceptIsPersisted(t *testing.T) {
	core := New(Config{
		Self: Member{2, 1}, Nodes: []Peer{{Node: 1}, {Node: 2}}, LogStatus: func() LogStatus { return LogStatus{} },
	})
	core.Start(0)
	core.PeerUp(1)
	var got []Effect
	for _, m := range bootstrapMessages(1) {
		effects, err := core.Message(1, m.encode())
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, effects...)
	}
	persisted := slices.IndexFunc(got, func(e Effect) bool { return e.Kind == Persist && e.State.Accepted != nil })
	reported := slices.IndexFunc(got, func(e Effect) bool {
		m, err := decodeMessage(e.Message)
		return e.Kind == Send && err == nil && m.Kind == acceptedMsg
	})
	if persisted < 0 || reported < persisted {
		t.Errorf("V1: Persist is effect %d and Accepted is effect %d, want Persist first", persisted, reported)
	}
}

// A caught-up node is admitted once it is connected to all members and the view is open, in
// whichever order these events are reported.
func TestAdmitWhenFullyConnected(t *testing.T) {
	all := []ids.NodeID{1, 2, 3}
	outsider := state{Member: Member{Node: 3, Incarnation: 1}, Attempt: 1, CaughtUpView: 5, Links: all}
	for what, run := range map[string]func(c *Core){
		"member reports last": func(c *Core) { c.onState(3, outsider); c.onState(2, memberState(2, all)) },
		"joiner reports last": func(c *Core) { c.onState(2, memberState(2, all)); c.onState(3, outsider) },
		"view opens last": func(c *Core) {
			c.opened = false
			c.onState(2, memberState(2, all))
			c.onState(3, outsider)
			for _, m := range c.durable.View.Members {
				c.installed[m.Node] = message{Kind: installedMsg, View: 5, Incarnation: 1}
			}
			c.maybeOpen()
		},
	} {
		c := New(Config{Self: Member{Node: 1, Incarnation: 1}, State: PersistentState{View: View{
			ID: 5, Members: []Member{{1, 1}, {2, 1}}, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}},
		}}})
		c.phase, c.opened, c.joinAttempts = active, true, []uint64{0, 0}
		c.up[2], c.up[3] = true, true
		c.broadcastState()
		c.onState(2, memberState(2, []ids.NodeID{1, 2}))
		c.onState(3, outsider)
		if c.phase != active {
			t.Fatalf("%s: view ended to admit a node that a member cannot reach", what)
		}
		delete(c.states, 3)
		run(c)
		if c.phase == active {
			t.Errorf("%s: node 3 was not admitted", what)
		}
	}
}

// memberState returns the state of an active member of view 5.
func memberState(node ids.NodeID, links []ids.NodeID) state {
	return state{Member: Member{Node: node, Incarnation: 1}, Attempt: 1, Installed: 5, Active: true, Links: links}
}

// A view may open without waiting for read leases only if every node that could hold one took part
// in the view change.
func TestMustAwaitLeases(t *testing.T) {
	nodes := []Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	all, two := []Member{{1, 1}, {2, 1}, {3, 1}}, []Member{{1, 1}, {2, 2}}
	for what, c := range map[string]struct {
		base, next        []Member
		survives, expired bool
		first, want       bool
		ended             bool // the excluded node has sent Ready
	}{
		"one node long absent": {base: two, next: two, survives: true, expired: true},
		"member unreachable":   {base: all, next: two, survives: true, expired: true, want: true},
		"member removed":       {base: all, next: two, survives: true, expired: true, ended: true},
		"base never opened":    {base: two, next: two, survives: true, want: true},
		"all restarted":        {base: all, next: all},
		"some restarted":       {base: all, next: two, want: true},
		"first view":           {next: all, first: true},
	} {
		l := leader{
			participants: []state{{Member: Member{1, 1}}, {Member: Member{2, 1}}},
			reports: map[ids.NodeID]*report{
				1: {Survivor: c.survives, View: View{ID: 4}, Log: LogStatus{OldLeasesExpired: c.expired}},
				2: {View: View{ID: 4}},
			},
			proposal: &Proposal{
				Base: View{ID: 4, Members: c.base, Nodes: nodes}, View: View{ID: 5, Members: c.next, Nodes: nodes},
			},
		}
		if c.ended {
			l.participants = append(l.participants, state{Member: Member{3, 1}})
			l.reports[3], l.ready = &report{View: View{ID: 4}}, map[ids.NodeID]logEnd{3: {}}
		}
		if c.first {
			l.proposal.Base.ID = 0
		}
		if got := l.mustAwaitLeases(); got != c.want {
			t.Errorf("%s: mustAwaitLeases() = %v", what, got)
		}
	}
}

// V7: a node without view state is new or has lost its disk, so it does not prove that a view never
// opened.
func TestLastOpened(t *testing.T) {
	base := View{ID: 5}
	for n := ids.NodeID(1); n <= 3; n++ {
		base.Nodes = append(base.Nodes, Peer{Node: n})
		base.Members = append(base.Members, Member{Node: n, Incarnation: 1})
	}
	for _, c := range []struct {
		other ids.ViewID // view reported by node 3; node 1 reports view 5
		want  ids.ViewID
	}{{5, 5}, {4, 4}, {0, 5}} {
		l := &leader{reports: map[ids.NodeID]*report{1: {View: base}, 3: {View: View{ID: c.other}}}}
		if got := l.lastOpened(&base); got != c.want {
			t.Errorf("V7: with a member in view %d, lastOpened() = %d, want %d", c.other, got, c.want)
		}
	}
}

// A returning node gets a ConfigChanged effect only for views newer than any that it has seen.
func TestConfigChanged(t *testing.T) {
	before, now := []Peer{{Node: 1}, {Node: 2}, {Node: 3}}, []Peer{{Node: 1}, {Node: 2}, {Node: 4, Addr: "new:1"}}
	c := New(Config{Self: Member{Node: 1, Incarnation: 1}, State: PersistentState{View: View{ID: 5, Nodes: before}}})
	c.PeerUp(2)
	reported := func(installed ids.ViewID, nodes []Peer) (out []Peer) {
		t.Helper()
		s := memberState(2, []ids.NodeID{1, 2})
		s.Installed, s.Nodes = installed, nodes
		m := message{Kind: stateMsg, State: s}
		effects, err := c.Message(2, m.encode())
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range effects {
			if e.Kind == ConfigChanged {
				out = e.View.Nodes
			}
		}
		return out
	}
	if got := reported(5, before); got != nil {
		t.Errorf("ConfigChanged for the installed view: %v", got)
	}
	if got := reported(7, now); !slices.Equal(got, now) {
		t.Errorf("ConfigChanged = %v, want %v", got, now)
	}
	if got := reported(6, before); got != nil {
		t.Errorf("ConfigChanged for an older view: %v", got)
	}
}

// Peers continue without a self-evicted node although its links are up, and readmit it when the
// eviction ends.
func TestSelfEviction(t *testing.T) {
	c := newActiveCluster(t)
	away, other := c.nodes[2], c.nodes[0]
	before := other.view.ID
	c.apply(away, away.core.SetEvicted(true))
	for i := 0; !other.open || other.view.ID == before; i++ {
		if i > 100_000 {
			t.Fatal("remaining nodes did not form a view")
		}
		c.step()
	}
	for range 20_000 {
		c.step()
	}
	if len(other.view.Members) != 2 || away.core.Active() || away.core.caughtUpView != 0 {
		t.Errorf("evicted node still participates: members = %v", other.view.Members)
	}
	c.apply(away, away.core.SetEvicted(false))
	c.converge()
	if len(other.view.Members) != 3 {
		t.Errorf("node was not readmitted after eviction: members = %v", other.view.Members)
	}
}

// V5: the leader picks the longest log that has all persisted records and whose data is available.
// A non-member that was catching up with the last opened view qualifies if its log is at least as
// long as an up-to-date member's.
func TestChooseEnd(t *testing.T) {
	base := View{
		ID: 9, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}},
		Members: []Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}},
	}
	for _, c := range []struct {
		what     string
		catching ids.Version // log end of node 3, which alone has the data
		end      ids.Version
		source   ids.NodeID
	}{
		{"further", ids.MakeVersion(9, 8), ids.MakeVersion(9, 8), 3},
		{"equal", ids.MakeVersion(9, 5), ids.MakeVersion(9, 5), 2},
		{"shorter", ids.MakeVersion(9, 4), 0, 0},
		{"ends in an older view", ids.MakeVersion(8, 50), 0, 0},
	} {
		l := leader{
			opened: 9,
			reports: map[ids.NodeID]*report{
				1: {View: base}, 2: {View: base}, 3: {View: View{ID: 8, Members: base.Members}},
			},
		}
		l.participants = []state{{Member: Member{Node: 2}}, {Member: Member{Node: 3}}}
		l.ready = map[ids.NodeID]logEnd{2: {end: ids.MakeVersion(9, 5)}, 3: {end: c.catching, complete: c.catching}}
		end, sources := (&Core{lead: l}).chooseEnd(&Proposal{Base: base, View: base})
		if c.source == 0 && len(sources) == 0 {
			continue
		}
		if len(sources) == 0 || end != c.end || sources[0] != c.source {
			t.Errorf("%s: end %v with sources %v, want %v with source %d", c.what, end, sources, c.end, c.source)
		}
	}
}

// V8: a ballot waits for missing data while an absent node may have it, and proceeds once all nodes
// report that they do not.
func TestProceedsWhenDataIsLost(t *testing.T) {
	base := View{
		ID: 9, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}},
		Members: []Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}, {Node: 3, Incarnation: 1}},
	}
	end := ids.MakeVersion(9, 5)
	for present := 2; present <= 3; present++ {
		l := leader{opened: 9, reports: map[ids.NodeID]*report{}, ready: map[ids.NodeID]logEnd{}}
		for _, m := range base.Members[:present] {
			l.participants = append(l.participants, state{Member: m})
			l.reports[m.Node], l.ready[m.Node] = &report{View: base}, logEnd{end: end}
		}
		core := &Core{lead: l}
		if _, sources := core.chooseEnd(&Proposal{Base: base, View: base}); len(sources) > 0 != (present == 3) {
			t.Errorf("%d of 3 nodes present, none with the data: sources = %v", present, sources)
		}
	}
}

// V8: the last delivered records are discarded only after the nodes with their data have been absent
// for Config.Grace.
func TestWaitsForData(t *testing.T) {
	base := View{
		ID: 9, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}},
		Members: []Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}},
	}
	long, short := ids.MakeVersion(9, 5), ids.MakeVersion(9, 4)
	l := leader{
		opened: 9, since: time.Second, proposal: &Proposal{Base: base, View: base},
		reports:      map[ids.NodeID]*report{1: {View: base}, 2: {View: base}},
		participants: []state{{Member: base.Members[0]}, {Member: base.Members[1]}},
		ready:        map[ids.NodeID]logEnd{1: {long, short, 0}, 2: {short, short, 0}},
	}
	core := &Core{cfg: Config{Self: base.Members[0], Grace: time.Second}, up: map[ids.NodeID]bool{2: true}, lead: l}
	for _, now := range []time.Duration{time.Second, 2*time.Second - 1, 2 * time.Second} {
		core.now = now
		core.compareEnds()
		if _, kept := core.lead.ready[1]; kept == (now == 2*time.Second) {
			t.Errorf("after %v: node 1 told to discard records without data = %v", now-l.since, !kept)
		}
	}
}
