package views

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"dfs/hlc"
	"dfs/ids"
)

func TestDurableRoundTrip(t *testing.T) {
	base := View{
		ID: 7, Floor: 99, Members: []Member{{1, 2}, {3, 4}}, Nodes: []Peer{{1, "a:1", true}, {3, "b:2", false}},
		Ended: &Trim{View: 5, Upto: [][]uint64{{8}}},
	}
	next := View{ID: 8, Floor: 99, Members: []Member{{1, 2}}, Nodes: []Peer{{1, "a:1", false}}}
	want := Durable{View: base, Promised: Ballot{5, 3}, Accepted: &Proposal{
		Ballot: Ballot{4, 1}, View: next, Base: base, Trim: &Trim{View: 7, Upto: [][]uint64{{1, 2}}},
	}}
	got, err := DecodeDurable(want.Encode())
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("%+v, %v", got, err)
	}
}

func FuzzMessage(f *testing.F) {
	view := View{ID: 1, Members: []Member{{1, 1}}, Nodes: []Peer{{1, "a", true}, {2, "b", false}}}
	for _, m := range []message{
		{kind: stateMsg, state: state{member: Member{2, 1}, attempt: 3, links: []ids.NodeID{1, 2}}},
		{kind: prepareMsg, ballot: Ballot{7, 2}},
		{kind: promiseMsg, ballot: Ballot{1, 1}, report: report{member: Member{2, 1}, view: view, received: [][]uint64{{1, 2}}}},
		{kind: proposeMsg, proposal: &Proposal{Ballot: Ballot{7, 2}, View: View{ID: 2, Members: []Member{{1, 1}, {2, 1}}}, Base: view}},
		{kind: decidedMsg, ballot: Ballot{7, 2}, sources: []ids.NodeID{2}, end: []ids.Version{4}},
		{kind: installedMsg, view: 2, incarnation: 1},
	} {
		f.Add(m.encode())
	}
	for _, m := range append(change(1), change(2)...) {
		f.Add(m.encode())
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		_, _ = DecodeDurable(b)
		for self := ids.NodeID(1); self <= 2; self++ { // who leads, and who follows
			for stage := range len(change(3 - self)) {
				core := New(Config{Self: Member{self, 1}, Nodes: []Peer{{Node: 1}, {Node: 2}}, Ends: func() Ends { return Ends{End: []ids.Version{0}} }})
				core.Start(0)
				core.PeerUp(3 - self)
				for _, m := range change(3 - self)[:stage+1] {
					if _, err := core.Message(3-self, m.encode()); err != nil {
						t.Fatal(err)
					}
					core.Finished(m.ballot.Number()) // if there was something to do
				}
				_, _ = core.Message(3-self, b)
			}
		}
	})
}

// change is what one of two nodes says when they begin their first view. The first of them leads.
func change(from ids.NodeID) []message {
	ballot := Ballot{Round: 1, Node: 1}
	all := []message{{kind: stateMsg, state: state{member: Member{from, 1}, attempt: 1, links: []ids.NodeID{1, 2}}}}
	if from == 2 {
		return append(all, message{kind: promiseMsg, ballot: ballot, report: report{member: Member{2, 1}, attempt: 1, ends: Ends{End: []ids.Version{0}}}},
			message{kind: acceptedMsg, ballot: ballot}, message{kind: readyMsg, ballot: ballot, end: []ids.Version{0}, full: []ids.Version{0}, had: []ids.Version{0}})
	}
	nodes := []Peer{{Node: 1}, {Node: 2}}
	return append(all, message{kind: prepareMsg, ballot: ballot},
		message{kind: proposeMsg, proposal: &Proposal{Ballot: ballot, View: View{ID: 1, Members: []Member{{1, 1}, {2, 1}}, Nodes: nodes}, Base: View{Nodes: nodes}}},
		message{kind: decidedMsg, ballot: ballot}, message{kind: commitMsg, ballot: ballot, attempts: []uint64{2, 2}})
}

// Nobody installs a view that he is not in, whatever a leader says.
func TestInstallsOwnViews(t *testing.T) {
	for _, members := range [][]Member{{{1, 1}, {2, 1}}, {{1, 1}, {3, 1}}} {
		core := New(Config{Self: Member{2, 1}, Nodes: []Peer{{Node: 1}, {Node: 2}}, Ends: func() Ends { return Ends{End: []ids.Version{0}} }})
		core.Start(0)
		core.PeerUp(1)
		installs := false
		for _, m := range change(1) {
			if m.proposal != nil {
				m.proposal.View.Members = members
			}
			effects, err := core.Message(1, m.encode())
			if err != nil {
				t.Fatal(err)
			}
			core.Finished(m.ballot.Number())
			installs = installs || slices.ContainsFunc(effects, func(e Effect) bool { return e.Kind == Activate })
		}
		if in := slices.Contains(members, Member{2, 1}); installs != in {
			t.Errorf("a view of %v is installed: %v", members, installs)
		}
	}
}

// formed returns a cluster of three in which everyone is in the first view.
func formed(t *testing.T) *cluster {
	c := newCluster(t, 1, 3, 0)
	c.heal()
	c.settle()
	return c
}

// V2: a view that was left is not entered again, though the link that broke is back at once.
func TestWedgedStaysWedged(t *testing.T) {
	c := formed(t)
	before := c.nodes[0].view.ID
	c.breakLink(c.nodes[0], c.nodes[1])
	c.makeLink(c.nodes[0], c.nodes[1])
	for _, n := range c.nodes[:2] {
		if n.core.Active() || n.open {
			t.Errorf("V2: node %d goes on in view %d", n.id, n.view.ID)
		}
	}
	c.settle()
	for _, n := range c.nodes {
		if n.view.ID <= before {
			t.Errorf("V2: node %d is in view %d again", n.id, n.view.ID)
		}
	}
}

// V6: two of three go on without the third, one alone does not; the third is taken in again.
func TestMajority(t *testing.T) {
	c := formed(t)
	a, b, d := c.nodes[0], c.nodes[1], c.nodes[2]
	c.breakLink(a, b)
	c.breakLink(a, d)
	before := b.view.ID
	for i := 0; !b.open || !d.open || b.view.ID == before; i++ {
		if i > 100_000 {
			t.Fatal("two of three do not go on")
		}
		c.step()
	}
	if a.core.Active() || a.view.ID != before {
		t.Errorf("V6: one of three goes on in view %d", a.view.ID)
	}
	if len(b.view.Members) != 2 {
		t.Errorf("V6: the view of two has members %v", b.view.Members)
	}
	c.heal()
	c.settle()
	if len(a.view.Members) != 3 {
		t.Errorf("the node that came back is not taken in: %v", a.view.Members)
	}
}

// V4: a proposal of a ballot that this node does not follow is refused, though it once promised to.
func TestOldBallot(t *testing.T) {
	c := formed(t)
	c.breakLink(c.nodes[1], c.nodes[2])
	n := c.nodes[1]
	view := n.durable.View
	p := &Proposal{Ballot: n.core.durable.Promised, Base: view, View: View{ID: view.ID + 1, Members: view.Members, Nodes: view.Nodes}}
	m := message{kind: proposeMsg, proposal: p}
	if got, err := n.core.Message(1, m.encode()); err != nil || len(got) != 0 {
		t.Errorf("V4: a proposal of a ballot that nobody follows had %d effects, %v", len(got), err)
	}
}

// V3: a view ends at the least that any of its survivors has received, however much others have.
func TestTrim(t *testing.T) {
	c := begun(t) // they have received 4, 3 and 2
	before := c.nodes[0].view.ID
	c.do(c.nodes[0], c.nodes[0].core.Break())
	c.settle()
	if trim := c.trims[before]; trim == nil || trim.Upto[0][0] != 2 {
		t.Errorf("V3: view %d ends at %+v, want 2", before, trim)
	}
}

// V3: a survivor delivers the end of its view also when others have installed the next one without it, and that is what the
// ballot goes on from: it may be the only one that has the data.
func TestEndOfTheViewBefore(t *testing.T) {
	end := &Trim{View: 7, Upto: [][]uint64{{3, 4}}}
	mine := View{ID: 7, Members: []Member{{1, 1}, {2, 1}}, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}}}
	theirs := View{ID: 8, Members: []Member{{2, 2}, {3, 2}}, Nodes: mine.Nodes, Ended: end}
	c := New(Config{Self: Member{1, 1}, Durable: Durable{View: mine}, Ends: func() Ends { return Ends{} }})
	c.holds = true
	p := &Proposal{Ballot: Ballot{9, 2}, Base: theirs}
	for _, s := range []Member{{1, 1}, {2, 3}, {3, 2}} {
		c.lead.basis = append(c.lead.basis, state{member: s})
		c.lead.reports = map[ids.NodeID]*report{1: {member: Member{1, 1}, view: mine, survivor: true}, 2: {member: Member{2, 3}, view: theirs}, 3: {member: Member{3, 2}, view: theirs}}
	}
	if !c.nextView(p) || p.View.Ended != end {
		t.Fatalf("V3: view %+v does not know how view 7 ended", p.View)
	}
	c.phase, c.ballot, c.durable.Accepted = accepted, p.Ballot, p
	c.onDecided(message{kind: decidedMsg, ballot: p.Ballot})
	if e := c.effects[len(c.effects)-1]; e.Kind != DeliverTrim || e.Trim != end {
		t.Errorf("V3: a survivor of view 7 is to deliver %+v, which ended at %+v", e.Trim, end)
	}
}

// V7: a node that was left out and one that has lost its disk, or its log alone, do not go on together: what the third has,
// which only these two had with it, would be lost.
func TestLostDisk(t *testing.T) {
	t.Run("disk", func(t *testing.T) { testLostDisk(t, true) })
	t.Run("log", func(t *testing.T) { testLostDisk(t, false) })
}

func testLostDisk(t *testing.T, all bool) {
	c := formed(t)
	a, b, d := c.nodes[0], c.nodes[1], c.nodes[2]
	c.breakLink(a, b)
	c.breakLink(a, d)
	for i := 0; !b.open || !d.open || len(b.view.Members) != 2; i++ {
		if i > 100_000 {
			t.Fatal("two of three do not go on")
		}
		c.step()
	}
	if d.lost = !all; all {
		d.durable = Durable{}
	}
	c.cut(d, 0)
	c.crash(d)
	c.makeLink(a, d)
	for range 20_000 {
		c.step()
		if a.core.Active() || d.core.Active() {
			t.Fatalf("V7: view %d without the one that knows", a.view.ID)
		}
	}
	c.heal()
	c.settle()
}

// V9: a majority whose disks are empty begins nothing, whether the last node has data or not.
func TestBeginsWithAll(t *testing.T) {
	for _, used := range []bool{false, true} {
		c := newCluster(t, 1, 3, 0)
		if used {
			c = formed(t)
			for _, n := range c.nodes[:2] {
				n.durable = Durable{}
				c.cut(n, 0)
				c.restart(n)
				c.breakLink(n, c.nodes[2])
			}
		}
		a, b := c.nodes[0], c.nodes[1]
		c.makeLink(a, b)
		for range 20_000 {
			c.step()
			if a.core.Active() || b.core.Active() {
				t.Fatalf("V9: used before %v: a cluster begins without a node that may know one", used)
			}
		}
		if !used {
			c.heal()
			c.settle()
		}
	}
}

// Half of the nodes go on when the others are lost for good, with all data, as there are more copies than losses.
func TestWithoutTheLost(t *testing.T) {
	c := newCluster(t, 1, 4, 3)
	c.heal()
	c.settle()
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
	for i := 0; !a.open || !b.open || !reflect.DeepEqual(a.view.settled(), []ids.NodeID{1, 2}); i++ {
		if i > 100_000 {
			t.Fatalf("they do not go on: %+v", a.view)
		}
		c.step()
	}
	if !c.whole(a) || !c.whole(b) || len(a.log) == 0 {
		t.Errorf("%d operations, and data is missing", len(a.log))
	}
}

// V1: nodes that remember different configurations wait for the same leader: one that has installed the latest view. Here node 3
// was alone, let in node 1 and installed the view of both; node 1, which is new in the place of another, did not hear of it.
func TestLeaderKnowsMost(t *testing.T) {
	for self, nodes := range map[ids.NodeID][]Peer{1: {{Node: 1}, {Node: 2}, {Node: 3}}, 3: {{Node: 1}, {Node: 3}}} {
		c := New(Config{Self: Member{self, 2}, Nodes: nodes})
		c.states[1] = state{member: Member{1, 2}, current: 8, links: []ids.NodeID{1, 3}}
		c.states[3] = state{member: Member{3, 2}, installed: 9, links: []ids.NodeID{1, 3}}
		c.up[1], c.up[3] = true, true
		if leader := c.leaderOf(c.clique()); leader != 3 {
			t.Errorf("V1: node %d expects node %d to lead, want node 3, which knows the latest view", self, leader)
		}
	}
}

// V1: who was away counts in whoever has come meanwhile, as the others do. Node 1 came in place of a lost one while node 3 was away.
func TestCliqueOfThoseWhoCame(t *testing.T) {
	c := New(Config{Self: Member{3, 1}, Durable: Durable{View: View{ID: 19, Members: []Member{{2, 1}, {3, 1}}, Nodes: []Peer{{Node: 2}, {Node: 3}}}}})
	all := []ids.NodeID{1, 2, 3}
	for _, n := range all {
		c.up[n], c.states[n] = true, state{member: Member{n, 1}, installed: 21, links: all}
	}
	c.states[3] = state{member: Member{3, 1}, installed: 19, current: 21, links: all}
	if got := c.clique(); !slices.Equal(got, all) || c.leaderOf(got) != 1 {
		t.Errorf("V1: node 3 counts in %v and expects node %d to lead, want all and node 1", got, c.leaderOf(got))
	}
}

// Who is missing when all have restarted may have answered about moments that lie as far ahead as its clock may: nothing new belongs to those.
func TestFloorBeyondOtherClocks(t *testing.T) {
	nodes := []Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	base := View{ID: 4, Nodes: nodes, Members: []Member{{1, 1}, {2, 1}, {3, 1}}}
	c := New(Config{Self: Member{1, 2}, Nodes: nodes, MaxSkew: time.Minute})
	c.lead = leader{reports: map[ids.NodeID]*report{}}
	for _, m := range []Member{{1, 2}, {2, 2}} {
		c.lead.basis = append(c.lead.basis, state{member: m})
		c.lead.reports[m.Node] = &report{member: m, view: base, ends: Ends{Floor: 7, Now: 1000}}
	}
	p := &Proposal{Base: base}
	if want := 1000 + hlc.Timestamp(time.Minute); !c.nextView(p) || p.View.Floor != want {
		t.Errorf("the view begins after %d, want %d", p.View.Floor, want)
	}
}

// All whose logs end where the view ends are sources; who is one of them lacks only data.
func TestSources(t *testing.T) {
	c := New(Config{Self: Member{2, 1}})
	end := []ids.Version{5}
	c.lead = leader{
		reports: map[ids.NodeID]*report{1: {}, 2: {}, 3: {}}, ready: map[ids.NodeID]logEnd{1: {end, end, end, nil}, 2: {end, end, end, nil}, 3: {end: []ids.Version{3}}},
		basis: []state{{member: Member{1, 1}}, {member: Member{2, 1}}, {member: Member{3, 1}}},
	}
	nodes := []Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	p := &Proposal{Base: View{Nodes: nodes}, View: View{ID: 1, Nodes: nodes}}
	_, sources := c.furthest(p)
	if !slices.Equal(sources, []ids.NodeID{1, 2}) {
		t.Errorf("the sources are %v, want nodes 1 and 2", sources)
	}
	c.phase, c.durable.Accepted = ready, p
	c.onDecided(message{sources: sources})
	if e := c.take()[0]; e.Kind != Fetch || e.To != 2 || len(e.Others) > 0 {
		t.Errorf("node 2 fetches from %d and %v what it has", e.To, e.Others)
	}
}

// Who has caught up with a view does not go back to an older one, in which a node that it hears late seems to be.
func TestCatchesUpForward(t *testing.T) {
	c := New(Config{Self: Member{2, 1}, Durable: Durable{View: View{ID: 2, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}}}}})
	c.up[1], c.up[3], c.current = true, true, 4
	late := member(3, []ids.NodeID{1, 2, 3})
	late.installed = 3
	if c.onState(3, late); c.source != 0 {
		t.Error("node 2 catches up with view 3 after view 4")
	}
	if c.onState(1, member(1, late.links)); c.source != 1 || c.goesOn != 5 {
		t.Errorf("node 2 catches up with node %d in view %d, want node 1 in view 5", c.source, c.goesOn)
	}
}

// V4: a promise is persisted before anyone learns of it, and no lower ballot is promised to after it.
func TestPromise(t *testing.T) {
	c := formed(t)
	a, n := c.nodes[0], c.nodes[1]
	c.breakLink(n, c.nodes[2])
	c.do(a, a.core.Break())
	for k := [2]int{1, 2}; len(c.links[k]) > 0; { // node 1 says that it is in no view any more
		c.receive(a, n)
	}
	answers := func(b Ballot) []Effect {
		m := message{kind: prepareMsg, ballot: b}
		effects, err := n.core.Message(1, m.encode())
		if err != nil {
			t.Fatal(err)
		}
		return effects
	}
	high := Ballot{n.core.durable.Promised.Round + 9, 1}
	got := answers(high)
	persisted := slices.IndexFunc(got, func(e Effect) bool { return e.Kind == Persist && e.Durable.Promised == high })
	promised := slices.IndexFunc(got, func(e Effect) bool {
		m, err := decodeMessage(e.Message)
		return e.Kind == Send && err == nil && m.kind == promiseMsg
	})
	if persisted < 0 || promised < persisted {
		t.Errorf("V4: to a ballot %v node 2 persists at effect %d and promises at %d", high, persisted, promised)
	}
	if got := answers(Ballot{high.Round - 1, 1}); len(got) != 0 {
		t.Errorf("V4: a lower ballot than the promised one has %d effects", len(got))
	}
}

// A node that has caught up enters when the last member has a link to it, whoever says so last; and when the view opens.
func TestEntersWithTheLastLink(t *testing.T) {
	all := []ids.NodeID{1, 2, 3}
	outsider := state{member: Member{Node: 3, Incarnation: 1}, attempt: 1, current: 5, links: all}
	for what, say := range map[string]func(c *Core){
		"the member is last":   func(c *Core) { c.onState(3, outsider); c.onState(2, member(2, all)) },
		"the outsider is last": func(c *Core) { c.onState(2, member(2, all)); c.onState(3, outsider) },
		"the view opens then": func(c *Core) {
			c.opened = false
			c.onState(2, member(2, all))
			c.onState(3, outsider)
			for _, m := range c.durable.View.Members {
				c.installed[m.Node] = message{kind: installedMsg, view: 5, incarnation: 1}
			}
			c.open()
		},
	} {
		c := New(Config{Self: Member{Node: 1, Incarnation: 1}, Durable: Durable{View: View{
			ID: 5, Members: []Member{{1, 1}, {2, 1}}, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}},
		}}})
		c.phase, c.opened, c.spent = active, true, []uint64{0, 0}
		c.up[2], c.up[3] = true, true
		c.tell()
		c.onState(2, member(2, []ids.NodeID{1, 2}))
		c.onState(3, outsider)
		if c.phase != active {
			t.Fatalf("%s: the view ends for a node that a member cannot reach", what)
		}
		delete(c.states, 3)
		if say(c); c.phase == active {
			t.Errorf("%s: node 3 is not taken in", what)
		}
	}
}

// member is the state of a member of view 5.
func member(node ids.NodeID, links []ids.NodeID) state {
	return state{member: Member{Node: node, Incarnation: 1}, attempt: 1, installed: 5, active: true, links: links}
}

// A view may open without regard to what its members have forgotten only if the one before was open everywhere, and all of its
// members are there.
func TestUnsure(t *testing.T) {
	nodes := []Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	all, two := []Member{{1, 1}, {2, 1}, {3, 1}}, []Member{{1, 1}, {2, 2}}
	for what, c := range map[string]struct {
		base, next     []Member
		survives, sure bool
		first, unsure  bool
		ended          bool // who is left out
	}{
		"one is back, another is away for long":     {base: two, next: two, survives: true, sure: true},
		"one is left out":                           {base: all, next: two, survives: true, sure: true, unsure: true},
		"one is taken out":                          {base: all, next: two, survives: true, sure: true, ended: true},
		"the last view was unsure and never opened": {base: two, next: two, survives: true, unsure: true},
		"all have restarted":                        {base: all, next: all},
		"some have restarted":                       {base: all, next: two, unsure: true},
		"the first view":                            {next: all, first: true},
	} {
		l := leader{
			basis:    []state{{member: Member{1, 1}}, {member: Member{2, 1}}},
			reports:  map[ids.NodeID]*report{1: {survivor: c.survives, view: View{ID: 4}, ends: Ends{Sure: c.sure}}, 2: {view: View{ID: 4}}},
			proposal: &Proposal{Base: View{ID: 4, Members: c.base, Nodes: nodes}, View: View{ID: 5, Members: c.next, Nodes: nodes}},
		}
		if c.ended {
			l.basis = append(l.basis, state{member: Member{3, 1}})
			l.reports[3], l.ready = &report{view: View{ID: 4}}, map[ids.NodeID]logEnd{3: {}}
		}
		if c.first {
			l.proposal.Base.ID = 0
		}
		if got := l.unsure(); got != c.unsure {
			t.Errorf("%s: unsure is %v", what, got)
		}
	}
}

// V7: who knows of no view has lost its disk or is new, and is no witness that a view never opened.
func TestLastOpened(t *testing.T) {
	base := View{ID: 5}
	for n := ids.NodeID(1); n <= 3; n++ {
		base.Nodes, base.Members = append(base.Nodes, Peer{Node: n}), append(base.Members, Member{Node: n, Incarnation: 1})
	}
	for _, c := range []struct {
		other ids.ViewID // of a member, beside one that has installed view 5
		want  ids.ViewID
	}{{5, 5}, {4, 4}, {0, 5}} {
		l := &leader{reports: map[ids.NodeID]*report{1: {view: base}, 3: {view: View{ID: c.other}}}}
		if got := l.lastOpened(&base); got != c.want {
			t.Errorf("V7: beside a member in view %d view %d may have been open, want %d", c.other, got, c.want)
		}
	}
}

// Whoever was away is told who belongs to the cluster by now, once for each configuration that it has not seen.
func TestBelong(t *testing.T) {
	before, now := []Peer{{Node: 1}, {Node: 2}, {Node: 3}}, []Peer{{Node: 1}, {Node: 2}, {Node: 4, Addr: "new:1"}}
	c := New(Config{Self: Member{Node: 1, Incarnation: 1}, Durable: Durable{View: View{ID: 5, Nodes: before}}})
	c.PeerUp(2)
	told := func(installed ids.ViewID, nodes []Peer) (out []Peer) {
		t.Helper()
		s := member(2, []ids.NodeID{1, 2})
		s.installed, s.nodes = installed, nodes
		m := message{kind: stateMsg, state: s}
		effects, err := c.Message(2, m.encode())
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range effects {
			if e.Kind == Belong {
				out = e.View.Nodes
			}
		}
		return out
	}
	if got := told(5, before); got != nil {
		t.Errorf("told of what it knows: %v", got)
	}
	if got := told(7, now); !slices.Equal(got, now) {
		t.Errorf("told of %v, want %v", got, now)
	}
	if got := told(6, before); got != nil {
		t.Errorf("told of an older configuration: %v", got)
	}
}

// The others go on without a node that abstains, though the links to it are there, and take it in when it does not any more.
func TestAbstain(t *testing.T) {
	c := formed(t)
	away, other := c.nodes[2], c.nodes[0]
	before := other.view.ID
	c.do(away, away.core.Abstain(true))
	for i := 0; !other.open || other.view.ID == before; i++ {
		if i > 100_000 {
			t.Fatal("the others do not go on")
		}
		c.step()
	}
	for range 20_000 {
		c.step()
	}
	if len(other.view.Members) != 2 || away.core.Active() || away.core.current != 0 {
		t.Errorf("a node that abstains takes part: the others are in a view of %v", other.view.Members)
	}
	c.do(away, away.core.Abstain(false))
	c.settle()
	if len(other.view.Members) != 3 {
		t.Errorf("a node that takes part again is not taken in: %v", other.view.Members)
	}
}

// V5: the log goes on from the furthest end that has all that was persisted everywhere, and all data: also from one that was catching
// up with the last open view, if it is as far as a member that knows.
func TestFurthest(t *testing.T) {
	base := View{ID: 9, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}}, Members: []Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}}}
	for _, c := range []struct {
		what     string
		catching ids.Version // the end of node 3, which has all data of the one shard
		end      ids.Version
		source   ids.NodeID
	}{
		{"further", ids.MakeVersion(9, 8), ids.MakeVersion(9, 8), 3},
		{"as far", ids.MakeVersion(9, 5), ids.MakeVersion(9, 5), 2},
		{"not as far", ids.MakeVersion(9, 4), 0, 0},
		{"with the end of an older view", ids.MakeVersion(8, 50), 0, 0},
	} {
		l := leader{opened: 9, reports: map[ids.NodeID]*report{1: {view: base}, 2: {view: base}, 3: {view: View{ID: 8, Members: base.Members}}}}
		l.basis = []state{{member: Member{Node: 2}}, {member: Member{Node: 3}}}
		ends := func(v, full ids.Version) logEnd {
			return logEnd{end: []ids.Version{v}, full: []ids.Version{full}, had: []ids.Version{full}}
		}
		l.ready = map[ids.NodeID]logEnd{2: ends(ids.MakeVersion(9, 5), 0), 3: ends(c.catching, c.catching)}
		core := &Core{cfg: Config{Keepers: func([]ids.NodeID) [][]ids.NodeID { return [][]ids.NodeID{{3}} }}, lead: l}
		end, sources := core.furthest(&Proposal{Base: base, View: base})
		if c.source == 0 && len(sources) == 0 {
			continue
		}
		if len(sources) == 0 || end[0] != c.end || sources[0] != c.source {
			t.Errorf("%s: goes on after %v with %v, want %v with %d", c.what, end, sources, c.end, c.source)
		}
	}
}

// V8: a node that is leaving is to keep nothing, and when all data is moved it goes without moving any. Somebody has to keep it.
func TestLeaving(t *testing.T) {
	v := View{Nodes: []Peer{{Node: 1}, {Node: 2, Leaving: true}, {Node: 3}}, Settled: []ids.NodeID{1, 2, 3}}
	if l := v.Layouts(); len(l) != 2 || !slices.Equal(l[0], []ids.NodeID{1, 3}) {
		t.Errorf("while node 2 is leaving the layouts are of %v", l)
	}
	v.Settled = []ids.NodeID{1, 3}
	left := View{Nodes: []Peer{{Node: 1}, {Node: 3}}, Settled: v.Settled}
	if l := left.Layouts(); len(v.Layouts()) != 1 || len(l) != 1 || !slices.Equal(l[0], v.Layouts()[0]) {
		t.Errorf("when node 2 goes the layout changes from %v to %v", v.Layouts(), l)
	}
	v.Nodes[0].Leaving, v.Nodes[2].Leaving = true, true
	if l := v.Layouts(); len(l[0]) != 3 {
		t.Errorf("when all are leaving the data is to be with %v", l)
	}
}

// V8: what was delivered last is given up only if data of it is lost: who alone has the data of a shard may have missed what has none.
func TestEndsWithoutData(t *testing.T) {
	base := View{ID: 9, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}}, Members: []Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}, {Node: 3, Incarnation: 1}}}
	long, short := []ids.Version{ids.MakeVersion(9, 5)}, []ids.Version{ids.MakeVersion(9, 4)}
	keepers := func([]ids.NodeID) [][]ids.NodeID { return [][]ids.NodeID{{1}, {2, 3}} }
	for _, c := range []struct{ written, end ids.Version }{{short[0], long[0]}, {long[0], short[0]}} {
		core := &Core{cfg: Config{Keepers: keepers}, lead: leader{
			opened: 9, reports: map[ids.NodeID]*report{1: {view: base}, 2: {view: base}}, basis: []state{{member: base.Members[0]}, {member: base.Members[1]}},
			ready: map[ids.NodeID]logEnd{1: {long, long, long, []ids.Version{long[0], c.written}}, 2: {short, short, short, []ids.Version{short[0], short[0]}}},
		}}
		if end, _ := core.furthest(&Proposal{Base: base, View: base}); len(end) == 0 || end[0] != c.end {
			t.Errorf("with data of the shard up to %v the log goes on after %v, want %v", c.written, end, c.end)
		}
	}
}

// V8: for data that is not here a ballot waits as long as somebody may have it, and goes on once all are here and nobody does.
func TestGoesOnWithoutLostData(t *testing.T) {
	base := View{ID: 9, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}}, Members: []Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}, {Node: 3, Incarnation: 1}}}
	end, none := []ids.Version{ids.MakeVersion(9, 5)}, []ids.Version{0}
	for here := 2; here <= 3; here++ {
		l := leader{opened: 9, reports: map[ids.NodeID]*report{}, ready: map[ids.NodeID]logEnd{}}
		for _, m := range base.Members[:here] {
			l.basis = append(l.basis, state{member: m})
			l.reports[m.Node], l.ready[m.Node] = &report{view: base}, logEnd{end, none, none, nil}
		}
		core := &Core{lead: l}
		if _, sources := core.furthest(&Proposal{Base: base, View: base}); len(sources) > 0 != (here == 3) {
			t.Errorf("with %d of 3 nodes here and the data nowhere, the log goes on with %v", here, sources)
		}
	}
}

// V8: a view that an earlier leader has chosen begins only with somebody who keeps the data of each shard in it.
func TestCommitsWithKeepers(t *testing.T) {
	base := View{ID: 9, Nodes: []Peer{{Node: 1}, {Node: 2}}, Members: []Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}}}
	next := View{ID: 10, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}}, Members: append(slices.Clone(base.Members), Member{Node: 3, Incarnation: 1})}
	keepers := func(nodes []ids.NodeID) [][]ids.NodeID { return [][]ids.NodeID{{nodes[len(nodes)-1]}} } // 2, then 3
	end := []ids.Version{ids.MakeVersion(9, 5)}
	for _, here := range []ids.NodeID{2, 3} {
		l := leader{opened: 9, proposal: &Proposal{Base: base, View: next}, reports: map[ids.NodeID]*report{}, ready: map[ids.NodeID]logEnd{}}
		for n := ids.NodeID(1); n <= here; n++ {
			l.basis = append(l.basis, state{member: Member{Node: n, Incarnation: 1}})
			l.reports[n], l.ready[n] = &report{view: base, attempt: 1}, logEnd{end, end, end, nil}
		}
		core := &Core{cfg: Config{Self: Member{Node: 1, Incarnation: 1}, Keepers: keepers}, up: map[ids.NodeID]bool{2: true, 3: true}, lead: l}
		core.compareEnds()
		if commits := len(core.effects) > 0; commits != (here == 3) {
			t.Errorf("V8: with the nodes up to %d here the view begins: %v", here, commits)
		}
	}
}

// V8: what was delivered last is given up only if those who have its data do not come for a while.
func TestWaitsForData(t *testing.T) {
	base := View{ID: 9, Nodes: []Peer{{Node: 1}, {Node: 2}, {Node: 3}}, Members: []Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}}}
	long, short := []ids.Version{ids.MakeVersion(9, 5)}, []ids.Version{ids.MakeVersion(9, 4)}
	l := leader{
		opened: 9, since: time.Second, proposal: &Proposal{Base: base, View: base}, reports: map[ids.NodeID]*report{1: {view: base}, 2: {view: base}},
		basis: []state{{member: base.Members[0]}, {member: base.Members[1]}},
		ready: map[ids.NodeID]logEnd{1: {long, short, short, nil}, 2: {short, short, short, nil}},
	}
	core := &Core{cfg: Config{Self: base.Members[0], Grace: time.Second}, up: map[ids.NodeID]bool{2: true}, lead: l}
	for _, now := range []time.Duration{time.Second, 2*time.Second - 1, 2 * time.Second} {
		core.now = now
		core.compareEnds()
		if _, kept := core.lead.ready[1]; kept == (now == 2*time.Second) {
			t.Errorf("after %v node 1 is to give up what nobody here has the data of: %v", now-l.since, !kept)
		}
	}
}
