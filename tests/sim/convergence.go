package sim

import (
	"context"
	"strings"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/compare"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// livenessTimeout is how long a healed cluster may take to complete all outstanding work (W9).
const livenessTimeout = 15 * time.Second

// checkConvergence runs the final checks on the healed cluster.
func (w *world) checkConvergence() {
	w.runUntil(w.now()+300*time.Millisecond, nil)
	w.quiet = true
	w.finish("all calls to complete")
	for _, m := range w.machines {
		if w.changes.newest.Configured(m.id) {
			continue
		}
		m.removed = true // never joined; also cancels a scheduled join
		if !m.absent {
			w.changes.destroy(m)
		}
	}
	for _, m := range w.present() {
		m.heal()
	}
	w.runUntil(w.now()+2*heartbeat, nil)
	w.finish("recovery from the last faults") // a sync may have failed just before healing
	w.runUntil(w.now()+2*heartbeat, nil)      // the view is open everywhere
	for _, m := range w.present() {
		w.probe(m)
	}
	w.finish("the probes to complete")
	if w.rng.IntN(3) == 0 {
		w.restartWithEarlierClocks()
	}
	if w.workload.thins {
		w.gcAll()
	}
	w.scrub()
	w.checkBackgroundSync()
	w.checkIdle()
	for _, m := range w.present() {
		w.checkNoLeaks(m)
		w.compareAll(m)
		w.compareHorizons(m)
		w.compareSnapshots(m)
		w.checkHasData(m)
	}
	w.repeatReads()
	w.compareDigests()
}

// compareDigests has the nodes compare themselves. The other checks have found them equal, so a
// difference would be a false alarm.
func (w *world) compareDigests() {
	var result compare.Result
	m := w.present()[0]
	m.node.Comparer().CompareAsync(func(c compare.Result) { result = c })
	m.wake()
	if !w.runUntil(w.now()+livenessTimeout, func() bool { return result.Members != nil }) || result.Differing != nil {
		w.fail("G19: the comparison of the replicas yields %+v", result)
	}
}

// probe sends one request of each kind to a node of an idle cluster. The node must respond without
// waiting for a timer.
func (w *world) probe(m *machine) {
	c := newClient(m, 99)
	create := namespace.Create{Parent: ids.RootIno, Name: "last", Mode: 0o100644}.Encode()
	for _, ask := range []action{
		{what: "operation", fn: func() { c.submit(ids.Namespace, create, nil, true) }},
		{what: "read", fn: c.readLatest},
		{what: "historical read", fn: func() { c.readAt(ids.Namespace, m.physical()) }},
		{what: "sync", fn: c.sync},
		{what: "sync of an operation", fn: func() { c.submit(ids.Namespace, create, nil, true); c.sync() }},
	} {
		w.runUntil(w.now()+time.Duration(w.rng.Int64N(int64(heartbeat))), nil)
		began, limit := w.now(), livenessTimeout
		// A read of rotten data asks the peers, and asks again later if they must first repair their own logs.
		mayRepair := w.rots && strings.HasSuffix(ask.what, "read")
		if w.delays.link <= 50*time.Microsecond && !mayRepair {
			limit = heartbeat / 10
		}
		ask.fn()
		if !w.runUntil(w.now()+limit, func() bool { return len(m.waiting) == 0 }) {
			w.fail("W9: idle node %d took more than %v for: %s", m.id, w.now()-began, ask.what)
		}
	}
}

// restartWithEarlierClocks restarts all nodes with their clocks set back. The state at timestamps
// that were already read must not change (W8).
func (w *world) restartWithEarlierClocks() {
	asked := pick(w.rng, w.present()...) // its peers learn the timestamp from the next view
	newClient(asked, 98).readAt(ids.Namespace, asked.physical())
	w.finish("the historical read")
	for _, m := range w.present() {
		m.crash(false)
		m.offset = -clockBound
	}
	for _, m := range w.present() {
		m.start()
	}
	w.finish("a restart with the clocks set back")
	for _, m := range w.present() {
		newClient(m, 98).submit(ids.Namespace,
			namespace.Create{Parent: ids.RootIno, Name: "late", Mode: 0o100644}.Encode(), nil, true)
	}
	w.finish("calls with the clocks set back")
}

// checkBackgroundSync checks that all operations become durable everywhere without an explicit
// Sync.
func (w *world) checkBackgroundSync() {
	w.runUntil(w.now()+syncAfter+2*heartbeat, nil)
	for _, m := range w.present() {
		if m.synced != len(w.order.entries) {
			w.fail("W4: idle node %d has synced only %d of %d operations", m.id, m.synced, len(w.order.entries))
		}
		w.reads.persisted("W4", m, m.pos)
	}
}

// checkIdle checks that idle nodes rarely wake up (W14). The bound allows for a push that arrives
// in two pieces, each causing a step, or occasionally in three in a large view.
func (w *world) checkIdle() {
	const beats = 20
	before, nodes := w.count.steps, len(w.present())
	w.runUntil(w.now()+beats*heartbeat, nil)
	if steps, most := w.count.steps-before, beats*nodes*nodes*5/2; steps > most {
		w.fail("W14: %d idle nodes took %d steps in %d heartbeats, more than %d", nodes, steps, beats, most)
	}
}

// checkNoLeaks checks that a node has released the memory of earlier views (W13). Only the SST and
// one ring per peer may remain.
func (w *world) checkNoLeaks(m *machine) {
	view := w.views[m.ringView]
	for id := range m.regions {
		if ids.ViewID(id>>32) != view.ID {
			w.fail("W13: node %d is in view %d, but region %#x is still registered", m.id, view.ID, id)
		}
	}
	if len(m.regions) != len(view.Members) {
		w.fail("W13: node %d has %d regions for a view of %d members", m.id, len(m.regions), len(view.Members))
	}
	for _, o := range w.present() {
		if o != m && !w.net.Connected(m.id, o.id) {
			w.fail("W13: nodes %d and %d have no connection", m.id, o.id)
		}
	}
}

// compareAll checks a node's entire current state against the model, and for internal consistency.
func (w *world) compareAll(m *machine) {
	at := w.order.timeAt(len(w.order.entries))
	w.order.run(len(w.order.entries))
	problem := func(text string) { w.fail("W6: node %d: %s", m.id, text) }
	for sub := range ids.Subgroup(dataShards + 1) {
		r := m.index.At(sub, at)
		if a, b := digest(sub, r), digest(sub, w.order.model.at(sub, at)); a != b {
			w.fail("W6: node %d has digest %x of subgroup %d, the model %x", m.id, a, sub, b)
		}
		if sub == ids.Namespace {
			namespace.Check(r, problem)
		} else {
			contents.Check(r, problem)
		}
	}
}

// checkHasData checks that a node has all data that has not been reclaimed (W11).
func (w *world) checkHasData(m *machine) {
	has, heads := map[ids.Version]bool{}, map[ids.Version]versionlog.LSN{}
	err := m.withoutRot(m.log).Scan(0, func(lsn versionlog.LSN, r record.Record) error {
		if r.Kind() == record.Op {
			heads[r.Header().Version] = lsn
		}
		pos := w.order.ofVersion(r.Header().Version) - 1
		// The read checks detect data that was wrongly reclaimed.
		if pos >= 0 && pos < len(w.order.entries) &&
			(r.Reclaimed() || !r.MetadataOnly() && sameBlocks(r, w.order.entries[pos].data)) {
			has[r.Header().Version] = true
		}
		return nil
	})
	if err != nil {
		w.fail("W4: the log of node %d cannot be read: %v", m.id, err)
	}
	_, horizon := m.log.CompactionHorizon()
	for _, e := range w.order.entries {
		if _, ok := heads[e.version]; !ok && e.version <= horizon || len(e.data) == 0 {
			continue // the read checks detect records that compaction has wrongly dropped
		}
		w.count.dataChecks++
		if !has[e.version] && !w.knownReclaimed(m, heads[e.version]) {
			w.fail("W11: node %d lacks the data of %v, version %v", m.id, e.id, e.version)
		}
	}
}

// knownReclaimed reports whether a node knows, without asking a peer, that a record's data was
// reclaimed.
func (w *world) knownReclaimed(m *machine, lsn versionlog.LSN) bool {
	d := m.node.Data().ReadDataAsync(uint64(lsn), 0, make([]byte, 1))
	return d.Ready() && errs.KindOf(d.Wait(context.Background())) == errs.Stale
}

// repeatReads repeats the saved historical reads on every node.
func (w *world) repeatReads() {
	for _, m := range w.present() {
		c := newClient(m, 100)
		for _, a := range append([]answer(nil), w.reads.answers...) {
			c.readAt(a.sub, a.at)
		}
	}
	w.finish("the repeated historical reads")
}

// finish runs until the cluster is quiescent. On timeout it fails the run, naming what it waited
// for.
func (w *world) finish(what string) {
	if !w.runUntil(w.now()+livenessTimeout, w.quiescent) {
		for _, m := range w.present() {
			for _, q := range m.waiting {
				w.note(m.id, "waits for "+q.what, uint64(q.since), 0)
			}
			if m.node == nil {
				w.note(m.id, "is down", 0, 0)
				continue
			}
			w.note(m.id, "has", uint64(m.pos), uint64(len(w.order.entries)))
		}
		w.fail("W9: healed cluster timed out after %v waiting for %s", livenessTimeout, what)
	}
}

// quiescent reports whether all configured machines are in one view, up to date and without pending
// requests.
func (w *world) quiescent() bool {
	v := w.changes.newest
	for _, p := range v.Nodes {
		m := w.machines[p.Node-1]
		if m.node == nil || m.wedged || m.ringView != v.ID {
			return false
		}
		if len(m.waiting) > 0 || m.pos != len(w.order.entries) {
			return false
		}
	}
	return v.ID > 0 && len(v.Members) == len(v.Nodes) && w.changes.replaced == nil
}
