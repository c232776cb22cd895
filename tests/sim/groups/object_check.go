package groups

import (
	"bytes"
	"fmt"
	"slices"
	"sort"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
	"dfs/internal/streams/object"
)

// A chain is what has survived of a shard's stream.
type chain struct {
	state streams.State
	steps []step // by version; the first is the creation
}

// A step is a message or a view in a chain.
type step struct {
	place
	entry   *entry
	view    *entry     // the latest one, or nil
	reset   bool       // it begins an epoch
	run     *execution // nil for a view, or if no replica has executed the message
	visible moment     // when a program first learned of it
}

// An objectChecker compares the history of the programs with the final state of the streams.
type objectChecker struct {
	*world
	chains  map[streams.ID]*chain
	created map[string]hlc.Timestamp // of the last stream of each object
}

func (k *checker) checkObjects() {
	c := &objectChecker{world: k.world, chains: map[streams.ID]*chain{}, created: map[string]hlc.Timestamp{}}
	var all []*chain
	for _, spec := range c.objects {
		for shard := range spec.Shards {
			id := streamOf(spec.name, shard)
			c.chains[id] = c.findChain(k, id)
			c.created[spec.name] = c.chains[id].state.Created
			all = append(all, c.chains[id])
		}
	}
	c.markVisible()
	for _, ch := range all {
		c.checkChain(ch)
	}
	for _, h := range c.handles {
		c.checkSender(h)
		c.checkViews(h)
		c.checkTriggers(h)
	}
	for _, q := range c.queries {
		c.checkQuery(q)
	}
	for _, st := range c.all {
		c.checkMount(st)
	}
}

func (c *objectChecker) findChain(k *checker, id streams.ID) *chain {
	ch, sub := &chain{}, id.Subgroup(dataShards)
	for _, r := range k.holders(sub) {
		s, err := streams.GetState(r.Index.At(sub, hlc.Latest), id)
		if err == nil && s.Head.Time >= ch.state.Head.Time {
			ch.state = s
		}
	}
	ch.steps = make([]step, ch.state.Head.Version+1)
	ch.steps[0].place = place{id, streams.Position{Time: ch.state.Created}}
	for e := c.entries[place{id, ch.state.Head}]; e != nil; e = c.entries[place{id, e.Prev}] {
		e.survived = true
		for v := e.Prev.Version + 1; v <= e.Version; v++ {
			at := place{id, streams.Position{Version: v, Time: e.Time}}
			ch.steps[v] = step{place: at, entry: e, run: c.executed[at]}
		}
	}
	for v := 1; v < len(ch.steps); v++ {
		s, view := &ch.steps[v], ch.steps[v-1].view
		s.view = view
		if s.entry.IsView() {
			s.view, s.reset = s.entry, view != nil && view.Epoch != s.entry.Epoch
		}
	}
	return ch
}

// step returns the step at a place, or nil if a crash has lost it.
func (c *objectChecker) step(at place) *step {
	if ch := c.chains[at.stream]; ch != nil && at.Version < uint64(len(ch.steps)) && ch.steps[at.Version].place == at {
		return &ch.steps[at.Version]
	}
	return nil
}

func (c *objectChecker) markVisible() {
	see := func(at place, m moment) {
		if s := c.step(at); s != nil && (s.visible == 0 || m < s.visible) {
			s.visible = m
		}
	}
	for _, u := range c.updates {
		see(u.at, u.delivered)
	}
	for _, q := range c.queries {
		if q.result != nil {
			see(q.result.at, q.ended)
		}
	}
}

// explains reports whether e is the state at a version. A new epoch may begin with the initial state.
func (ch *chain) explains(version uint64, e *execution) bool {
	for _, s := range slices.Backward(ch.steps[1 : version+1]) {
		switch {
		case s.reset && e.update == nil:
			return true
		case !s.entry.IsView() && (s.run == nil || !s.run.update.panics):
			return s.run == e
		}
	}
	return e.update == nil
}

// steady reports whether a member is ready from a version to the end, and so has executed all of that.
func (ch *chain) steady(member streams.MemberID, from uint64) bool {
	return !slices.ContainsFunc(ch.steps[from:], func(s step) bool {
		return s.reset || s.view == nil || !slices.Contains(s.view.Members.Ready(), member)
	})
}

// checkChain checks that each execution follows the one before it (GS13), and that a volatile shard
// begins anew only for a reason (GS15).
func (c *objectChecker) checkChain(ch *chain) {
	var abandoned *step // the last view that took away the last ready member
	for v := 1; v < len(ch.steps); v++ {
		switch s, before := &ch.steps[v], ch.steps[v-1].view; {
		case s.run != nil && !ch.explains(s.Version-1, s.run.prev):
			fail("GS13: %v was executed after %v", s.run, s.run.prev)
		case s.run == nil && !s.entry.IsView() && !ch.state.Volatile:
			fail("GS13: no replica has executed %v", s.place)
		case s.entry.IsView() && before != nil && len(before.Members.Ready()) > 0:
			if s.reset || len(s.view.Members.Ready()) == 0 {
				abandoned = s
			}
		}
		if ch.steps[v].reset {
			c.epochs++
		}
		if ch.steps[v].reset && c.calm && c.s.fencings == 0 {
			c.checkAbandoned(abandoned, ch.steps[abandoned.Version-1].view.Members.Ready()[0])
		}
	}
}

// checkAbandoned checks that a member's program had ended or closed the object, when the view at s
// took the last copy of a volatile shard.
func (c *objectChecker) checkAbandoned(s *step, member streams.MemberID) {
	in := c.owners[member]
	ended := func(at moment) bool { return at != 0 && at < s.entry.appended }
	closed := slices.ContainsFunc(c.handles, func(h *handle) bool {
		return h.instance == in && h.spec.name == s.stream.Name && ended(h.closed)
	})
	if !closed && !ended(in.killed) {
		fail("GS15: %v has lost the state of member %v, whose program was running", s.place, member)
	}
}

// outcome returns where an update has survived, or nil (GS12).
func (c *objectChecker) outcome(u *update) (kept *step) {
	kept = c.step(u.at)
	if kept != nil && kept.run != nil && kept.run.update != u {
		fail("GS12: update %d was reported as %v, which is %v", u.id, u.at, kept.run)
	}
	for _, e := range u.executions {
		if s := c.step(e.at); s != nil && s != kept && (kept != nil || u.delivered != 0) {
			fail("GS12: update %d was reported as %v, and took effect as %v", u.id, u.at, u.executions)
		} else if s != nil {
			kept = s
		}
	}
	return kept
}

// checkSender checks the order (GS12), the durability (GS15) and the replies of a handle's updates.
func (c *objectChecker) checkSender(h *handle) {
	last := map[streams.ID]*update{}
	for _, u := range h.sent {
		s, before := c.outcome(u), last[u.stream]
		switch {
		case s == nil && u.durable:
			fail("GS15: update %d was lost as %v although it was durable", u.id, u.at)
		case s == nil && u.delivered != 0 && len(c.s.crashes) == 0:
			fail("GS15: update %d was lost as %v without a crash", u.id, u.at)
		case s == nil:
			c.lostUpdates += min(1, int(u.delivered))
			continue
		case u.lost:
			fail("GS15: update %d was reported lost, but is %v", u.id, u.at)
		case before != nil && c.outcome(before).Version >= s.Version:
			fail("GS12: update %d is %v, before update %d of the same sender", u.id, s.place, before.id)
		}
		last[u.stream] = u
		c.checkReplies(u, s)
		c.checkCauses(u, s)
	}
}

func (c *objectChecker) checkReplies(u *update, s *step) {
	for _, reply := range u.replies {
		if s.run == nil || !isReply(reply, s.run) {
			fail("GS13: update %d as %v has the reply %+v", u.id, s.place, reply)
		}
	}
	for _, member := range s.view.readyMembers() {
		if u.noReply && c.chains[u.stream].steady(member, s.Version) {
			fail("GS13: update %d has no reply, although member %v has executed it", u.id, member)
		}
	}
}

func (e *entry) readyMembers() []streams.MemberID {
	if e == nil {
		return nil
	}
	return e.Members.Ready()
}

func isReply(r object.Reply, e *execution) bool {
	if e.update.panics {
		return r.Status == object.Panicked
	}
	return r.Status == object.Returned && bytes.Equal(r.Data, tag(e.id))
}

// checkCauses checks that an update follows all that its node had seen (GS14).
func (c *objectChecker) checkCauses(u *update, s *step) {
	if !u.sameNode {
		return
	}
	if s.Time <= u.floor {
		fail("GS14: update %d is %v, before an earlier operation of the mount", u.id, s.place)
	}
	for _, cause := range u.station.seen[:u.causes] {
		if c.step(cause.place) == nil {
			fail("GS14: update %d has survived as %v, but not %v, which its node had seen", u.id, s.place, cause.place)
		} else if cause.Time >= s.Time {
			fail("GS14: update %d is %v, before %v, which its node had seen", u.id, s.place, cause.place)
		}
	}
}

// checkMount checks that the operations of a mount follow all that its node's programs had seen (GS14).
func (c *objectChecker) checkMount(st *station) {
	for _, o := range st.mount.operations {
		for _, cause := range st.seen {
			if e := o.result; e != nil && e.kind == errs.OK && cause.seen < o.submitted && cause.Time >= e.at {
				fail("GS14: %v precedes %v, which its node had seen", e, cause.place)
			}
		}
	}
}

func (q *query) String() string {
	text := fmt.Sprintf("query %d of %v", q.began, q.stream)
	switch {
	case q.Member != nil:
		return fmt.Sprintf("%s on %v", text, *q.Member)
	case q.Time != nil:
		return fmt.Sprintf("%s at %v", text, time.Duration(*q.Time-epoch))
	case q.Version != nil:
		return fmt.Sprintf("%s at version %d", text, *q.Version)
	}
	return text
}

// checkQuery checks that a query is linearizable, or shows the final history (GS14).
func (c *objectChecker) checkQuery(q *query) {
	ch := c.chains[q.stream]
	var known uint64 // the last version that was visible before the query
	for _, s := range ch.steps {
		if s.visible != 0 && s.visible < q.began {
			known = s.Version
		}
	}
	switch {
	case q.kind == errs.BeforeBeginning && *q.Time < c.created[q.stream.Name]:
	case q.Time != nil:
		version := sort.Search(len(ch.steps), func(v int) bool { return ch.steps[v].Time > *q.Time })
		c.checkPast(q, ch, uint64(max(0, version-1)))
	case q.Version != nil && q.kind == errs.Future:
		if *q.Version <= known {
			fail("GS14: %v is in the future, although version %d was known", q, known)
		}
	case q.Version != nil && !c.forked(q):
		c.checkPast(q, ch, *q.Version)
	case q.Version == nil && q.result != nil && q.result.at.Time <= ch.steps[known].Time && !c.current(q, ch, known):
		fail("GS14: %v shows %v, although %v was known", q, q.result, ch.steps[known].place)
	}
}

// current reports whether a query shows the state at a version or at a later one.
func (c *objectChecker) current(q *query, ch *chain, from uint64) bool {
	return ch.explains(from, q.result) || slices.ContainsFunc(ch.steps[from+1:], func(s step) bool {
		return ch.explains(s.Version, q.result)
	}) || q.result.update == nil && ch.state.Volatile && c.forked(q)
}

// forked reports whether a crash has lost entries that a query may have seen.
func (c *objectChecker) forked(q *query) bool {
	for _, e := range c.entries {
		lost := e.stream == q.stream && !e.survived && e.appended < q.ended
		if lost && (q.Version == nil || e.Prev.Version < *q.Version) {
			return true
		}
	}
	return false
}

func (c *objectChecker) checkPast(q *query, ch *chain, version uint64) {
	switch {
	case q.result != nil && !ch.explains(version, q.result):
		fail("GS14: %v shows %v, which is not the state at %v", q, q.result, ch.steps[version].place)
	case q.result == nil && !ch.state.Volatile && version >= ch.state.Start.Version && len(c.s.crashes) == 0:
		fail("GS14: %v has failed with %v, but the history begins at version %d", q, q.kind, ch.state.Start.Version)
	}
}

// checkViews checks that a handle sees views of the roster in order, and the same as all others (GS16).
func (c *objectChecker) checkViews(h *handle) {
	for i, v := range h.views {
		at := place{h.roster(), streams.Position{Version: v.Number, Time: v.Time}}
		var hosts []streams.MemberID
		if e := c.entries[at]; e != nil {
			for _, m := range e.Members {
				hosts = append(hosts, m.ID)
			}
		}
		if !slices.Equal(hosts, v.Hosts) {
			fail("GS16: program %d sees the hosts %v in %v, which has %v", h.number, v.Hosts, at, hosts)
		}
		if i > 0 && v.Number <= h.views[i-1].Number && len(c.s.crashes) == 0 {
			fail("GS16: program %d sees %v after view %d", h.number, at, h.views[i-1].Number)
		}
		for _, other := range c.handles {
			if other.spec == h.spec && slices.ContainsFunc(other.views, func(o *object.View) bool {
				return o.Time == v.Time && !slices.EqualFunc(o.Shards, v.Shards, slices.Equal)
			}) {
				fail("GS16: programs %d and %d have different shard maps in %v", h.number, other.number, at)
			}
		}
	}
}

// checkTriggers checks that a handle's triggers see updates in order and at most once, and all of
// those for which the program was a member (GS16).
func (c *objectChecker) checkTriggers(h *handle) {
	last, fired := map[int]place{}, map[place]bool{}
	for _, d := range h.triggers {
		at := placeOf(h.spec.name, d.Stamp)
		before, e := last[d.Shard], c.executed[at]
		if at.Time < before.Time || at.Time == before.Time && at.Version <= before.Version {
			fail("GS16: a trigger of program %d sees %v after %v", h.number, at, before)
		}
		if e == nil || e.update != c.update(d.Arg) || !isReply(d.Reply, e) {
			fail("GS16: a trigger of program %d sees %+v for %v", h.number, d.Reply, at)
		}
		last[d.Shard], fired[at] = at, true
	}
	for _, q := range c.queries {
		if !h.triggered || h.finished != verifying || q.Member == nil || q.result == nil ||
			c.owners[*q.Member] != h.instance || q.stream.Name != h.spec.name {
			continue
		}
		ch := c.chains[q.stream]
		for _, s := range ch.steps {
			if s.run != nil && s.Time <= q.result.at.Time && !fired[s.place] && ch.steady(*q.Member, s.Version) {
				fail("GS16: the triggers of member %v have missed %v", *q.Member, s.run)
			}
		}
	}
}
