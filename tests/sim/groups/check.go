package groups

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/fsstore"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/shards/statemachine"
)

// A checker compares the history of a run with its final state.
type checker struct {
	*scenario
	chains [dataShards + 1][]*effect // the successful effects that have survived, by depth
	lost   [dataShards + 1][]*effect // the other successful ones
	model  *index.Index              // the chains applied in one place; a log position is an operation's ID
	from   hlc.Timestamp             // earlier states may have been discarded
	buf    []byte
}

func (e *effect) String() string {
	return fmt.Sprintf("operation %d of %s (subgroup %d, depth %d, at %v)",
		e.op.id, name(e.op.mount.id), e.op.sub, e.depth, time.Duration(e.at-epoch))
}

func (s *scenario) check() {
	k := &checker{scenario: s, model: index.New(index.NewMem(), index.Config{}), buf: make([]byte, fileBytes)}
	s.forgetEmptied()
	for sub := range ids.Subgroup(dataShards + 1) {
		k.findChain(sub)
	}
	k.classify()
	k.buildModel()
	k.from = fsmachine.Machine{}.Retained(k.model.At(ids.Namespace, hlc.Latest)).From
	k.markVisible()
	for _, f := range s.fences {
		k.checkFence(f)
	}
	for _, m := range s.mounts {
		k.checkOrder(m)
		k.checkSyncs(m)
		for _, r := range m.reads {
			k.checkRead(m, r)
		}
	}
	for sub := range ids.Subgroup(dataShards + 1) {
		for _, r := range k.holders(sub) {
			if !s.isStriped(sub) {
				k.compareReplica(r, sub)
			}
		}
	}
	if s.world != nil {
		k.checkObjects()
	}
}

// holders returns the replicas of the group that owns a subgroup, unless that was emptied.
func (k *checker) holders(sub ids.Subgroup) (replicas []*replica) {
	if k.loss.emptied[sub] {
		return nil
	}
	g := k.registry.layout.OwnerOf(sub)
	for _, id := range k.replicasOf(g) {
		if r := k.node(id).process.replica(g); r != nil && r.Engine.Serving() && r.State(sub).Readable() {
			replicas = append(replicas, r)
		}
	}
	return replicas
}

func (k *checker) findChain(sub ids.Subgroup) {
	head := k.effects[sub]
	for _, r := range k.holders(sub) {
		if e := k.head(r.Index.At(sub, hlc.Latest), sub); e.depth > head.depth {
			head = e
		}
	}
	k.chains[sub] = make([]*effect, head.depth+1)
	for e := head; e != nil; e = e.prev {
		if e.prev != nil && e.at <= e.prev.at {
			fail("GS5: %v follows %v", e, e.prev)
		}
		k.chains[sub][e.depth], e.survived = e, true
	}
}

// classify finds the lost effects, and checks that each operation has at most one other (GS1).
func (k *checker) classify() {
	for _, o := range k.operations {
		var kept *effect
		for _, e := range o.effects {
			switch {
			case e.kind != errs.OK:
				e.survived = e.prev.survived
			case !e.survived:
				k.lost[o.sub] = append(k.lost[o.sub], e)
			case kept != nil:
				fail("GS1: %v takes effect again as %v", kept, e)
			case o.result != nil && o.result != e:
				fail("GS1: %v took effect, but its result is that of %v", e, o.result)
			default:
				kept = e
			}
		}
		if e := o.result; e != nil && !e.survived && e.kind == errs.OK && !k.crashed(e.executed, k.clock) {
			fail("GS6: %v was lost without a crash", e)
		}
	}
}

func (h *history) crashed(from, to moment) bool {
	return slices.ContainsFunc(h.crashes, func(m moment) bool { return from < m && m <= to })
}

// outcome returns the effect of an operation that the final state agrees with, or nil.
func (o *operation) outcome() (outcome *effect) {
	for _, e := range o.effects {
		if e.survived && (o.result == nil || o.result == e) && (outcome == nil || e.kind == errs.OK) {
			outcome = e
		}
	}
	return outcome
}

// buildModel applies the surviving effects by time, because a copy may read another subgroup.
func (k *checker) buildModel() {
	var all []*effect
	for sub, chain := range k.chains {
		if !k.isStriped(ids.Subgroup(sub)) {
			all = append(all, chain[1:]...)
		}
	}
	slices.SortStableFunc(all, func(a, b *effect) int { return cmp.Compare(a.at, b.at) })
	for _, e := range all {
		tx, machine, kind := k.model.Begin(), fsmachine.Machine{}, errs.OK
		w := tx.Writer(e.op.sub, e.at)
		k.checkDefragment(w, e)
		if source, ok := machine.Source(e.op.sub, e.op.op); ok {
			kind, _ = machine.Share(dataformat.Current, w, e.at, e.op.op, source.In(tx, machine), nil)
		} else {
			data := statemachine.DataRef{LSN: uint64(e.op.id), Len: len(e.op.data)}
			kind, _ = machine.Apply(dataformat.Current, w, e.op.sub, e.at, e.op.op, data)
		}
		if kind != errs.OK {
			fail("GS5: %v fails in the model: %v", e, kind)
		}
		w.Put(headKey, tag(e.id))
		if err := tx.Commit(); err != nil {
			fail("the model fails: %v", err)
		}
	}
}

// markVisible finds when each effect became visible. Its causes became visible with it.
func (k *checker) markVisible() {
	see := func(e *effect, m moment) {
		if e != nil && m != 0 && (e.visible == 0 || m < e.visible) {
			e.visible = m
		}
	}
	earlier := map[*effect][]*effect{} // the successful effects of the same lane before it
	for _, m := range k.mounts {
		lanes := map[bool][]*effect{}
		for _, o := range m.operations {
			see(o.result, o.finished)
			if e := o.outcome(); e != nil && e.kind == errs.OK {
				earlier[e], lanes[o.background] = lanes[o.background], append(lanes[o.background], e)
			}
		}
		for _, r := range m.reads {
			see(r.head, r.headSeen)
		}
	}
	newestFirst := slices.Clone(k.effects)
	slices.SortStableFunc(newestFirst, func(a, b *effect) int { return cmp.Compare(b.at, a.at) })
	for _, e := range newestFirst {
		see(e.prev, e.visible)
		for _, cause := range earlier[e] {
			if cause.op.submitted < e.op.called {
				see(cause, e.visible)
			}
		}
	}
}

// checkOrder checks that what has survived of a mount's operations follows all of its causes (GS2).
func (k *checker) checkOrder(m *mount) {
	for i, o := range m.operations {
		e := o.outcome()
		if e == nil || e.kind != errs.OK {
			continue
		}
		for _, earlier := range m.operations[:i] {
			if earlier.submitted > o.called {
				continue
			} else if cause := earlier.outcome(); earlier.background != o.background || cause == nil && earlier.refusable() {
				continue
			} else if cause == nil {
				fail("GS2: %v has survived, but not operation %d before it", e, earlier.id)
			} else if cause.at >= e.at && (cause.kind == errs.OK || cause == earlier.result) {
				fail("GS2: %v precedes %v, which was submitted earlier", e, cause)
			}
		}
		for _, r := range m.reads {
			switch {
			case o.background || r.ended > o.submitted:
			case r.at >= e.at:
				fail("GS2: %v precedes an earlier read at %v", e, time.Duration(r.at-epoch))
			case r.head != nil && !r.head.survived:
				fail("GS2: %v has survived, but not %v, which was read before", e, r.head)
			}
		}
	}
}

// checkCauses checks that no crash at this moment could keep a new effect and lose one of its causes
// in another group (GS2).
func (s *scenario) checkCauses(e *effect) {
	o := e.op
	check := func(cause *effect) {
		if cause != nil && cause.op != nil && cause.group != e.group && cause.at > s.synced[cause.group] {
			fail("GS2: %v is executed before %v is durable", e, cause)
		}
	}
	for _, earlier := range o.mount.operations {
		if earlier.submitted < o.called && earlier.background == o.background {
			check(earlier.result)
		}
	}
	for _, r := range o.mount.reads {
		if r.ended < o.submitted && !o.background {
			check(r.head)
		}
	}
}

// checkSyncs checks that nothing which a Sync covers was lost (GS6).
func (k *checker) checkSyncs(m *mount) {
	for _, call := range m.syncs {
		for _, o := range m.operations {
			if !o.background && o.submitted < call.began && o.outcome() == nil && !o.refusable() {
				fail("GS6: operation %d was lost although %s has synced", o.id, name(m.id))
			}
		}
		for _, r := range m.reads {
			if r.head != nil && r.ended < call.began && !r.head.survived {
				fail("GS6: %v was lost although %s has read it and synced", r.head, name(m.id))
			}
		}
		for _, sub := range call.subs {
			for _, e := range k.lost[sub] {
				if e.op.result == e && e.op.finished < call.began && !k.crashed(e.executed, call.ended) {
					fail("GS6: %v was lost although %s has synced its subgroup", e, name(m.id))
				}
			}
		}
	}
}

// shown returns the last surviving effect that a read must show.
func (k *checker) shown(r *read) *effect {
	chain := k.chains[r.sub]
	return chain[sort.Search(len(chain), func(i int) bool {
		return chain[i].at > r.at || chain[i].executed > r.ended && !r.historical
	})-1]
}

// doubtful reports whether a crash may have changed the state that a current read shows.
func (k *checker) doubtful(r *read) bool {
	chain, next := k.chains[r.sub], k.shown(r).depth+1
	if r.historical {
		return false
	}
	if next < len(chain) && chain[next].at <= r.at {
		return k.crashed(0, chain[next].executed)
	}
	return slices.ContainsFunc(k.lost[r.sub], func(e *effect) bool {
		fork := e
		for !fork.prev.survived {
			fork = fork.prev
		}
		replaced := fork.depth < len(chain) && chain[fork.depth].visible != 0 && chain[fork.depth].visible < r.began
		return e.at <= r.at && e.executed < r.ended && !replaced
	})
}

// checkRead checks that a read is linearizable (GS3), or final (GS4), and shows the right rows.
func (k *checker) checkRead(m *mount, r *read) {
	rule, shown, chain := "GS3", k.shown(r), k.chains[r.sub]
	if r.historical {
		rule = "GS4"
	}
	what := func() string {
		at := time.Duration(r.at - epoch)
		return fmt.Sprintf("%s: the read of subgroup %d at %v on %s", rule, r.sub, at, name(m.id))
	}
	if next := shown.depth + 1; !r.historical && next < len(chain) {
		if e := chain[next]; e.visible != 0 && e.visible < r.began {
			fail("%s misses %v", what(), e)
		}
	}
	if next := shown.depth + 1; k.doubtful(r) || next < len(chain) && chain[next].at <= k.from {
		return
	}
	if r.head != nil && r.head != shown {
		fail("%s shows depth %d (survived: %v) instead of %d", what(), r.head.depth, r.head.survived, shown.depth)
	}
	state := k.model.At(r.sub, shown.at)
	for _, s := range r.samples {
		want := s.apply(state, k.buf, func(request, p []byte) (int, error) {
			return fsstore.Query(state, k.readData, request, p)
		})
		if s.found != want {
			fail("%s has the checksum %x instead of %x for %+v", what(), s.found, want, s.probe)
		}
		if s.key != nil && !r.historical {
			k.checkReports(m, r, s)
		}
	}
}

func (k *checker) readData(ranges []contents.DataRange) error {
	for _, r := range ranges {
		copy(r.P, k.operations[r.LSN].data[r.Off:])
	}
	return nil
}

// checkReports checks that the observer has heard of each change to a key that was read, before a
// later read showed it (GS9).
func (k *checker) checkReports(m *mount, r *read, s sample) {
	k.model.History(r.sub, s.key, func(since hlc.Timestamp, _ []byte, _ bool) bool {
		if since <= r.at {
			return false
		}
		e := k.head(k.model.At(r.sub, since), r.sub)
		i := slices.IndexFunc(m.reads, func(later *read) bool {
			return later.sub == r.sub && !later.historical && later.began > s.taken && k.shown(later).depth >= e.depth
		})
		if i < 0 {
			return true
		}
		inTime := func(at moment) bool { return at != 0 && at < m.reads[i].ended }
		reset := slices.ContainsFunc(m.resets[r.sub], func(at moment) bool { return at > r.began && inTime(at) })
		if !reset && !inTime(m.reported[e.op]) {
			fail("GS9: %s has read key %x at %v, and later %v, of which its observer had not heard",
				name(m.id), s.key, time.Duration(r.at-epoch), e)
		}
		return true
	})
}

// compareReplica checks that a replica has the same versions of all rows as the model (GS5).
func (k *checker) compareReplica(r *replica, sub ids.Subgroup) {
	if head := k.head(r.Index.At(sub, hlc.Latest), sub); !head.survived {
		fail("GS5: %s has %v, which another replica lacks", name(r.p.id), head)
	} else if head.depth+1 < len(k.chains[sub]) {
		return // it is about to apply the rest
	}
	keys := slices.Concat(k.model.Keys(sub, nil, math.MaxInt), r.Index.Keys(sub, nil, math.MaxInt))
	keys = slices.DeleteFunc(keys, func(key []byte) bool { return sub != ids.Namespace && streams.IsKey(key) })
	slices.SortFunc(keys, bytes.Compare)
	for _, key := range slices.CompactFunc(keys, bytes.Equal) {
		if got, want := k.versions(r.Index, sub, key), k.versions(k.model, sub, key); !slices.Equal(got, want) {
			fail("GS5: key %x of subgroup %d has the versions %v on %s, and %v in the model",
				key, sub, got, name(r.p.id), want)
		}
	}
}

type version struct {
	since   hlc.Timestamp
	value   string
	deleted bool
}

// versions returns the retained history of a key, without the log positions of data.
func (k *checker) versions(x *index.Index, sub ids.Subgroup, key []byte) (all []version) {
	if (fsmachine.Machine{}).Unversioned(sub, key) {
		value, ok := x.At(sub, hlc.Latest).Get(key)
		return []version{{0, string(value), !ok}}
	}
	x.History(sub, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
		if sub != ids.Namespace && contents.IsExtentKey(key) {
			value = nil
		}
		all = append(all, version{since, string(value), deleted})
		return since > k.from
	})
	for len(all) > 0 && all[len(all)-1].deleted { // these hide nothing
		all = all[:len(all)-1]
	}
	return all
}

// checkFenced checks that a router has a reason to stop (GS8).
func (s *scenario) checkFenced(p *process, err error) {
	s.fencings++
	deleted := int(s.registry.layout.LastGroup) > len(s.registry.layout.Groups)
	revoked := s.tenancy != nil && s.tenancy.lostQueues > 0 || s.mounting != nil && s.mounting.revoked[p.id] != 0
	if len(s.crashes) == 0 && !revoked && !deleted && s.registry.fenced(p.id) < p.incarnation {
		fail("GS8: %s was fenced without a reason: %v", name(p.id), err)
	}
	s.crashes = append(s.crashes, s.tick())
}
