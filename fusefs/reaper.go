package fusefs

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// reaper deletes orphans: inodes that are unlinked but may still be open on some node (U9). Each
// node's reaper releases the orphans that are not open locally. Once all nodes have done so, the
// last one drops the contents. Work interrupted by a crash is found again in the list of orphans.
// A mount that has long been absent is awaited only for the files that it unlinked itself.
//
// Unless the Store is Local, dropping is left to the first member, so clients never do it. A remote
// namespace does not report new orphans, so the reaper polls it. The garbage of a remote shard is
// left to its replicas.
type reaper struct {
	store        vfs.Store
	readOnly     bool          // Config.ReadOnly
	groupTimeout time.Duration // Config.groupTimeout
	ops          *submitter
	nodes        *nodeTable
	log          *slog.Logger
	prune        func(inos []ids.Ino) // asks the kernel to evict unused inodes

	wake chan struct{}

	mu     sync.Mutex
	shards map[ids.Subgroup]struct{} // shards that may have garbage to purge
	held   map[ids.Ino]struct{}      // orphans that are open here or referenced by the kernel

	// Accessed only by run.
	firstSeen map[ids.Ino]sighting
	postponed bool // the last round skipped an unavailable group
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
	reapPollInterval  = time.Second            // between rounds, for a remote namespace or postponed work
	// maxKernelHold is how long a kernel reference alone, such as a shell's working directory,
	// delays the release of an orphan.
	maxKernelHold = time.Minute
	// reapBatch is the number of inodes in one operation, for which all other callers wait.
	reapBatch = 256
	// maxParallelDrops is the number of shards in which contents are dropped concurrently.
	maxParallelDrops = 16
	// pruneBatch keeps the message to the kernel small.
	pruneBatch = 256
)

func newReaper(store vfs.Store, ops *submitter, nodes *nodeTable, log *slog.Logger) *reaper {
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
	vfs.Poke(r.wake)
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

// schedulePurge schedules the deletion of a shard's garbage, unless the shard is remote.
func (r *reaper) schedulePurge(sub ids.Subgroup) {
	if vfs.IsRemote(r.store, sub) {
		return
	}
	r.mu.Lock()
	r.shards[sub] = struct{}{}
	r.mu.Unlock()
	r.poke()
}

// run performs rounds until ctx ends.
func (r *reaper) run(ctx context.Context) {
	ctx = vfs.AsBackground(ctx)
	r.purgeLocalShards()
	r.poke()
	tick := time.NewTicker(reapPeriod)
	defer tick.Stop()
	delay := reapDelay
	for {
		var poll <-chan time.Time
		if r.postponed || vfs.IsRemote(r.store, ids.Namespace) {
			poll = time.After(reapPollInterval - reapDelay)
		}
		select {
		case <-ctx.Done():
			return
		case <-r.wake:
		case <-poll:
		case <-tick.C:
			r.purgeLocalShards()
		}
		if !r.awaitIdle(ctx, delay) {
			return
		}
		r.postponed = false
		began := time.Now()
		if err := r.reap(ctx); err != nil && ctx.Err() == nil {
			r.log.Warn("failed to delete removed files; will retry", "error", err)
		}
		r.purgeGarbage(ctx)
		delay = min(max(reapDelay, reapBackoffFactor*time.Since(began)), reapMaxBackoff)
	}
}

// purgeLocalShards schedules the deletion of garbage that a crashed mount has left in the shards of
// which this node has a replica.
func (r *reaper) purgeLocalShards() {
	for _, sub := range vfs.DataShards(r.store) {
		r.schedulePurge(sub)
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
	orphans, err := vfs.FetchAny(ctx, r.store, r.listOrphans)
	if err != nil {
		return err
	}
	lastCreate := r.nodes.newestCreate() // after the scan, during which the state advances
	self, members := r.store.Self(), r.store.Members()
	absent := slices.DeleteFunc(slices.Clone(r.store.Absent()), func(n ids.NodeID) bool {
		return slices.Contains(members, n)
	})
	awaited := func(inos ...ids.Ino) ([]ids.NodeID, error) {
		if len(absent) == 0 {
			return members, nil
		}
		return vfs.FetchAny(ctx, r.store, func() []ids.NodeID {
			return namespace.WithKeepers(r.store.Applied(ids.Namespace), inos, members, absent)
		})
	}
	first := len(members) > 0 && members[0] == self // the first member finishes abandoned work
	seen := map[ids.Ino]sighting{}
	var release, held []ids.Ino
	var left []namespace.Gone
	for _, o := range orphans {
		ino := o.ino
		since, known := r.firstSeen[ino]
		if !known {
			since = sighting{at: time.Now(), lastCreate: lastCreate}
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
			if all, err := awaited(ino); err == nil && containsAll(o.Released, all) {
				release = append(release, ino) // a member that had it open has left the view
			}
		}
	}
	r.firstSeen = seen
	release = append(release, r.hold(held)...)
	r.nodes.prune(func(ino ids.Ino) bool { _, ok := seen[ino]; return ok })
	for batch := range slices.Chunk(release, reapBatch) {
		all, err := awaited(batch...)
		if err != nil {
			return err
		}
		op := namespace.Release{Node: self, Members: all, Inos: batch}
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
	if r.readOnly || !first && !r.store.Local() {
		return nil
	}
	return r.drop(ctx, left)
}

// orphan is an entry in the list of orphans.
type orphan struct {
	ino ids.Ino
	namespace.Orphan
}

// listOrphans returns the orphans in the applied state. The next round finds newer ones.
func (r *reaper) listOrphans() (all []orphan) {
	namespace.Orphans(r.store.Applied(ids.Namespace), 0, func(ino ids.Ino, o namespace.Orphan) bool {
		all = append(all, orphan{ino, o})
		return true
	})
	return all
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

// drop deletes the contents of fully released files, in the groups that are available.
func (r *reaper) drop(ctx context.Context, all []namespace.Gone) (err error) {
	shards := map[ids.Subgroup][]ids.Ino{}
	for _, g := range all {
		if g.Type == namespace.Regular {
			sub := r.store.DataShard(g.Ino)
			shards[sub] = append(shards[sub], g.Ino)
		}
	}
	var dropped []ids.Ino
	for _, subs := range vfs.ByGroup(r.store, slices.Collect(maps.Keys(shards))) {
		if failure := r.dropIn(ctx, subs, shards); failure != nil {
			err, r.postponed = failure, r.postponed || !r.store.Local()
			continue
		}
		for _, sub := range subs {
			dropped = append(dropped, shards[sub]...)
			r.schedulePurge(sub)
		}
	}
	for batch := range slices.Chunk(dropped, reapBatch) {
		if _, err := r.ops.do(ctx, ids.Namespace, namespace.Dropped{Inos: batch}.Encode()); err != nil {
			return err
		}
	}
	return err
}

// dropIn deletes the contents of files in some shards. That takes many small operations, so it runs
// a bounded number concurrently: one at a time is slow, and all at once would delay other
// operations.
func (r *reaper) dropIn(ctx context.Context, subs []ids.Subgroup, files map[ids.Subgroup][]ids.Ino) error {
	type drop struct {
		sub     ids.Subgroup
		call    vfs.Call
		version ids.Version
	}
	var drops []drop
	for subs := range slices.Chunk(subs, maxParallelDrops) {
		first := len(drops)
		for _, sub := range subs {
			for batch := range slices.Chunk(files[sub], reapBatch) {
				call, err := r.submit(ctx, sub, contents.Drop{Inos: batch}.Encode())
				if err != nil {
					return err
				}
				drops = append(drops, drop{sub: sub, call: call})
			}
		}
		for i := first; i < len(drops); i++ {
			res, err := vfs.Await(ctx, drops[i].call)
			if err != nil {
				return err
			} else if res.Kind != errs.OK {
				return res.Kind
			}
			drops[i].version = res.Version
		}
	}
	if r.store.Local() {
		return nil
	}
	// The namespace forgets the files next, and a crash of this group alone must not bring their contents back.
	for _, d := range drops {
		limited, cancel := context.WithTimeout(ctx, r.groupTimeout)
		err := r.ops.store.SyncOwner(limited, d.sub, d.version)
		if cancel(); err != nil {
			return err
		}
	}
	return nil
}

// submit submits an operation to a data shard. If the shard's group is unavailable, it fails after
// a timeout and schedules another round, so that the other groups get their turn.
func (r *reaper) submit(ctx context.Context, sub ids.Subgroup, op []byte) (vfs.Call, error) {
	if r.store.Local() {
		return r.ops.submit(ctx, sub, op)
	}
	ctx, cancel := context.WithTimeout(ctx, r.groupTimeout)
	defer cancel()
	call, err := r.ops.submit(ctx, sub, op)
	r.postponed = r.postponed || err != nil
	return call, err
}

// purgeGarbage deletes the index rows left by large files that were truncated or dropped.
func (r *reaper) purgeGarbage(ctx context.Context) {
	r.mu.Lock()
	shards := r.shards
	r.shards = map[ids.Subgroup]struct{}{}
	r.mu.Unlock()
	if r.readOnly {
		return
	}
	for _, subs := range vfs.ByGroup(r.store, slices.Collect(maps.Keys(shards))) {
		for len(subs) > 0 && r.purge(ctx, subs[0]) {
			subs = subs[1:]
		}
		r.mu.Lock()
		for _, sub := range subs {
			r.shards[sub] = struct{}{}
		}
		r.mu.Unlock()
	}
}

// purge deletes the garbage of a local shard, and reports whether it could.
func (r *reaper) purge(ctx context.Context, sub ids.Subgroup) bool {
	if vfs.IsRemote(r.store, sub) {
		return true
	}
	for more := contents.HasGarbage(r.store.Applied(sub)); more; {
		call, err := r.submit(ctx, sub, contents.Purge{Limit: contents.StepLimit}.Encode())
		if err != nil {
			return false
		}
		res, err := vfs.Await(ctx, call)
		if err != nil || res.Kind != errs.OK {
			return false
		}
		more, _ = contents.DecodeMore(res.Body)
	}
	return true
}
