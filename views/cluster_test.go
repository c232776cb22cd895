package views

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

// cluster simulates Cores connected by FIFO links with random delays. Only the member of rank 0
// sends in a view. A node's log is the list of messages that it delivered; a crash drops part of
// the unsynced suffix.
type cluster struct {
	t     *testing.T
	rng   *rand.Rand
	now   time.Duration
	nodes []*node
	links map[[2]int][][]byte // messages in flight, by (from, to)
	up    map[[2]int]bool
	trims map[ids.ViewID]*Trim // V3: the trim delivered for each view
	views map[ids.ViewID]View  // V1: the view installed under each ID
	sent  map[ids.ViewID]int   // number of messages sent in each view
	next  int                  // most recently assigned payload
	body  map[ids.Version]int  // payload of each message
	safe  []entry              // V6: entries persisted by all members of a view
	left  map[memberOf]int     // messages that a member had received when it wedged

	holes     bool // a node may fetch an entry without its data
	faultOdds int  // each fault case has probability 1/faultOdds per step
}

// memberOf identifies an incarnation of a node in one view.
type memberOf struct {
	view ids.ViewID
	Member
}

// backfilled reports whether n has the data of all of its entries.
func (c *cluster) backfilled(n *node) bool {
	return !slices.ContainsFunc(n.log, func(e entry) bool { return !n.has[e.payload] })
}

// backfill copies a random part of n's missing data from connected peers, and reports whether n now
// has all of it.
func (c *cluster) backfill(n *node) bool {
	for _, e := range n.log {
		for _, o := range c.nodes {
			if !n.has[e.payload] && o.has[e.payload] && c.up[c.key(n, o)] && c.rng.IntN(4) == 0 {
				n.has[e.payload] = true
			}
		}
	}
	return c.backfilled(n)
}

type entry struct {
	version ids.Version
	payload int
}

type node struct {
	id          ids.NodeID
	core        *Core
	durable     PersistentState
	log         []entry
	synced      int
	inc         uint32
	pending     []Effect // effects not yet executed
	fetching    *Effect
	view        View
	received    int
	trimmed     bool
	open        bool
	truncations int
	has         map[int]bool // payloads whose data the node stores
	wiped       bool         // the node lost its disk and has not joined a view since
	lost        bool         // the node lost its log but not its view state
}

func (n *node) end() ids.Version {
	if len(n.log) == 0 {
		return 0
	}
	return n.log[len(n.log)-1].version
}

func newCluster(t *testing.T, seed uint64, size int, holes bool) *cluster {
	c := &cluster{
		holes: holes, faultOdds: 160 << (seed / 10 % 5),
		t: t, rng: rand.New(rand.NewPCG(seed, 1)), links: map[[2]int][][]byte{}, up: map[[2]int]bool{},
		trims: map[ids.ViewID]*Trim{}, views: map[ids.ViewID]View{}, sent: map[ids.ViewID]int{},
		body: map[ids.Version]int{}, left: map[memberOf]int{},
	}
	for i := range size {
		c.nodes = append(c.nodes, &node{id: ids.NodeID(i + 1), has: map[int]bool{}})
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	return c
}

func (c *cluster) logStatus(n *node) func() LogStatus {
	return func() LogStatus {
		s := LogStatus{End: n.end(), Complete: n.end(), Floor: hlc.Timestamp(c.now), Lost: n.lost}
		if i := slices.IndexFunc(n.log, func(e entry) bool { return !n.has[e.payload] }); i >= 0 {
			s.Complete = n.log[i].version - 1
		}
		return s
	}
}

func (c *cluster) peers() []Peer {
	var out []Peer
	for _, n := range c.nodes {
		out = append(out, Peer{Node: n.id})
	}
	return out
}

func (c *cluster) start(n *node) {
	n.inc++
	n.pending, n.fetching, n.view, n.open, n.trimmed = nil, nil, View{}, false, false
	cfg := Config{
		Self: Member{Node: n.id, Incarnation: n.inc}, Nodes: c.peers(),
		State: n.durable, Grace: 50 * time.Millisecond,
		LogStatus: c.logStatus(n),
	}
	n.core = New(cfg)
	c.apply(n, n.core.Start(c.now))
}

// apply executes effects in order.
func (c *cluster) apply(n *node, effects []Effect) {
	n.pending = append(n.pending, effects...)
	for len(n.pending) > 0 {
		e := n.pending[0]
		n.pending = n.pending[1:]
		switch e.Kind {
		case Send:
			k := [2]int{int(n.id), int(e.To)}
			c.links[k] = append(c.links[k], e.Message)
		case Wedge:
			n.open = false
			v := make([]uint64, len(n.view.Members))
			v[0] = uint64(n.received)
			c.left[memberOf{n.view.ID, Member{n.id, n.inc}}] = n.received
			n.pending = append(n.pending, n.core.Wedged(Rings{Received: v})...)
		case Persist:
			b := e.State.Encode()
			d, err := DecodePersistentState(b)
			if err != nil || !reflect.DeepEqual(d, e.State) {
				c.t.Fatalf("%+v decoded as %+v, %v", e.State, d, err)
			}
			n.durable = d
		case DeliverTrim:
			if e.Trim != nil {
				c.deliverTrim(n, e.Trim)
			}
			n.synced = len(n.log)
			n.pending = append(n.pending, n.core.Finished(e.Number)...)
		case Fetch, CatchUp:
			n.fetching = &e
		case Activate:
			c.activate(n, e.View)
		case Open:
			n.open = true
			c.checkOpen(n)
		}
	}
}

func (c *cluster) deliverTrim(n *node, trim *Trim) {
	if old := c.trims[trim.View]; old != nil && !reflect.DeepEqual(old, trim) {
		c.t.Fatalf("V3: view %d ends at %v and at %v", trim.View, old, trim)
	}
	c.trims[trim.View] = trim
	upto := int(trim.Upto[0])
	if trim.View != n.view.ID {
		c.t.Fatalf("V3: node %d in view %d told to deliver %d of %d received messages for view %d",
			n.id, n.view.ID, upto, n.received, trim.View)
	}
	have := 0
	for _, e := range n.log {
		if e.version.View() == n.view.ID {
			have = int(e.version.Seq())
		}
	}
	if have > upto {
		c.t.Fatalf("V3: node %d has %d messages of view %d, which ends at %d", n.id, have, n.view.ID, upto)
	}
	if last := min(upto, n.received); last > have { // otherwise already fetched
		c.deliver(n, last)
	}
	n.trimmed, n.synced = true, len(n.log)
}

// deliver appends the messages of n's view to its log, up to sequence number upto.
func (c *cluster) deliver(n *node, upto int) {
	have := 0
	if v := n.end(); v.View() == n.view.ID {
		have = int(v.Seq())
	}
	if have > upto {
		c.t.Fatalf("V3: node %d has delivered %d messages of view %d, which ends at %d", n.id, have, n.view.ID, upto)
	}
	for i := have + 1; i <= upto; i++ {
		v := ids.MakeVersion(n.view.ID, uint64(i))
		n.log = append(n.log, entry{v, c.body[v]})
		n.has[c.body[v]] = true
	}
}

func (c *cluster) activate(n *node, v View) {
	if old, ok := c.views[v.ID]; ok && !reflect.DeepEqual(old, v) {
		c.t.Fatalf("V1: view %d is %+v and %+v", v.ID, old, v)
	}
	if v.ID <= n.view.ID {
		c.t.Fatalf("V1: node %d goes from view %d to %d", n.id, n.view.ID, v.ID)
	}
	if !v.isQuorum(func(m ids.NodeID) bool { return v.Rank(m) >= 0 }) {
		c.t.Fatalf("V6: view %+v has no quorum", v)
	}
	c.views[v.ID] = v
	n.view, n.received, n.trimmed, n.synced = v, 0, false, len(n.log)
	n.wiped, n.fetching = false, nil
	for i, e := range c.safe {
		if i >= len(n.log) || n.log[i] != e {
			c.t.Fatalf("V6: node %d is in view %d without %v, which was persisted everywhere", n.id, v.ID, e)
		}
	}
	if !c.backfilled(n) {
		c.t.Fatalf("V8: node %d is in view %d without all data", n.id, v.ID)
	}
}

// checkOpen checks that all members of an open view have the same log.
func (c *cluster) checkOpen(n *node) {
	for _, m := range n.view.Members {
		o := c.nodes[m.Node-1]
		if o.inc != m.Incarnation || o.durable.View.ID < n.view.ID {
			c.t.Fatalf("V5: node %d is in open view %d, node %d is not", n.id, n.view.ID, o.id)
		}
		if o.view.ID == n.view.ID && !slices.Equal(o.log, n.log) && c.sent[n.view.ID] == 0 {
			c.t.Fatalf("V5: view %d opens with logs %v and %v", n.view.ID, n.log, o.log)
		}
	}
}

func (c *cluster) key(a, b *node) [2]int { return [2]int{int(min(a.id, b.id)), int(max(a.id, b.id))} }

func (c *cluster) breakLink(a, b *node) {
	k := c.key(a, b)
	if a == b || !c.up[k] {
		return
	}
	c.up[k] = false
	delete(c.links, [2]int{k[0], k[1]})
	delete(c.links, [2]int{k[1], k[0]})
	c.apply(a, a.core.PeerDown(b.id))
	c.apply(b, b.core.PeerDown(a.id))
}

func (c *cluster) makeLink(a, b *node) {
	k := c.key(a, b)
	if a == b || c.up[k] {
		return
	}
	c.up[k] = true
	c.apply(a, a.core.PeerUp(b.id))
	c.apply(b, b.core.PeerUp(a.id))
}

// crash drops a random part of n's unsynced log and restarts n.
func (c *cluster) crash(n *node) {
	c.truncate(n, n.synced+c.rng.IntN(len(n.log)-n.synced+1))
	c.restart(n)
}

func (c *cluster) restart(n *node) {
	core := n.core
	n.core = nil
	for _, o := range c.nodes {
		if k := c.key(n, o); c.up[k] {
			c.up[k] = false
			delete(c.links, [2]int{k[0], k[1]})
			delete(c.links, [2]int{k[1], k[0]})
			c.apply(o, o.core.PeerDown(n.id))
		}
	}
	n.core = core
	c.start(n)
}

// truncate shortens n's log to left entries.
func (c *cluster) truncate(n *node, left int) {
	for _, e := range n.log[left:] {
		delete(n.has, e.payload)
	}
	n.log, n.synced = n.log[:left], left
}

func (c *cluster) pick() *node { return c.nodes[c.rng.IntN(len(c.nodes))] }

// step runs one random event: a message arrives, a fetch progresses, the clock ticks, or a member
// works in its view.
func (c *cluster) step() {
	n := c.pick()
	switch c.rng.IntN(6) {
	case 0:
		c.fetch(n)
	case 1:
		c.work(n)
	case 2:
		c.now += time.Duration(c.rng.IntN(int(2 * time.Millisecond)))
		c.apply(n, n.core.Tick(c.now))
	default:
		c.receive(n, c.pick())
	}
}

// receive delivers the oldest message in flight on a link, if any.
func (c *cluster) receive(from, to *node) {
	k := [2]int{int(from.id), int(to.id)}
	q := c.links[k]
	if len(q) == 0 {
		return
	}
	c.links[k] = slices.Clip(q[1:]) // clones share the backing array
	effects, err := to.core.Message(from.id, q[0])
	if err != nil {
		c.t.Fatal(err)
	}
	c.apply(to, effects)
}

// fetch executes n's pending Fetch or CatchUp if the source can serve it.
func (c *cluster) fetch(n *node) {
	f := n.fetching
	if f == nil || f.To != n.id && !c.up[c.key(n, c.nodes[f.To-1])] {
		return
	}
	src := c.nodes[f.To-1]
	num, complete := src.core.Number()
	if f.Kind == Fetch && src != n && (!complete || num != f.Number) || f.Kind == CatchUp && !src.core.Active() {
		return
	}
	common := 0
	for common < min(len(n.log), len(src.log)) && n.log[common] == src.log[common] {
		common++
	}
	if common < len(n.log) && (f.Kind == Fetch || n.end().View() < src.view.ID) {
		n.truncations++
		if i := slices.IndexFunc(n.log[common:], func(e entry) bool { return slices.Contains(c.safe, e) }); i >= 0 {
			c.t.Fatalf("V6: node %d must truncate %v, which all members persisted", n.id, n.log[common+i])
		}
		c.truncate(n, common)
		c.crash(n) // truncation requires a restart
		return
	}
	for _, e := range src.log[min(len(n.log), len(src.log)):] {
		n.log = append(n.log, e)
		n.has[e.payload] = src.has[e.payload] && (!c.holes || c.rng.IntN(2) == 0)
	}
	n.synced = len(n.log)
	if !c.backfill(n) {
		return // some data is still missing; retry later
	}
	n.fetching = nil
	if f.Kind == Fetch {
		c.apply(n, n.core.Finished(f.Number))
	} else {
		c.apply(n, n.core.CaughtUp())
	}
}

// work makes a member of an open view send and receive, deliver, or sync.
func (c *cluster) work(n *node) {
	if !n.open {
		return
	}
	v := n.view.ID
	switch c.rng.IntN(3) {
	case 0:
		if n.view.Rank(n.id) == 0 {
			c.sent[v]++
			c.next++
			c.body[ids.MakeVersion(v, uint64(c.sent[v]))] = c.next
		}
		n.received = min(n.received+1, c.sent[v])
	case 1:
		low := n.received
		for _, m := range n.view.Members {
			if o := c.nodes[m.Node-1]; o.view.ID == v && o.inc == m.Incarnation {
				low = min(low, o.received)
			} else {
				low = min(low, c.left[memberOf{v, m}]) // final count, or 0 if it never wedged
			}
		}
		if have := n.end(); low > 0 && (have.View() < v || int(have.Seq()) < low) {
			c.deliver(n, low)
		}
	case 2:
		n.synced = len(n.log)
		c.persisted(n.view)
	}
}

// persisted extends c.safe to the entries that all members of v have synced.
func (c *cluster) persisted(v View) {
	least := 1 << 30
	for _, m := range v.Members {
		o := c.nodes[m.Node-1]
		if o.view.ID != v.ID || o.inc != m.Incarnation || !o.open {
			return
		}
		least = min(least, o.synced)
	}
	if log := c.nodes[v.Members[0].Node-1].log; least > len(c.safe) {
		c.safe = slices.Clone(log[:least])
	}
}

func (c *cluster) heal() {
	for i, a := range c.nodes {
		for _, b := range c.nodes[:i] {
			c.makeLink(a, b)
		}
	}
}

// converged reports whether all configured nodes are in one open view.
func (c *cluster) converged() bool {
	var last View
	for _, n := range c.nodes {
		if n.durable.View.ID > last.ID {
			last = n.durable.View
		}
	}
	for _, p := range last.Nodes {
		if n := c.nodes[p.Node-1]; !n.core.Active() || n.view.ID != last.ID {
			return false
		}
	}
	return len(last.Nodes) > 0 && len(last.Members) == len(last.Nodes)
}

func (c *cluster) converge() {
	c.t.Helper()
	for i := 0; !c.converged(); i++ {
		if i > 300_000 {
			for _, n := range c.nodes {
				c.t.Logf("node %d: phase %d, attempt %d, ballot %v, view %d %v, accepted %v, "+
					"caught up with %d, source %d, log %d, waiting %v", n.id,
					n.core.phase, n.core.attempt, n.core.ballot, n.durable.View.ID,
					n.durable.View.Members, n.durable.Accepted,
					n.core.caughtUpView, n.core.source, len(n.log), n.core.Waiting())
				c.t.Logf("fetching %+v active %v states %+v", n.fetching, n.core.Active(), n.core.states)
			}
			c.t.Fatal("cluster did not converge after all links healed")
		}
		c.heal() // reconnect nodes that restarted after truncation
		c.step()
	}
}

// fault randomly injects a fault, restores links, changes the configuration or runs a normal step.
func (c *cluster) fault() {
	switch n := c.pick(); c.rng.IntN(c.faultOdds) {
	case 0, 1:
		c.breakLink(n, c.pick())
	case 2:
		c.crash(n)
	case 3:
		for _, o := range c.nodes {
			c.breakLink(n, o)
		}
	case 13:
		if c.holes && !c.converged() {
			return // n may hold the last copy of some data
		}
		if len(c.nodes) > 2 && !slices.ContainsFunc(c.nodes, func(o *node) bool {
			return o.wiped || o.durable.View.ID == 0
		}) {
			n.wiped = true // V7
			c.truncate(n, 0)
			n.durable = PersistentState{}
			c.crash(n)
		}
	case 4:
		if v := n.core.View(); len(c.nodes) > 3 && v.ID > 0 {
			change := c.peers()
			if len(v.Nodes) == len(c.nodes) {
				change = change[:len(change)-1]
			}
			c.apply(n, n.core.Change(change))
		}
	case 5, 6, 7, 8, 9, 10, 11:
		c.makeLink(n, c.pick())
	case 12, 14, 15:
		c.heal()
	default:
		c.step()
	}
}

// V1 to V8 hold under random link failures, crashes, disk losses and configuration changes. Once
// the faults stop, all nodes converge on one view.
func TestAgreement(t *testing.T) {
	var seeds []uint64
	for seed := range uint64(200) {
		seeds = append(seeds, seed+1)
	}
	// Regression seeds: a lost disk was treated as proof that a view never opened.
	seeds = append(seeds, 1592, 1782, 2392)
	seed, replay := testenv.Replay(t)
	if replay {
		seeds = []uint64{seed}
	}
	views, truncations := 0, 0
	for _, seed := range seeds {
		t.Run(fmt.Sprint("DFS_SEED=", seed), func(t *testing.T) {
			c := newCluster(t, seed, 1+int(seed%5), seed/5%2 == 1)
			for range 20 * c.faultOdds {
				c.fault()
			}
			c.heal()
			c.converge()
			for range 200 {
				c.step()
			}
			views += len(c.views)
			for _, n := range c.nodes {
				truncations += n.truncations
			}
		})
	}
	t.Logf("%d views, %d log truncations", views, truncations)
}
