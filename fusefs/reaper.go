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

// reaper finishes off what was removed (U9). An inode without a name lives on while somebody has it open. When this
// node has not, the reaper releases it; when all nodes have released it, it is gone, and the one whose release
// was the last drops the contents. Whatever is left over after a crash is found again among the orphans.
type reaper struct {
	f    *filesystem
	wake chan struct{}

	mu     sync.Mutex
	shards map[ids.Subgroup]struct{} // which may have garbage
	held   map[ids.Ino]struct{}      // orphans that are open here, or that the kernel knows

	// Used by run alone.
	firstSeen map[ids.Ino]sighting
}

// sighting is when an orphan was seen first.
type sighting struct {
	at         time.Time
	lastCreate uint64 // the last request that made a file until then
}

const (
	reapDelay         = 250 * time.Millisecond // so that rm -r is a few operations for each shard, not thousands
	reapMaxDelay      = 2 * time.Second        // so long it waits for a lull: rm -r takes a tenth less time if nothing is cleaned up meanwhile
	reapBackoffFactor = 40                     // how much longer than a round took until the next: while much is removed there are few rounds
	reapMaxBackoff    = 5 * time.Second        // at most, between two rounds if there is something to do
	reapPeriod        = 30 * time.Second       // to find what others left
	// holdKnown is how long an orphan is held only because the kernel still knows it though it was asked to forget
	// it, for example as the working directory of a shell.
	maxKernelHold = time.Minute
	reapBatch     = 4096
	// dropsAtOnce is in how many shards contents are dropped at the same time.
	maxParallelDrops = 16
	// pruneBatch keeps the message to the kernel small.
	pruneBatch = 256
)

func newReaper(f *filesystem) *reaper {
	return &reaper{f: f, wake: make(chan struct{}, 1), shards: map[ids.Subgroup]struct{}{}, firstSeen: map[ids.Ino]sighting{}}
}

// poke has the reaper look for orphans soon. It never blocks.
func (r *reaper) poke() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// letGo is told when a handle of an inode is closed, and when the kernel has forgotten an inode.
func (r *reaper) onUnused(ino ids.Ino) {
	r.mu.Lock()
	_, held := r.held[ino]
	r.mu.Unlock()
	if held {
		r.poke()
	}
}

// purge has garbage in a shard deleted.
func (r *reaper) schedulePurge(sub ids.Subgroup) {
	r.mu.Lock()
	r.shards[sub] = struct{}{}
	r.mu.Unlock()
	r.poke()
}

// run works until the mount is gone.
func (r *reaper) run(ctx context.Context) {
	for sub := range r.f.store.DataShards() { // whatever an earlier life has left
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
			r.f.throttled.warn("removed files could not be cleaned up; this is tried again", "error", err)
		}
		r.purgeGarbage(ctx)
		delay = min(max(reapDelay, reapBackoffFactor*time.Since(began)), reapMaxBackoff)
	}
}

// lull waits until nothing was changed for reapDelay: at least for a certain time, and not much longer than reapLate. It returns false
// if ctx ends before.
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

// reap releases the orphans that are not open here and finishes off those that are gone.
func (r *reaper) reap(ctx context.Context) error {
	state := r.f.store.Applied(ids.Namespace) // what is newer is found next time
	self, members := r.f.store.Self(), r.f.store.Members()
	first := len(members) > 0 && members[0] == self // does what one member must do
	seen := map[ids.Ino]sighting{}
	var release, held []ids.Ino
	var left []namespace.Gone
	namespace.Orphans(state, 0, func(ino ids.Ino, o namespace.Orphan) bool {
		since, known := r.firstSeen[ino]
		if !known {
			since = sighting{at: time.Now(), lastCreate: r.f.nodes.newestCreate()} // asked now: the state goes on while it is scanned
		}
		seen[ino] = since
		old := time.Since(since.at) > maxKernelHold
		switch {
		case o.Gone && first && known:
			left = append(left, namespace.Gone{Ino: ino, Type: namespace.Regular})
		case o.Gone:
		case !slices.Contains(o.Released, self):
			if r.f.nodes.release(ino, since.lastCreate, old) {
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
	r.f.nodes.prune(func(ino ids.Ino) bool { _, ok := seen[ino]; return ok })
	for batch := range slices.Chunk(release, reapBatch) {
		op := namespace.Release{Node: self, Members: members, Inos: batch}
		res, err := r.f.do(ctx, ids.Namespace, op.Encode())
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

// hold notes which orphans are in use here, so that the end of it wakes the reaper, and asks the kernel to forget
// those that it only keeps in case. It returns those that were let go before that was noted.
func (r *reaper) hold(inos []ids.Ino) (closed []ids.Ino) {
	held := make(map[ids.Ino]struct{}, len(inos))
	for _, ino := range inos {
		held[ino] = struct{}{}
	}
	r.mu.Lock()
	r.held = held
	r.mu.Unlock()
	var kept []ids.Ino
	for _, ino := range inos {
		if r.f.nodes.release(ino, r.firstSeen[ino].lastCreate, false) {
			closed = append(closed, ino)
		} else {
			kept = append(kept, ino)
		}
	}
	for batch := range slices.Chunk(kept, pruneBatch) {
		r.f.prune(batch)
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

// drop deletes the contents of files that are gone. They are spread over the shards, so there are many small operations:
// some are under way at a time, as one after the other would take long, and all at once would hold up everybody else's.
func (r *reaper) drop(ctx context.Context, all []namespace.Gone) error {
	shards := map[ids.Subgroup][]ids.Ino{}
	for _, g := range all {
		if g.Type == namespace.Regular {
			sub := r.f.store.DataShard(g.Ino)
			shards[sub] = append(shards[sub], g.Ino)
		}
	}
	var dropped []ids.Ino
	for subs := range slices.Chunk(slices.Collect(maps.Keys(shards)), maxParallelDrops) {
		var calls []Call
		for _, sub := range subs {
			for batch := range slices.Chunk(shards[sub], reapBatch) {
				call, err := r.f.submit(ctx, sub, objects.Drop{Inos: batch}.Encode())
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
		if _, err := r.f.do(ctx, ids.Namespace, namespace.Dropped{Inos: batch}.Encode()); err != nil {
			return err
		}
	}
	for sub := range shards {
		r.schedulePurge(sub)
	}
	return nil
}

// sweep deletes what large files that were emptied or dropped have left in the index.
func (r *reaper) purgeGarbage(ctx context.Context) {
	r.mu.Lock()
	shards := r.shards
	r.shards = map[ids.Subgroup]struct{}{}
	r.mu.Unlock()
	for sub := range shards {
		for more := objects.Garbage(r.f.store.Applied(sub)); more && ctx.Err() == nil; {
			res, err := r.f.do(ctx, sub, objects.Purge{}.Encode())
			if err != nil {
				return
			}
			more, _ = objects.DecodeMore(res.Body)
		}
	}
}
