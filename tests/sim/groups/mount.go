package groups

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/router"
)

// A mount is the application of one process. Its tasks use the router at random, and record what
// they see.
type mount struct {
	*process
	s      *scenario
	holder *lease.Holder            // nil unless the run has leases
	outbox *outbox.Outbox           // nil unless the run has striping or write-back
	files  map[ids.Ino]*outbox.File // likewise
	writer *stripe.Writer           // likewise
	reader *stripe.Reader           // nil unless the run has striping

	operations []*operation // in the order of submission
	reads      []*read      // in the order of their ends
	syncs      []syncCall
	reported   map[*operation]moment    // the first report of each operation to the observer
	resets     [dataShards + 1][]moment // reports that anything may have changed
	depth      [dataShards + 1]int      // of the latest effect seen

	workers          int // tasks that have not stopped yet
	synced, verified bool
}

// retainedFor is how much history is kept in a run that thins.
const retainedFor = 20 * time.Millisecond

// A worker is one task of a mount.
type worker struct {
	*mount
	rng   *rand.Rand
	sub   ids.Subgroup // the subgroup in use
	buf   []byte
	past  hlc.Timestamp // of the last completed operation
	old   *read         // an earlier read, and its reader
	state index.Reader
}

func (s *scenario) startMount(p *process) {
	m := &mount{process: p, s: s, reported: map[*operation]moment{}, workers: 1 + s.rng.IntN(2)}
	s.mounts, s.running[p.id] = append(s.mounts, m), m
	p.router.SetObserver(group.Observer{Applied: m.onApplied, Acknowledged: func(ids.Subgroup, []byte) {}})
	for range m.workers {
		p.spawn(m.newWorker().run)
	}
	if s.tenancy != nil {
		s.tenancy.start(m)
	}
	if s.reaping != nil {
		s.reaping.start(m)
	}
	if s.striping != nil {
		s.striping.start(m)
	}
}

// openOutbox gives a mount an Outbox, and the stripe.Writer that the Outbox needs. holder turns write-back on, and
// may be nil.
func (m *mount) openOutbox(holder *lease.Holder) {
	m.files = map[ids.Ino]*outbox.File{}
	m.writer = stripe.NewWriter(stripe.Config{
		Router: m.router, Roomy: m.roomyShards, Geometry: stripe.TinyGeometry, Scheduler: m.scheduler(),
	})
	m.outbox = outbox.New(outbox.Config{
		Router: m.router, Stripes: m.writer, Leases: holder, Physical: m.physical, Scheduler: m.scheduler(),
	})
}

func (m *mount) newWorker() *worker {
	return &worker{mount: m, rng: rand.New(rand.NewPCG(m.s.rng.Uint64(), 0)), buf: make([]byte, fileBytes)}
}

// addWorker runs fn in a further worker, unless the first phase is over. A whole mount has no workers.
func (m *mount) addWorker(fn func(*worker)) {
	if m.s.phase == working && m.s.mounting == nil {
		m.workers++
		w := m.newWorker()
		m.spawn(func() {
			fn(w)
			w.retire()
		})
	}
}

func (m *mount) onApplied(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	m.checkReport(sub, op)
	if m.holder != nil {
		m.holder.OnApply(sub, origin, at, op)
	} else if op == nil {
		m.resets[sub] = append(m.resets[sub], m.s.tick())
	} else if m.s.isStriped(sub) { // no probe reads its keys
		return
	} else if o := m.s.operation(sub, op); m.reported[o] == 0 {
		m.reported[o] = m.s.tick()
	}
}

func (w *worker) run() {
	if w.await(w.connected); !w.s.initialized {
		w.s.initialized = true
		w.finish(w.submit(ids.Namespace, namespace.Init{}.Encode(), nil, false))
		if policy := (retain.SetPolicy{Policy: retention.Policy{All: retainedFor}}); w.s.thins {
			w.finish(w.submit(ids.Namespace, policy.Encode(), nil, false))
		}
	}
	for w.think(); w.s.phase == working; w.think() {
		w.act()
	}
	w.retire()
}

// retire ends a worker. The last one of a mount syncs, and later verifies the final state.
func (w *worker) retire() {
	w.workers--
	if w.workers > 0 {
		return
	}
	w.sync()
	w.synced = true
	w.await(func() bool { return w.s.phase == verifying })
	if w.verify(); w.s.tenancy != nil && w.id == w.s.nodes[0] && !w.s.rewound {
		w.s.tenancy.verifyChains(w)
	}
	w.verified = true
}

func (w *worker) think() { w.s.pauseBetweenCalls(w.process, w.rng) }

// pauseBetweenCalls suspends a task for a random time. A burst ends the pause of some tasks.
func (s *scenario) pauseBetweenCalls(p *process, rng *rand.Rand) {
	next := s.bursts + pick(rng, 1, 1, 2, 3)
	p.awaitFor(s.delay(s.think), func() bool { return s.bursts >= next || s.phase != working })
	if s.bursts >= next {
		p.sleep(s.delay(s.roundTrip()))
	}
}

// check ends the task if the router has stopped, since its results mean nothing then. Any other
// error fails the run.
func (w *worker) check(err error, what string) {
	if w.router.Err() != nil {
		w.await(func() bool { return false })
	}
	if err != nil {
		fail("GS7: %s on %s failed: %v", what, name(w.id), err)
	}
}

func (w *worker) nextSubgroup() ids.Subgroup {
	if w.rng.IntN(2) == 0 {
		w.sub = ids.Subgroup(w.rng.IntN(dataShards + 1))
	}
	return w.sub
}

func (w *worker) act() {
	if w.s.defragments && w.rng.IntN(3) == 0 {
		w.defragment()
		return
	}
	if w.c.spreadBytes > 0 && w.rng.IntN(2) == 0 { // some replica has yet to apply the write
		w.write()
		w.readLatest(w.sub, false)
		return
	}
	if w.s.striping != nil && w.s.striping.act(w) {
		return
	}
	switch n := w.rng.IntN(20); {
	case n < 7:
		w.write()
	case n < 14:
		w.readLatest(w.nextSubgroup(), w.rng.IntN(2) == 0)
	case n < 16:
		w.readAt(w.nextSubgroup(), w.physical()-hlc.Timestamp(pick(w.rng, 0, 0, w.c.delay(200*time.Millisecond))))
	case n == 16:
		w.sync(pick(w.rng, nil, []ids.Subgroup{w.nextSubgroup()})...)
	case n == 17 && w.old != nil:
		w.sample(w.old, w.state)
	default:
		w.readApplied(w.nextSubgroup())
	}
}

// A pendingCall is an operation in flight.
type pendingCall struct {
	*operation
	call state.Call // nil if Submit has refused the operation for lack of space
}

// write submits some operations without waiting, and then waits for all of them.
func (w *worker) write() {
	var calls []pendingCall
	background := w.rng.IntN(8) == 0
	for range pick(w.rng, 1, 1, 1, 2, 2, 4) {
		sub := w.nextSubgroup()
		op, data := w.randomOperation(sub)
		calls = append(calls, w.submit(sub, op, data, background))
		if w.rng.IntN(4) == 0 {
			w.sleep(w.c.delay(w.c.link))
		}
	}
	if w.rng.IntN(8) == 0 {
		w.sync()
	}
	for _, c := range calls {
		w.finish(c)
	}
}

func (w *worker) writeOne(sub ids.Subgroup) {
	op, data := w.randomOperation(sub)
	w.finish(w.submit(sub, op, data, w.rng.IntN(4) == 0))
}

// randomOperation returns an operation on a subgroup, and its data. If a subgroup may be emptied,
// the others do not copy from it.
func (w *worker) randomOperation(sub ids.Subgroup) (op, data []byte) {
	if w.s.isStriped(sub) {
		return stripedOperation(w.rng, fileIn(w.rng, sub))
	}
	checked := hlc.Latest // all history is retained
	if w.s.thins {
		checked = 0 // only the group of the namespace can tell, and the others must refuse
	}
	op, data = randomOperation(w.rng, sub, w.past, checked)
	if w.s.striping != nil && mayOrphan(op) {
		// The striped files have no inodes of their own. If one with the same number lost its name, the collectors
		// would rightly keep no history of that file. TestHistories has striped files without names.
		return w.randomOperation(sub)
	}
	if w.s.copies && sub != ids.Namespace && w.rng.IntN(2) == 0 {
		op, data = largeCopy(w.rng, sub).Encode(), nil
	}
	if source, ok := (fsmachine.Machine{}).Source(sub, op); ok && source.Sub != sub && w.s.loses {
		return w.randomOperation(sub)
	}
	return op, data
}

// mayOrphan reports whether an operation of the namespace may take the last name of an inode.
func mayOrphan(encoded []byte) bool {
	switch op, _ := namespace.Decode(encoded); op.(type) {
	case namespace.Unlink, namespace.Rmdir, namespace.Rename:
		return true
	}
	return false
}

func (w *worker) submit(sub ids.Subgroup, op, data []byte, background bool) pendingCall {
	return w.submitThrough(w.route, sub, op, data, background)
}

// submitThrough records an operation, and lets route pass it on.
func (w *worker) submitThrough(
	route func(*operation) (state.Call, error), sub ids.Subgroup, op, data []byte, background bool,
) pendingCall {
	h := w.s.history
	o := &operation{id: len(h.operations), mount: w.mount, background: background, sub: sub, op: op, data: data}
	o.format = w.router.Format()
	h.operations = append(h.operations, o)
	call, err := route(o)
	if errs.KindOf(err) == errs.NoSpace && w.s.striping.mayLackSpace() {
		return pendingCall{operation: o}
	}
	w.check(err, "Submit")
	w.c.note(w.id, "submits operation %d to subgroup %d (background: %v)", o.id, sub, background)
	o.submitted, w.operations = h.tick(), append(w.operations, o)
	o.called = cmp.Or(o.called, o.submitted)
	return pendingCall{o, call}
}

// route passes an operation to its lane, or in a run with striping to the Outbox.
func (w *worker) route(o *operation) (state.Call, error) {
	lane := w.router.Foreground()
	if o.background {
		lane = w.router.Background()
	} else if w.s.striping != nil {
		return w.s.striping.submit(w, o)
	}
	return lane.Submit(context.Background(), o.sub, w.s.striping.label(o), o.data, router.SubmitOptions{})
}

func (w *worker) finish(c pendingCall) {
	if c.call == nil {
		return
	}
	result, err := c.call.Wait(context.Background())
	if errs.KindOf(err) == errs.NoSpace && w.s.striping.mayLackSpace() {
		return
	}
	w.check(err, "an operation")
	w.past = result.Timestamp
	refused := result.Kind != errs.OK && len(result.Body) == 0
	if refused && (c.refusable() || w.s.striping.followsFailure(c.operation, result.Kind)) {
		return
	}
	if len(result.Body) < tagLen {
		fail("GS1: operation %d has the result %v, which is not from the state machine", c.id, result.Kind)
	}
	e := w.s.effect(result.Body)
	if e.op != c.operation || e.at != result.Timestamp || e.kind != result.Kind {
		fail("GS1: operation %d has the result %v at %d, of operation %d", c.id, result.Kind, result.Timestamp, e.op.id)
	}
	w.c.note(w.id, "finishes operation %d at depth %d in version %v: %v", c.id, e.depth, result.Version, e.kind)
	c.result, c.finished, w.depth[c.sub] = e, w.s.tick(), max(w.depth[c.sub], e.depth)
}

func (w *worker) sync(subs ...ids.Subgroup) {
	began := w.s.tick()
	w.c.note(w.id, "begins to sync %v", subs)
	if w.outbox != nil {
		w.check(w.outbox.Sync(context.Background(), subs...), "Sync")
	} else {
		w.check(w.router.Sync(context.Background(), subs...), "Sync")
	}
	w.c.note(w.id, "has synced %v", subs)
	w.syncs = append(w.syncs, syncCall{subs, began, w.s.tick()})
	w.checkDurable(subs, began)
}

// checkDurable checks that some replica has synced each operation on subs that had finished before
// a Sync began (GS6). checkSyncs notices such a fault only if a crash happens to follow at once.
func (w *worker) checkDurable(subs []ids.Subgroup, began moment) {
	for _, o := range w.s.operations {
		e := o.result
		if e == nil || e.kind != errs.OK || o.finished > began || !slices.Contains(subs, o.sub) {
			continue
		}
		if e.at > w.c.synced[e.group] && !w.s.crashed(e.executed, w.s.clock) {
			fail("GS6: no replica has synced %v, although %s has synced its subgroup", e, name(w.id))
		}
	}
}

func (w *worker) readLatest(sub ids.Subgroup, withHead bool) {
	r := &read{sub: sub, began: w.s.tick()}
	read := w.router.ReadLatest
	if withHead {
		read = func(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
			return w.router.ReadLatestWith(ctx, sub, headKey)
		}
	}
	state, err := read(index.NewScope(context.Background()), sub)
	w.check(err, "ReadLatest")
	r.at = index.TimestampOf(state)
	w.examine(r, state, withHead)
}

func (w *worker) readAt(sub ids.Subgroup, at hlc.Timestamp) {
	r := &read{sub: sub, at: at, historical: true, began: w.s.tick()}
	state, err := w.router.ReadAt(index.NewScope(context.Background()), sub, at)
	if w.refused(err) {
		return
	}
	w.check(err, "ReadAt")
	w.examine(r, state, true)
}

// refused reports whether a historical read has failed because of its timestamp, and rightly.
func (w *worker) refused(err error) bool {
	return errs.KindOf(err) == errs.BeforeBeginning || errs.KindOf(err) == errs.Future && (w.c.stepped || w.c.adjusted)
}

// examine records a read that has just ended, and looks at its state.
func (w *worker) examine(r *read, state index.Reader, withHead bool) {
	r.ended, w.reads = w.s.tick(), append(w.reads, r)
	w.c.note(w.id, "reads subgroup %d at %v (historical: %v)", r.sub, time.Duration(r.at-epoch), r.historical)
	if withHead {
		head := w.s.head(state, r.sub)
		w.check(state.Err(), "Get")
		r.head, r.headSeen = head, w.s.tick()
		if !r.historical {
			w.depth[r.sub] = max(w.depth[r.sub], head.depth)
		}
	}
	for range 1 + w.rng.IntN(2) {
		w.sample(r, state)
	}
	if w.c.spreadBytes > 0 && r.sub != ids.Namespace {
		w.readAhead(r, state)
	}
	if w.rng.IntN(4) == 0 {
		w.old, w.state = r, state
	}
}

// readAhead reads several files of a state at once, which makes the router spread the queries (RT15).
func (w *worker) readAhead(r *read, state index.Reader) {
	const queries = 4
	left := queries
	for range queries {
		other := w.newWorker()
		w.spawn(func() {
			other.take(probe{file: fileIn(other.rng, r.sub)}, r, state)
			left--
		})
	}
	w.await(func() bool { return left == 0 })
}

func (w *worker) sample(r *read, state index.Reader) { w.take(randomProbe(w.rng, r.sub), r, state) }

func (w *worker) take(p probe, r *read, state index.Reader) {
	if w.s.isStriped(r.sub) {
		w.s.striping.sample(w, r, state)
		return
	}
	found := p.apply(state, w.buf, func(request, buf []byte) (int, error) {
		n, err := w.router.Query(context.Background(), state, request, buf)
		if err != nil {
			w.c.note(w.id, "fails to read file %d: %v", p.file, err)
		}
		return n, err
	})
	w.check(state.Err(), "a read")
	r.samples = append(r.samples, sample{p, found, w.s.tick()})
}

// readApplied checks that Applied includes the finished calls and the earlier reads.
func (w *worker) readApplied(sub ids.Subgroup) {
	want := w.depth[sub]
	state := w.router.Applied(index.NewScope(context.Background()), sub)
	got := w.s.head(state, sub).depth
	if w.check(state.Err(), "Get"); got < want && !w.s.loss.forGood() {
		fail("GS3: Applied on %s shows %d operations of subgroup %d, after it has seen %d", name(w.id), got, sub, want)
	}
}

// verify reads the final state of each subgroup, and a file as of some earlier time.
func (w *worker) verify() {
	for sub := range ids.Subgroup(dataShards + 1) {
		w.readLatest(sub, true)
		if e := pick(w.rng, w.s.effects...); sub != ids.Namespace && e.at > 0 {
			r := &read{sub: sub, at: min(e.at, w.physical()), historical: true, began: w.s.tick()}
			state, err := w.router.ReadAt(index.NewScope(context.Background()), sub, r.at)
			if !w.refused(err) {
				w.check(err, "ReadAt")
				w.examine(r, state, true)
				w.take(probe{file: fileIn(w.rng, sub)}, r, state)
			}
		}
	}
}
