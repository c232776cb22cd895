package views

import (
	"flag"
	"fmt"
	"hash/maphash"
	"maps"
	"reflect"
	"slices"
	"testing"

	"dfs/internal/leaf/ids"
)

var (
	failuresFlag = flag.Int("failures", 0, "TestExplore: run one search with this many failures and -mends")
	mendsFlag    = flag.Int("mends", 0, "TestExplore: number of link recoveries")
	busyFlag     = flag.Bool("busy", false, "TestExplore: recover links at any time, not only when idle")
)

// TestExplore is an exhaustive model check of a three-node cluster. It starts from an open view in
// which the nodes have received 4, 3 and 2 messages, delivered some and synced one. It explores
// every interleaving of message arrivals (FIFO per link) and fetch completions. A link failure,
// process crash or power loss may occur at any point. When the cluster is idle, time advances or a
// link recovers. There is no sampling and no depth limit.
//
// It checks V1, V3, V5 and V6 at every step. It also checks that view changes terminate, within
// search.views views and with as many members as the links allow.
func TestExplore(t *testing.T) {
	searches := []search{{failures: 2, views: 3}, {failures: 1, recoveries: 1, views: 4}}
	if *failuresFlag > 0 {
		searches = []search{
			{failures: *failuresFlag, recoveries: *mendsFlag, views: ids.ViewID(1 + 3*(*failuresFlag+*mendsFlag))},
		}
	}
	for _, x := range searches {
		t.Run(fmt.Sprintf("%d failures, %d link recoveries", x.failures, x.recoveries), func(t *testing.T) {
			x.t, x.seed, x.seen, x.messages = t, maphash.MakeSeed(), map[uint64]bool{}, map[string]message{}
			start := modelState{newBusyCluster(t), x.failures, x.recoveries}
			x.visit(start, x.hash(start))
			t.Logf("%d states, %d terminal, highest view %d, maximum depth %d",
				len(x.seen), x.ends, x.newest, x.deepest)
		})
	}
}

// newBusyCluster returns three nodes in an open view that have received different numbers of
// messages.
func newBusyCluster(t *testing.T) *cluster {
	c := newActiveCluster(t)
	v := c.nodes[0].view.ID
	c.sent[v], c.next = 4, 4
	for i := 1; i <= 4; i++ {
		c.body[ids.MakeVersion(v, uint64(i))] = i
	}
	for i, n := range c.nodes {
		n.received = 4 - i
		c.deliver(n, 1)
		n.synced = 1
	}
	c.safe = slices.Clone(c.nodes[0].log)
	c.deliver(c.nodes[0], 2)
	c.deliver(c.nodes[1], 2)
	c.links = map[[2]int][][]byte{}
	return c
}

// modelState is a cluster state with its remaining budget of failures and link recoveries.
type modelState struct {
	*cluster
	failures, recoveries int
}

// action is a transition of the model.
type action struct {
	kind string
	a, b int // node indexes
}

func (a action) String() string { return fmt.Sprintf("%s %d %d", a.kind, a.a+1, a.b+1) }

// after returns the state that results from applying a to a copy of s.
func (s modelState) after(a action) modelState {
	s.cluster = s.clone(a)
	n, o := s.nodes[a.a], s.nodes[a.b]
	switch a.kind {
	case "receive":
		s.receive(o, n)
	case "fetch":
		s.fetch(n)
	case "wait":
		s.now += 2 * retryAfter
		for _, n := range s.nodes {
			s.apply(n, n.core.Tick(s.now))
		}
	case "reconnect":
		s.recoveries--
		s.makeLink(n, o)
	case "break":
		s.failures--
		s.breakLink(n, o)
	case "lose power":
		s.failures--
		s.truncate(n, n.synced)
		s.restart(n)
	case "crash":
		s.failures--
		s.restart(n)
	}
	return s
}

// clone returns a copy of c to which a can be applied. It shares immutable values (messages, views,
// proposals and reports) and, for a receive action, all nodes but the receiver.
func (c *cluster) clone(a action) *cluster {
	d := *c
	d.links, d.up, d.trims, d.views = maps.Clone(c.links), maps.Clone(c.up), maps.Clone(c.trims), maps.Clone(c.views)
	d.left, d.nodes = maps.Clone(c.left), slices.Clone(c.nodes)
	for i, n := range c.nodes {
		if a.kind == "receive" && i != a.a {
			continue
		}
		m, core := *n, *n.core
		m.log, m.has = slices.Clone(n.log), maps.Clone(n.has)
		core.up, core.states, core.installed = maps.Clone(core.up), maps.Clone(core.states), maps.Clone(core.installed)
		l := &core.lead
		l.reports, l.accepted, l.ready = maps.Clone(l.reports), maps.Clone(l.accepted), maps.Clone(l.ready)
		m.core = &core
		core.cfg.LogStatus = d.logStatus(&m)
		d.nodes[i] = &m
	}
	return &d
}

// moves returns the fault-free actions that are enabled at node i.
func (s modelState) moves(i int) (out []action) {
	for j, o := range s.nodes {
		if len(s.links[[2]int{int(o.id), int(s.nodes[i].id)}]) > 0 {
			out = append(out, action{"receive", i, j})
		}
	}
	if s.nodes[i].fetching != nil {
		out = append(out, action{"fetch", i, i})
	}
	return out
}

// faults returns the enabled failures and, if the cluster is idle, link recoveries.
func (s modelState) faults(quiet bool) (out []action) {
	for i, n := range s.nodes {
		for j, o := range s.nodes[:i] {
			if up := s.up[s.key(n, o)]; up && s.failures > 0 {
				out = append(out, action{"break", i, j})
			} else if !up && s.recoveries > 0 && (quiet || *busyFlag) {
				out = append(out, action{"reconnect", i, j})
			}
		}
		if s.failures > 0 {
			out = append(out, action{"crash", i, i})
			if n.synced < len(n.log) {
				out = append(out, action{"lose power", i, i})
			}
		}
	}
	return out
}

// independent reports whether n's next receive commutes with all actions of other nodes, so that no
// other order needs exploring (partial-order reduction). This holds if no failures remain, every
// link to n already has a message queued ahead of any new one, and n is at neither end of a fetch,
// which reads both nodes.
func (s modelState) independent(n *node) bool {
	if s.failures > 0 || n.fetching != nil || n.core.phase == ready {
		return false
	}
	some := false
	for _, o := range s.nodes {
		if o == n {
			continue
		}
		empty, up := len(s.links[[2]int{int(o.id), int(n.id)}]) == 0, s.up[s.key(n, o)]
		if up && empty || !up && s.recoveries > 0 && *busyFlag {
			return false
		}
		if o.fetching != nil && o.fetching.To == n.id || n.core.phase == active && n.view.ID > o.core.durable.View.ID {
			return false
		}
		some = some || !empty
	}
	return some
}

// search is a depth-first search of the state space.
type search struct {
	failures, recoveries int
	views                ids.ViewID // highest view ID allowed

	t        *testing.T
	seed     maphash.Seed
	seen     map[uint64]bool
	messages map[string]message // cache of decoded messages
	buf      []byte             // scratch space for hash
	path     []action
	newest   ids.ViewID
	deepest  int
	ends     int
}

// step is an action and its resulting state.
type step struct {
	action
	next modelState
	hash uint64
}

func (x *search) visit(s modelState, h uint64) {
	if x.seen[h] {
		return
	}
	x.seen[h] = true
	x.deepest = max(x.deepest, len(x.path))
	for v := range s.views {
		x.newest = max(x.newest, v)
	}
	problem := s.checkSafety()
	if x.newest > x.views {
		problem = fmt.Sprintf("too many view changes: reached view %d", x.newest)
	}
	steps, quiet := x.steps(s, h)
	if quiet && len(steps) == 0 {
		x.ends++
		problem += s.checkLiveness()
	}
	if problem != "" {
		x.t.Fatalf("%s after %v", problem, x.path)
	}
	for _, a := range s.faults(quiet) {
		next := s.after(a)
		steps = append(steps, step{a, next, x.hash(next)})
	}
	for _, e := range steps {
		x.path = append(x.path, e.action)
		x.visit(e.next, e.hash)
		x.path = x.path[:len(x.path)-1]
	}
}

// steps returns the fault-free transitions from s. quiet reports that only time can advance.
func (x *search) steps(s modelState, h uint64) (steps []step, quiet bool) {
	try := func(a action) {
		next := s.after(a)
		if after := x.hash(next); after != h {
			steps = append(steps, step{a, next, after})
		}
	}
	for i, n := range s.nodes {
		if s.independent(n) {
			for _, a := range s.moves(i) {
				try(a)
			}
			// Reduce only if the steps are invisible to the cross-node checks. Otherwise a
			// different order could expose a violation.
			if !slices.ContainsFunc(steps, func(e step) bool {
				m := e.next.nodes[i]
				return m.open != n.open || m.view.ID != n.view.ID
			}) {
				return steps, false
			}
			steps = nil
		}
	}
	for i := range s.nodes {
		for _, a := range s.moves(i) {
			try(a)
		}
	}
	quiet = len(steps) == 0
	if quiet {
		try(action{"wait", 0, 0})
	}
	return steps, quiet
}

// checkSafety describes a violated invariant, or returns "". It complements the checks that the
// cluster runs on each effect (V1, V3, V5, V6).
func (c *cluster) checkSafety() string {
	for i, a := range c.nodes {
		for _, b := range c.nodes[:i] {
			if a.view.ID == b.view.ID && !reflect.DeepEqual(a.view, b.view) {
				return fmt.Sprintf("V1: view %d is %+v and %+v", a.view.ID, a.view, b.view)
			}
			short, long := a.log, b.log
			if len(short) > len(long) {
				short, long = long, short
			}
			if a.open && b.open && a.view.ID == b.view.ID && !slices.Equal(short, long[:len(short)]) {
				return fmt.Sprintf("V5: in open view %d the logs are %v and %v", a.view.ID, a.log, b.log)
			}
		}
	}
	return ""
}

// checkLiveness describes why a terminal state has the wrong number of active nodes, or returns "".
func (c *cluster) checkLiveness() string {
	links, active := 0, 0
	for i, a := range c.nodes {
		if a.core.Active() {
			active++
		}
		for _, b := range c.nodes[:i] {
			if c.up[c.key(a, b)] {
				links++
			}
		}
	}
	if want := []int{0, 2, 2, 3}[links]; active != want {
		return fmt.Sprintf("with %d links %d nodes are in an open view, want %d", links, active, want)
	}
	return ""
}
