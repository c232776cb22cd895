package groups

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A tenancy adds leases to a run. Each mount reads and changes a few inodes and files under the real lease.Holder.
// The ctime of such an item tells which change a reader has seen.
type tenancy struct {
	s       *scenario
	tenants map[ids.NodeID]*tenant
	floors  map[item]floor

	sharing     *sharing     // if set, the mounts share open files instead
	walking     *walkRun     // if set, the mounts walk paths instead
	confinement *confinement // if set, the clients are confined instead

	writesBack bool     // the mounts extend chains instead
	scripts    *scripts // if set, programs that outlive their mounts extend the chains
	chains     []*fileChain
	revokedAt  map[ids.NodeID]time.Duration // when a waiter has last found each mount overdue
	lostQueues int                          // batches that came too late, once for each replica

	hasSmall bool                     // a mount has begun to create the small files
	small    []ids.Ino                // files in the root, which tenants overwrite and fetch ahead
	written  map[string]hlc.Timestamp // when each contents of a small file were written

	smallReads, leasedReads, refusals int
	holders                           []*lease.Holder // of all processes so far
}

// An item is an inode in the namespace, or a file in its data shard.
type item struct {
	sub ids.Subgroup
	ino ids.Ino
}

// A floor is the latest ctime of an item that any mount has seen. A crash may take it back.
type floor struct {
	ctime   hlc.Timestamp
	crashes int // before the call that saw it
}

// A tenant is one mount with its leases.
type tenant struct {
	*tenancy
	m      *mount
	holder *lease.Holder
	rate   float64          // of its monotonic clock
	cached map[item]promise // stands for the kernel's cache
}

// A promise says that an item does not change on another mount before a time, unless a claim is recalled.
type promise struct {
	claim namespace.Claim
	until time.Duration
}

// leasedFiles is the first of some files that only tenants write. All have the root as their home.
const leasedFiles ids.Ino = 100

func newLeaseScenario(seed uint64) *scenario {
	s := newScenario(seed)
	s.defragments, s.loses, s.duration, s.think = false, false, 4*time.Second, 2*time.Second
	s.tenancy = &tenancy{s: s, tenants: map[ids.NodeID]*tenant{}, floors: map[item]floor{}}
	s.tenancy.written = map[string]hlc.Timestamp{}
	s.tenancy.revokedAt = map[ids.NodeID]time.Duration{}
	s.faults = append(s.faults, s.tenancy.strandHolder, s.tenancy.strandHolder)
	return s
}

// strandHolder makes a client miss its recalls for about a term.
func (y *tenancy) strandHolder() {
	s := y.s
	m, d := pick(s.rng, s.machines[len(s.nodes):]...), namespace.LeaseTerm+s.delay(namespace.LeaseTerm/2)
	if p := m.process; p != nil {
		s.note(m.id, "hears nothing for %v", d)
		p.deafUntil = max(p.deafUntil, s.now()+d)
	}
}

// start gives a new mount its leases, and the workers that use them.
func (y *tenancy) start(m *mount) {
	t := &tenant{tenancy: y, m: m, rate: pick(y.s.rng, 0.92, 1, 1.08), cached: map[item]promise{}}
	t.holder = lease.New(lease.Config{
		Router: m.router, Self: namespace.Holder{Node: m.id, Incarnation: m.incarnation}, Shards: dataShards,
		Monotonic: t.monotonic, Scheduler: m.scheduler(), Physical: m.physical,
	})
	if y.writesBack {
		m.openOutbox(t.holder)
	}
	t.holder.Observe(lease.Observer{Granted: func() {}, Recalled: t.onRecalled})
	y.tenants[m.id], y.holders, m.holder = t, append(y.holders, t.holder), t.holder
	switch {
	case y.sharing != nil:
		y.sharing.start(m)
	case y.walking != nil:
		y.walking.start(t)
	case y.confinement != nil:
		y.confinement.start(t)
	case y.scripts != nil:
		y.scripts.start(t)
	case y.writesBack:
		m.addWorker(t.extendChain)
	default:
		t.startReadsAndChanges()
	}
}

// startReadsAndChanges starts the programs of TestLeases.
func (t *tenant) startReadsAndChanges() {
	rng := t.s.rng
	if t.m.id.IsClient() || rng.IntN(3) == 0 {
		t.repeat(20*time.Millisecond, func(w *worker) { t.readItem(w, t.anyItem(w)) })
		t.repeat(40*time.Millisecond, t.readSmall)
	}
	if !t.hasSmall {
		t.hasSmall = true
		t.m.addWorker(t.createSmall)
	}
	t.repeat(pick(rng, 500*time.Millisecond, 4*time.Second), t.overwriteSmall)
	t.repeat(pick(rng, 300*time.Millisecond, time.Second, 2*time.Second), t.change)
}

// repeat starts a worker that calls act throughout the first phase. pause is the mean time between the calls.
func (t *tenant) repeat(pause time.Duration, act func(*worker)) {
	t.m.addWorker(func(w *worker) {
		for w.await(w.connected); t.s.phase == working; w.sleep(t.s.delay(pause)) {
			act(w)
		}
	})
}

func (t *tenant) monotonic() time.Duration { return time.Duration(float64(t.s.now()) * t.rate) }

func (t *tenant) onRecalled(claims []namespace.Claim) {
	t.m.sleep(t.s.delay(pick(t.s.rng, 0, time.Millisecond, 20*time.Millisecond, 20*time.Millisecond, time.Second)))
	maps.DeleteFunc(t.cached, func(_ item, p promise) bool {
		return slices.ContainsFunc(claims, func(c namespace.Claim) bool {
			return c.Dir == p.claim.Dir && c.Parts&p.claim.Parts != 0
		})
	})
}

func (t *tenant) anyItem(w *worker) item {
	if ino := leasedFiles + ids.Ino(w.rng.IntN(2)); w.rng.IntN(2) == 0 {
		return item{sub: ids.ShardOf(ino, dataShards), ino: ino}
	}
	return item{sub: ids.Namespace, ino: pick(w.rng, ids.RootIno, ids.RootIno, ids.RootIno+1, ids.RootIno+2)}
}

func (i item) contentsClaim() namespace.Claim {
	return namespace.Claim{Dir: ids.RootIno, Parts: namespace.Contents, For: i.ino}
}

func (i item) ctime(r index.Reader) hlc.Timestamp {
	if i.sub == ids.Namespace {
		inode, _ := namespace.Stat(r, i.ino)
		return hlc.Timestamp(inode.Ctime)
	}
	a, _ := contents.Stat(r, i.ino)
	return hlc.Timestamp(a.Ctime)
}

// readItem reads an item as package vfs does, and checks what it finds under a lease.
func (t *tenant) readItem(w *worker, i item) {
	ctx, claim := index.NewScope(context.Background()), i.contentsClaim()
	if i.sub == ids.Namespace {
		inode, err := namespace.Stat(w.router.Applied(ctx, i.sub), i.ino)
		if err != nil {
			return
		}
		claim = namespace.ClaimFor(i.ino, &inode, namespace.Listing)
	}
	want, crashes, left := t.floors[i], len(t.s.crashes), time.Duration(0)
	if _, local := w.router.Locate(i.sub); !local {
		if t.holder.Remaining(claim) == 0 {
			t.holder.Missed(ctx, claim, 0)
		}
		want, left = t.floors[i], t.holder.Remaining(claim)
	}
	if left == 0 {
		state, err := w.router.ReadLatest(ctx, i.sub)
		w.check(err, "ReadLatest")
		t.raise(i, floor{i.ctime(state), crashes})
		return
	}
	t.cached[i] = promise{claim: claim, until: t.monotonic() + left}
	state := w.router.Applied(ctx, i.sub)
	got := i.ctime(state)
	w.check(state.Err(), "a read under a lease")
	t.leasedReads++
	if got < want.ctime && want.crashes == len(t.s.crashes) {
		fail("GS22: under a lease, %s reads %+v as of %d after %d was seen", name(w.id), i, got, want.ctime)
	}
	if i.sub == ids.Namespace {
		t.checkListing(w, state, claim)
	}
}

// checkListing compares the cached entries of a directory with its inode.
func (t *tenant) checkListing(w *worker, r index.Reader, claim namespace.Claim) {
	before, _ := namespace.Stat(r, claim.For)
	entries := uint64(0)
	namespace.List(r, claim.For, "", func(string, ids.Ino, namespace.Type) bool { entries++; return true })
	covered := t.holder.Remaining(claim) > 0
	after, _ := namespace.Stat(r, claim.For)
	if w.check(r.Err(), "a listing"); covered && before.Ctime == after.Ctime && entries != after.Entries {
		fail("GS22: under a lease, %s lists %d of the %d entries of %d", name(w.id), entries, after.Entries, claim.For)
	}
}

func (y *tenancy) raise(i item, f floor) {
	if old := y.floors[i]; f.crashes > old.crashes || f.crashes == old.crashes && f.ctime > old.ctime {
		y.floors[i] = f
	}
}

// firstOwner is above the user IDs that other workers give to inodes, so each chown of a tenant changes the owner.
const firstOwner = 1000

// change changes an item or a name, as package vfs does.
func (t *tenant) change(w *worker) {
	i := t.anyItem(w)
	owner := firstOwner + uint32(len(t.s.operations))
	op, data := namespace.SetAttr{Ino: i.ino, Valid: namespace.AttrUID, UID: owner}.Encode(), []byte(nil)
	var claims []namespace.Claim
	switch {
	case i.sub != ids.Namespace:
		op, data, claims = contents.Append{Ino: i.ino}.Encode(), []byte{1}, []namespace.Claim{i.contentsClaim()}
	case w.rng.IntN(2) == 0:
		op, i.ino = namespaceOperation(w.rng).Encode(), 0
	}
	t.apply(w, i, op, data, claims)
}

// makeInode creates an inode, and returns 0 if that fails.
func (t *tenant) makeInode(w *worker, parent ids.Ino, entry string, typ namespace.Type) ids.Ino {
	op := namespace.Create{Parent: parent, Name: entry, Mode: typ.Mode(), Exclusive: true}
	body, ok := t.apply(w, item{}, op.Encode(), nil, nil)
	if !ok {
		return 0
	}
	made, err := namespace.DecodeCreateResult(body)
	w.check(err, "DecodeCreateResult")
	return made.Ino
}

// apply submits an operation on an item under its intents, and returns the result if it succeeds.
func (t *tenant) apply(w *worker, i item, op, data []byte, claims []namespace.Claim) (result []byte, ok bool) {
	crashes := len(t.s.crashes)
	if i.sub == ids.Namespace {
		op = namespace.WithAuthor(op, ids.Author{Node: w.id})
	}
	for intend := t.holder.Intend; ; intend = t.holder.Recall {
		began := t.s.now()
		w.check(intend(context.Background(), claims...), "Intend")
		c := w.submit(i.sub, op, data, false)
		t.holder.Release(claims...)
		res, err := c.call.Wait(context.Background())
		if w.check(err, "an operation"); res.Kind == errs.OK && i.ino != 0 {
			t.raise(i, floor{res.Timestamp, crashes})
		}
		w.finish(c)
		if res.Kind == errs.OK {
			return res.Body[tagLen:], true
		} else if res.Kind != errs.Leased {
			return nil, false
		}
		t.refusals++
		conflicts, err := namespace.DecodeConflicts(res.Body[tagLen:])
		w.check(err, "DecodeConflicts")
		if slices.Contains(claims, conflicts[0]) && t.s.now()-began < 5*time.Second && !t.s.stepped {
			fail("GS23: a lease has refused an operation of %s in spite of its intent", name(w.id))
		}
		claims = conflicts
	}
}

// checkPromises is called when an operation has first succeeded, with the state after it. The write of a process that
// has died is exempt: it has not returned, and the next process may have ended its intent.
func (y *tenancy) checkPromises(r index.Reader, e *effect) {
	if y.sharing != nil {
		y.sharing.onEffect(r, e)
	}
	if y.walking != nil && e.op.sub == ids.Namespace {
		y.walking.record(r, e.at)
	}
	if y.confinement != nil {
		y.confinement.record(r, e.op.sub, e.at)
	}
	if len(e.op.data) == smallBytes {
		y.written[string(e.op.data)] = max(y.written[string(e.op.data)], e.at)
	}
	for id, t := range y.tenants {
		if t.m.dead || e.op.mount.dead || id == e.op.mount.id {
			continue
		}
		for i, p := range t.cached {
			if i.sub == e.op.sub && t.monotonic() < p.until && i.ctime(r) == e.at {
				fail("GS23: operation %d changes %+v while %s caches it", e.op.id, i, name(id))
			}
		}
	}
}
