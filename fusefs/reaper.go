package fusefs

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// reaper deletes orphans: inodes that are unlinked but may still be open on some node (U9). Each
// node's reaper releases the orphans that are not open locally. Once all nodes have done so, the
// last one drops the contents. Work interrupted by a crash is found again in the list of orphans.
type reaper struct {
	store clusterStore
	ops   *submitter
	nodes *nodeTable
	log   *throttledLog
	prune func(inos []ids.Ino) // asks the kernel to evict unused inodes

	wake chan struct{}

	mu     sync.Mutex
	shards map[ids.Subgroup]struct{} // shards that may have garbage to purge
	held   map[ids.Ino]struct{}      // orphans that are open here or referenced by the kernel

	// Accessed only by run.
	firstSeen map[ids.Ino]sighting
}

// sighting records when the reaper first saw an orphan.
type sighting struct {
	at         time.Time
	lastCreate uint64 // nodeTable.newestCreate at that time
}

const (
	reapDelay         = 250 * time.Millisecond // batches rm -r into a few operations per shard
	reapMaxDelay      = 2 * time.Second        // longest wait for idleness; rm -r is 10% faster undisturbed
	reapBackoffFactor = 40                     // ratio of the delay after a round to its duration
	reapMaxBackoff    = 5 * time.Second        // upper bound on that delay
	reapPeriod        = 30 * time.Second       // periodic round, for work that other nodes left
	// maxKernelHold is how long a kernel reference alone, such as a shell's working directory,
	// delays the release of an orphan.
	maxKernelHold = time.Minute
	reapBatch     = 4096
	// maxParallelDrops is the number of shards in which contents are dropped concurrently.
	maxParallelDrops = 16
	// pruneBatch keeps the message to the kernel small.
	pruneBatch = 256
)

func newReaper(store clusterStore, ops *submitter, nodes *nodeTable, log *throttledLog) *reaper {
	return &reaper{
		store: store, ops: ops, nodes: nodes, log: log, prune: func([]ids.Ino) {},
		wake: make(chan struct{}, 1), shards: map[ids.Subgroup]struct{}{}, firstSeen: map[ids.Ino]sighting{},
	}
}

// trackCreate keeps the reaper from releasing a file that is being created and opened, until the
// returned function is called (U9).
func (r *reaper) trackCreate() (done func()) {
	end := r.nodes.trackCreate()
	return func() {
		if end() {
			r.poke()
		}
	}
}

// poke schedules a round. It never blocks.
func (r *reaper) poke() {
	poke(r.wake)
}

// onUnused schedules a round if ino is a held orphan. It is called when a handle is closed or the
// kernel forgets the inode.
func (r *reaper) onUnused(ino ids.Ino) {
	r.mu.Lock()
	_, held := r.held[ino]
	r.mu.Unlock()
	if held {
		r.poke()
	}
}

// schedulePurge schedules the deletion of a shard's garbage.
func (r *reaper) schedulePurge(sub ids.Subgroup) {
	r.mu.Lock()
	r.shards[sub] = struct{}{}
	r.mu.Unlock()
	r.poke()
}

// run performs rounds until ctx ends.
func (r *reaper) run(ctx context.Context) {
	for sub := range r.store.DataShards() { // an earlier incarnation may have left garbage
		r.schedulePurge(ids.Subgroup(sub + 1))
	}
	tick := time.NewTicker(reapPeriod)
	defer tick.Stop()
	delay := reapDelay
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.wake:
		case <-tick.C:
		}
		if !r.awaitIdle(ctx, delay) {
			return
		}
		began := time.Now()
		if err := r.reap(ctx); err != nil && ctx.Err() == nil {
			r.log.warn("failed to delete removed files; will retry", "error", err)
		}
		r.purgeGarbage(ctx)
		delay = min(max(reapDelay, reapBackoffFactor*time.Since(began)), reapMaxBackoff)
	}
}

// awaitIdle waits until the reaper has not been poked for reapDelay, or reapMaxDelay has passed,
// but no less than least. It returns false if ctx ends first.
func (r *reaper) awaitIdle(ctx context.Context, least time.Duration) bool {
	tick := time.NewTicker(reapDelay)
	defer tick.Stop()
	for waited := reapDelay; ; waited += reapDelay {
		select {
		case <-ctx.Done():
			return false
		case <-tick.C:
		}
		busy := false
		select {
		case <-r.wake:
			busy = true
		default:
		}
		if waited >= least && (!busy || waited >= reapMaxDelay) {
			return true
		}
	}
}

// reap releases the orphans that are not open here, and drops those that all nodes have released.
func (r *reaper) reap(ctx context.Context) error {
	state := r.store.Applied(ids.Namespace) // the next round finds newer orphans
	self, members := r.store.Self(), r.store.Members()
	first := len(members) > 0 && members[0] == self // the first member finishes abandoned work
	seen := map[ids.Ino]sighting{}
	var release, held []ids.Ino
	var left []namespace.Gone
	namespace.Orphans(state, 0, func(ino ids.Ino, o namespace.Orphan) bool {
		since, known := r.firstSeen[ino]
		if !known {
			// per orphan: the state advances during the scan
			since = sighting{at: time.Now(), lastCreate: r.nodes.newestCreate()}
		}
		seen[ino] = since
		old := time.Since(since.at) > maxKernelHold
		switch {
		case o.Gone && first && known:
			left = append(left, namespace.Gone{Ino: ino, Type: namespace.Regular})
		case o.Gone:
		case !slices.Contains(o.Released, self):
			if r.nodes.release(ino, since.lastCreate, old) {
				release = append(release, ino)
			} else {
				held = append(held, ino)
			}
		case first && containsAll(o.Released, members):
			release = append(release, ino) // a member that had it open has left the view
		}
		return true
	})
	r.firstSeen = seen
	release = append(release, r.hold(held)...)
	r.nodes.prune(func(ino ids.Ino) bool { _, ok := seen[ino]; return ok })
	for batch := range slices.Chunk(release, reapBatch) {
		op := namespace.Release{Node: self, Members: members, Inos: batch}
		res, err := r.ops.do(ctx, ids.Namespace, op.Encode())
		if err != nil {
			return err
		}
		released, err := namespace.DecodeReleaseResult(res.Body)
		if err != nil {
			return err
		}
		left = append(left, released.Gone...)
	}
	return r.drop(ctx, left)
}

// hold records the orphans that are in use here, for onUnused, and asks the kernel to evict those
// that it merely caches. It returns the orphans that became unused before they were recorded.
func (r *reaper) hold(inos []ids.Ino) (closed []ids.Ino) {
	held := make(map[ids.Ino]struct{}, len(inos))
	for _, ino := range inos {
		held[ino] = struct{}{}
	}
	r.mu.Lock()
	r.held = held
	r.mu.Unlock()
	var inUse []ids.Ino
	for _, ino := range inos {
		if r.nodes.release(ino, r.firstSeen[ino].lastCreate, false) {
			closed = append(closed, ino)
		} else {
			inUse = append(inUse, ino)
		}
	}
	for batch := range slices.Chunk(inUse, pruneBatch) {
		r.prune(batch)
	}
	return closed
}

func containsAll(released, members []ids.NodeID) bool {
	for _, m := range members {
		if !slices.Contains(released, m) {
			return false
		}
	}
	return true
}

// drop deletes the contents of fully released files. That takes many small operations across the
// shards, so it runs a bounded number concurrently: one at a time is slow, and all at once would
// delay other operations.
func (r *reaper) drop(ctx context.Context, all []namespace.Gone) error {
	shards := map[ids.Subgroup][]ids.Ino{}
	for _, g := range all {
		if g.Type == namespace.Regular {
			sub := r.store.DataShard(g.Ino)
			shards[sub] = append(shards[sub], g.Ino)
		}
	}
	var dropped []ids.Ino
	for subs := range slices.Chunk(slices.Collect(maps.Keys(shards)), maxParallelDrops) {
		var calls []Call
		for _, sub := range subs {
			for batch := range slices.Chunk(shards[sub], reapBatch) {
				call, err := r.ops.submit(ctx, sub, objects.Drop{Inos: batch}.Encode())
				if err != nil {
					return err
				}
				calls = append(calls, call)
			}
			dropped = append(dropped, shards[sub]...)
		}
		for _, call := range calls {
			if res, err := await(ctx, call); err != nil {
				return err
			} else if res.Kind != errs.OK {
				return res.Kind
			}
		}
	}
	for batch := range slices.Chunk(dropped, reapBatch) {
		if _, err := r.ops.do(ctx, ids.Namespace, namespace.Dropped{Inos: batch}.Encode()); err != nil {
			return err
		}
	}
	for sub := range shards {
		r.schedulePurge(sub)
	}
	return nil
}

// purgeGarbage deletes the index rows left by large files that were truncated or dropped.
func (r *reaper) purgeGarbage(ctx context.Context) {
	r.mu.Lock()
	shards := r.shards
	r.shards = map[ids.Subgroup]struct{}{}
	r.mu.Unlock()
	for sub := range shards {
		for more := objects.HasGarbage(r.store.Applied(sub)); more && ctx.Err() == nil; {
			res, err := r.ops.do(ctx, sub, objects.Purge{}.Encode())
			if err != nil {
				return
			}
			more, _ = objects.DecodeMore(res.Body)
		}
	}
}
