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

	sharing *sharing // if set, the mounts share open files instead

	writesBack bool     // the mounts extend chains instead
	scripts    *scripts // if set, programs that outlive their mounts extend the chains
	chains     []*fileChain
	revoked    bool
	lostQueues int // batches that came too late, once for each replica

	hasSmall bool                     // a mount has begun to create the small files
	small    []ids.Ino                // files in the root, which tenants overwrite and fetch ahead
	written  map[string]hlc.Timestamp // when each contents of a small file were written

	smallReads, leasedWalks int
	leasedReads, refusals   int
	holders                 []*lease.Holder // of all processes so far
}

// An item is an inode in the namespace, or a file in its data shard.
type item struct {
	sub ids.Subgroup
	ino ids.Ino
	// onlyOwner restricts the item to the owner of a directory, which the lease on Permissions covers.
	// A reader of such an item may miss the changes of the directory's entries.
	onlyOwner bool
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
	owner uint32 // for item.onlyOwner
}

// leasedFiles is the first of some files that only tenants write. All have the root as their home.
const leasedFiles ids.Ino = 100

func newLeaseScenario(seed uint64) *scenario {
	s := newScenario(seed)
	s.defragments, s.loses, s.duration, s.think = false, false, 4*time.Second, 2*time.Second
	s.tenancy = &tenancy{s: s, tenants: map[ids.NodeID]*tenant{}, floors: map[item]floor{}}
	s.tenancy.written = map[string]hlc.Timestamp{}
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
		Monotonic: t.monotonic, Scheduler: m.scheduler(), WriteBack: y.writesBack, Physical: m.physical,
	})
	t.holder.Observe(lease.Observer{Granted: func() {}, Recalled: t.onRecalled})
	y.tenants[m.id], y.holders, m.holder = t, append(y.holders, t.holder), t.holder
	if y.sharing != nil {
		y.sharing.start(m)
		return
	}
	if y.scripts != nil {
		y.scripts.start(t)
		return
	}
	if y.writesBack {
		m.addWorker(t.extendChain)
		return
	}
	repeat := func(pause time.Duration, act func(*worker)) {
		m.addWorker(func(w *worker) {
			for w.await(w.connected); y.s.phase == working; w.sleep(y.s.delay(pause)) {
				act(w)
			}
		})
	}
	if m.id.IsClient() || y.s.rng.IntN(3) == 0 {
		repeat(20*time.Millisecond, t.read)
		repeat(40*time.Millisecond, t.readSmall)
	}
	if !y.hasSmall {
		y.hasSmall = true
		m.addWorker(t.createSmall)
	}
	repeat(pick(y.s.rng, 500*time.Millisecond, 4*time.Second), t.overwriteSmall)
	repeat(pick(y.s.rng, 300*time.Millisecond, time.Second, 2*time.Second), t.change)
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

func (t *tenant) read(w *worker) {
	t.readItem(w, t.anyItem(w))
	t.walkThroughRoot(w)
}

// walkThroughRoot reads the owner of the root under the lease on its Permissions, as the kernel's
// permission check does. The mount gets that lease along with the lease on the Listing.
func (t *tenant) walkThroughRoot(w *worker) {
	i := item{sub: ids.Namespace, ino: ids.RootIno, onlyOwner: true}
	claim := namespace.Claim{Dir: i.ino, Parts: namespace.Permissions}
	want := t.floors[i]
	left := t.holder.Remaining(claim)
	ctx := index.NewScope(context.Background())
	if _, local := w.router.Locate(i.sub); local || left == 0 || !w.router.IsCached(i.sub, namespace.InodeKey(i.ino)) {
		return
	}
	inode, _ := namespace.Stat(w.router.Applied(ctx, i.sub), i.ino)
	w.check(ctx.ReadErr(), "a walk under a lease")
	t.cached[i] = promise{claim: claim, until: t.monotonic() + left, owner: inode.UID}
	t.leasedWalks++
	if got := hlc.Timestamp(inode.Ctime); got < want.ctime && want.crashes == len(t.s.crashes) {
		fail("GS22: under a lease, %s reads the root's owner as of %d after a change at %d", name(w.id), got, want.ctime)
	}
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
			t.raise(item{sub: i.sub, ino: i.ino, onlyOwner: true}, floor{res.Timestamp, crashes})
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
	if len(e.op.data) == smallBytes {
		y.written[string(e.op.data)] = max(y.written[string(e.op.data)], e.at)
	}
	for id, t := range y.tenants {
		if t.m.dead || e.op.mount.dead || id == e.op.mount.id {
			continue
		}
		for i, p := range t.cached {
			if i.sub == e.op.sub && t.monotonic() < p.until && i.ctime(r) == e.at && (!i.onlyOwner || p.losesOwner(e)) {
				fail("GS23: operation %d changes %+v while %s caches it", e.op.id, i, name(id))
			}
		}
	}
}

// losesOwner reports whether an operation that has changed a directory has given it another owner than the promise has.
func (p promise) losesOwner(e *effect) bool {
	op, _ := namespace.Decode(e.op.op)
	chown, ok := op.(namespace.SetAttr)
	return ok && chown.UID != p.owner
}
