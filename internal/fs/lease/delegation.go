package lease

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/fs/recall"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards/router"
)

// A delegation is the set of a mount's exclusive leases; see namespace.Delegation. The leases end
// together, because one queue orders the changes of all their directories.
type delegation struct {
	granted hlc.Timestamp
	quota   ids.Quota
	dirs    map[ids.Ino]router.Mark // the directories whose grant is durable; see lease.mark
	numbers namespace.Ranges        // the unused inode numbers whose reservation is durable
	reserve uint32                  // the size of the next reservation
	batches uint64                  // how many batches have been started
	skew    hlc.Timestamp           // added to Config.Physical, it gives the namespace's time
	used    time.Duration
	ending  bool // nothing more is queued
}

const (
	// firstReservation is the size of a delegation's first range of inode numbers. Numbers that the
	// delegation does not use are lost for good, and some programs fail on inode numbers above 32
	// bits. So reservations start small, and grow while the burst lasts.
	firstReservation = 256
	// delegationIdleTime is short, because every reader must recall an exclusive lease.
	delegationIdleTime = 500 * time.Millisecond
	// acquirePatience bounds the wait of a call for an exclusive lease. The call can be direct
	// instead.
	acquirePatience = 200 * time.Millisecond
	// acquireTimeout ends a request for exclusive leases that waits for a group.
	acquireTimeout = 5 * time.Second
	// guessPause is for how long the mount asks for no Likely directories after a recall.
	guessPause = time.Second
	// refusalPause is for how long the mount asks for no exclusive lease after a request has failed.
	refusalPause = 40 * time.Millisecond
	// firstAcquirePause is about the time in which a mount on the same network answers a recall.
	firstAcquirePause = time.Millisecond
)

// has reports whether the mount may use the exclusive lease on a directory. d may be nil.
func (d *delegation) has(dir ids.Ino) (ok bool) {
	if d != nil {
		_, ok = d.dirs[dir]
	}
	return ok
}

// hasRoomFor reports whether the delegation can get some more directories. d may be nil.
func (d *delegation) hasRoomFor(dirs int) bool {
	return d == nil || !d.ending && len(d.dirs)+dirs <= namespace.MaxExclusive
}

func exclusive(dir ids.Ino) namespace.Claim {
	return namespace.Claim{Dir: dir, Parts: namespace.Exclusive}
}

// A Wish is what a call needs in order to be queued.
type Wish struct {
	Dirs    []ids.Ino
	Numbers bool
	Walks   bool // the call changes existing files, as rm -r and chmod -R do
}

// startAcquireLocked asks for what a call needs, unless such a request is under way.
func (h *Holder) startAcquireLocked(w Wish) {
	if h.acquiring || h.cfg.Monotonic() < h.acquireAfter {
		return
	}
	h.acquiring = true
	h.tasks.Go(func() {
		ctx, cancel := h.tasks.WithTimeout(context.Background(), acquireTimeout)
		defer cancel()
		err := h.acquire(index.NewScope(ctx), w)
		h.mu.Lock()
		defer h.mu.Unlock()
		for _, dir := range w.Dirs {
			if !h.delegation.has(dir) {
				h.backOffLocked(exclusive(dir))
			}
		}
		if err != nil {
			h.acquireAfter = h.cfg.Monotonic() + refusalPause // other directories are likely to be refused too
		}
		h.acquiring = false
		h.changed.Broadcast()
	})
}

// acquire asks for what a call needs. If other mounts have only read the directories, the first
// Acquire recalls their leases, and acquire tries again until they have answered. Otherwise a burst
// in a tree that another mount has just listed would back off in each directory. A holder that
// stays silent is left to the direct operation, which can revoke its lease.
func (h *Holder) acquire(ctx index.Scope, w Wish) error {
	op := namespace.Acquire{Holder: h.cfg.Self, Needed: w.Dirs}
	if len(w.Dirs) > 0 {
		op.Likely = h.likelyNext(ctx, w.Dirs)
	}
	for pause := firstAcquirePause; ; pause *= 2 {
		retry, err := h.acquireOnce(ctx, op, w)
		if !retry || pause > acquirePatience/2 {
			return err
		}
		if err := h.tasks.Sleep(ctx, pause); err != nil {
			return err
		}
	}
}

// acquireOnce submits an Acquire, and begins to use the result once the operation is durable. The
// reason for leases is in takeOnce. For inode numbers the danger is greater: a namespace that had
// forgotten a reservation in a crash would give the same numbers to other files, whose shards
// already have this mount's contents.
func (h *Holder) acquireOnce(ctx index.Scope, op namespace.Acquire, w Wish) (retry bool, err error) {
	var g acquired
	err = h.exclusively(ctx, func() (err error) {
		g, err = h.requestExclusive(ctx, op, w.Numbers)
		return err
	})
	if err != nil || g.to == nil || len(g.Granted) == 0 && g.Numbers == (namespace.Range{}) {
		return g.Retry, cmp.Or[error](err, errs.Busy)
	}
	mark := h.router.Mark()
	if err := h.router.SyncOwner(ctx, ids.Namespace, g.version); err != nil {
		return false, err
	}
	if listed := h.prefetch.FetchListings(ctx, g.Granted); w.Walks {
		h.prefetch.FetchForRemoval(ctx, listed, mark)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if d := g.to; !d.ending {
		h.observer.Granted()
		for _, dir := range g.Granted {
			d.dirs[dir] = cmp.Or(d.dirs[dir], mark)
		}
		if g.Numbers != (namespace.Range{}) {
			d.numbers = append(d.numbers, g.Numbers)
			d.reserve = min(4*d.reserve, namespace.MaxReserved)
		}
		h.grants++
	}
	return g.Retry, nil
}

// acquired is the result of an Acquire.
type acquired struct {
	namespace.AcquireResult
	to      *delegation // nil if the mount has none
	version ids.Version
}

func (h *Holder) requestExclusive(ctx context.Context, op namespace.Acquire, numbers bool) (g acquired, _ error) {
	err := h.returnDelegationIf(ctx, func(d *delegation) bool {
		return !d.hasRoomFor(len(op.Needed) + len(op.Likely))
	})
	if err != nil {
		return g, err
	}
	h.mu.Lock()
	d := cmp.Or(h.delegation, &delegation{dirs: map[ids.Ino]router.Mark{}, reserve: firstReservation})
	op.Begin = h.delegation == nil
	if numbers && len(d.numbers) < 2 {
		op.Numbers = d.reserve
	}
	h.mu.Unlock()

	began := h.cfg.Monotonic()
	before := h.cfg.Physical()
	res, err := recall.Do(ctx, h.router.Leases(), op, recall.Optional)
	if err == nil {
		g.AcquireResult, err = namespace.DecodeAcquireResult(res.Body)
	}
	if err != nil {
		return g, err
	}
	h.dropRevoked(&g.Holding)
	h.mu.Lock()
	defer h.mu.Unlock()
	if op.Begin && len(g.Granted) > 0 {
		h.delegation = d
		d.granted = res.Timestamp
		d.quota = g.Quota
		d.used = h.cfg.Monotonic()
		// The namespace has stamped the Acquire between two readings of the local clock. If the
		// timestamp lies outside that interval, the local clock is wrong by at least the
		// difference.
		d.skew = res.Timestamp - min(max(res.Timestamp, before), h.cfg.Physical())
		h.jobs.StartLocked(&h.sweeper)
	}
	if g.Holding.Asked != 0 { // an intent of the mount itself may be in the way
		h.jobs.StartLocked(&h.answerer)
	}
	h.renewLocked(&g.Holding, began)
	g.to = h.delegation
	g.version = res.Version
	return g, nil
}

// likelyNext guesses the directories that a burst is about to change, so that rm -r does not pay
// for an Acquire and a sync in each directory. Once the burst has needed two subdirectories of one
// parent, the guess is the tree below that parent.
func (h *Holder) likelyNext(ctx index.Scope, needed []ids.Ino) []ids.Ino {
	burst, walks := h.prefetch.NoteBurst(ctx, needed[0])
	h.mu.Lock()
	walks = walks && h.cfg.Monotonic() >= h.guessAfter
	h.mu.Unlock()
	if !walks {
		return nil
	}
	guess := func(withHeld bool) []ids.Ino {
		return h.prefetch.DirsAhead(ctx, burst, func(dir ids.Ino) bool {
			h.mu.Lock()
			defer h.mu.Unlock()
			return withHeld && h.delegation.has(dir) || h.wantedLocked(exclusive(dir)) != 0
		})
	}
	likely := guess(false)
	h.mu.Lock()
	fits := h.delegation.hasRoomFor(len(needed) + len(likely))
	h.mu.Unlock()
	if fits {
		return likely
	}
	// The guess does not fit, so requestExclusive will give the present delegation back and begin a
	// new delegation. The guess must therefore include the directories that the mount has now.
	return guess(true)
}

// returnDelegationIf gives the delegation back if the mount has a delegation that matches. The
// caller must be inside exclusively.
func (h *Holder) returnDelegationIf(ctx context.Context, match func(*delegation) bool) error {
	h.mu.Lock()
	matches := h.delegation != nil && match(h.delegation)
	h.mu.Unlock()
	if !matches {
		return nil
	}
	return h.giveBack(ctx, namespace.Return{Delegation: true})
}

// returnIdleDelegation returns a delegation that has not been used for a while.
func (h *Holder) returnIdleDelegation(ctx context.Context, idle time.Duration) error {
	isIdle := func(d *delegation) bool { return d != nil && h.queue.IsEmpty() && h.cfg.Monotonic()-d.used >= idle }
	h.mu.Lock()
	due := isIdle(h.delegation)
	h.mu.Unlock()
	if !due {
		return nil // as in returnIdleLeases
	}
	return h.exclusively(ctx, func() error { return h.returnDelegationIf(ctx, isIdle) })
}

// endDelegation returns once the queue is empty, and neither the mount nor its Observer relies on
// an exclusive lease.
//
// If the queue takes longer than namespace.StallTime, the mount tells the namespace that it is
// draining, so that waiters do not take it for dead (see heldUp). The mount then keeps only the
// directories that its queue needs. Other mounts wait for a stalled group in those directories
// alone.
func (h *Holder) endDelegation(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	d := h.delegation
	if d == nil {
		return nil
	}
	d.ending = true
	tasks.Unlocked(&h.mu, h.sender.Hurry)
	// The queue may be stuck because only the link to the mount's gateway has failed. No group
	// stalls then, so the waiter revokes before the router's own timeout. The mount therefore tries
	// another gateway early. It does so only once: each attempt sends the queue anew, and a slow
	// link might never finish.
	reroute := sync.OnceFunc(h.router.Foreground().Reroute)
	for !h.queue.IsEmpty() {
		if err := h.router.Err(); err != nil {
			return err
		}
		limited, cancel := h.tasks.WithTimeout(ctx, namespace.StallTime)
		err := h.tasks.Until(limited, &h.mu, &h.changed, h.queue.IsEmpty)
		cancel()
		if err != nil { // the queue is late
			op := namespace.Return{Holder: h.cfg.Self, Draining: h.queue.Dirs()}
			h.keepOnlyLocked(d, op.Draining)
			tasks.Unlocked(&h.mu, func() {
				reroute()
				// The mount answers no further recall until the queue is empty, so it stops using
				// its other leases.
				h.stopUsing(h.idleLeases(0))
				_, err = recall.Do(ctx, h.router.Leases(), op, recall.Optional)
			})
		}
		if err != nil {
			return err
		}
	}
	var err error
	tasks.Unlocked(&h.mu, func() { err = h.sharer.RecordReaders(ctx) })
	if err != nil {
		return err
	}
	h.delegation = nil
	h.grants++
	h.keepOnlyLocked(d, nil)
	return nil
}

// keepOnlyLocked returns once neither the mount nor its Observer relies on an exclusive lease outside of keep.
func (h *Holder) keepOnlyLocked(d *delegation, keep []ids.Ino) {
	var claims []namespace.Claim
	for _, dir := range slices.Sorted(maps.Keys(d.dirs)) {
		if !slices.Contains(keep, dir) {
			claims = append(claims, namespace.Claim{Dir: dir, Parts: namespace.AllParts})
			delete(d.dirs, dir)
		}
	}
	if recalled := h.observer.Recalled; claims != nil {
		tasks.Unlocked(&h.mu, func() { recalled(claims) })
	}
}

// Settle returns once the namespace has the changes under a claim that any mount had queued (LE5).
// With namespace.ExclusiveBelow, the claim is on a whole tree.
//
// A mount without a lease calls Settle after a linearizable read of the namespace. That read alone
// is not enough: tar may have exited on another machine while its last files are still in that
// mount's queue. Settle covers the changes that were queued when the read began. If the state that
// the caller has read is older than since, the caller must read again.
//
// Settle blocks only if some mount has an exclusive lease under the claim, and then blocks like
// Intend.
func (h *Holder) Settle(ctx index.Scope, c namespace.Claim) (since hlc.Timestamp, err error) {
	tree := c.Parts == namespace.ExclusiveBelow
	h.mu.Lock()
	isHeld := h.delegation.has(c.Dir)
	h.mu.Unlock()
	if tree || isHeld && slices.Contains(h.queue.Dirs(), c.Dir) {
		err = h.Drain(ctx)
	}
	since = h.queue.AppliedAt()

	newest := h.router.Applied(ctx, ids.Namespace)
	self := h.cfg.Self.Node
	delegates := namespace.GetDelegates(newest)
	if err == nil && delegates.HasOther(self) {
		if !tree {
			c.Parts = namespace.Exclusive
		}
		if holder := namespace.ExclusiveHolder(newest, c.Dir); tree || holder != 0 && holder != self {
			err = ctx.Wait(func(ctx context.Context) error { return h.recallToRead(ctx, c) })
			if err == nil {
				h.surveyDenied(c.Dir)
			}
		}
		// Read the delegates again even if no holder was found. The holder may have applied its
		// queue and returned its lease between the two reads above. The reader is new, because the
		// namespace may have moved to another group during the recall.
		delegates = namespace.GetDelegates(h.router.Applied(ctx, ids.Namespace))
	}
	return max(since, delegates.Ended), index.Outcome(ctx, err)
}
