package vfs

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// reaper deletes orphans: inodes that are unlinked but may still be open on some mount (U9). The
// namespace lists the orphans, but does not know which files are open. So a deletion has three
// steps:
//
//   - Each mount's reaper releases the orphans that are not open on that mount. A release is a
//     promise never to open the orphan again.
//   - Once all of Store.Members have released an orphan, the first member drops the contents from
//     the data shard. The first member is a node, because the IDs of clients follow those of nodes.
//     A client could not finish the work: only nodes may submit namespace.Dropped.
//   - That member then removes the orphan from the list. Until then, a later round finds any work
//     that a crash has interrupted.
//
// A node does this work even if its mount is read-only, or if it has no mount (RunUnmounted). The
// other nodes leave the deletions to the first member, so the cluster would otherwise free no space.
//
// A mount that has long been absent must not keep all space from being freed. It is awaited only
// for the files that it has unlinked itself, such as temporary files that it may still have open.
//
// A remote namespace does not report new orphans, so the reaper polls. The reaper also prunes
// garbage, the index rows of truncated and dropped files, but only in local shards.
type reaper struct {
	store        Store
	groupTimeout time.Duration // Config.GroupTimeout
	ops          *submitter
	files        *openFiles
	log          *slog.Logger

	wake chan struct{}

	mu     sync.Mutex
	shards map[ids.Subgroup]struct{} // shards that may have garbage to prune

	round     sync.Mutex // held during a round, and guards the fields below
	firstSeen map[ids.Ino]sighting
	postponed bool // the round has skipped an unavailable group
}

// sighting records when the reaper first saw an orphan.
type sighting struct {
	at         time.Time
	lastCreate uint64 // openFiles.newestCreate at that time
}

const (
	reapDelay         = 250 * time.Millisecond // batches rm -r into a few operations per shard
	reapMaxDelay      = 2 * time.Second        // longest wait before a round; rm -r is 10% faster undisturbed
	reapBackoffFactor = 40                     // ratio of the delay after a round to its duration
	reapPeriod        = 30 * time.Second       // periodic round, for work that other nodes left
	reapPollInterval  = time.Second            // between rounds, for a remote namespace or postponed work
	// maxKernelHold is how long a kernel reference alone, such as a shell's working directory,
	// delays the release of an orphan.
	maxKernelHold = time.Minute
	// reapBatch is the number of inodes in one operation. It is small because all other operations
	// wait while a replica applies the batch.
	reapBatch = 256
	// rangeBatch is the number of reserved ranges that dropUnused handles in one round. Each range
	// may have thousands of inode numbers.
	rangeBatch = 64
	// maxParallelDrops is the number of shards in which contents are dropped concurrently.
	maxParallelDrops = 16
	// evictBatch keeps the message to the kernel small.
	evictBatch = 256
)

func newReaper(cfg *Config, ops *submitter, files *openFiles, wake chan struct{}, log *slog.Logger) *reaper {
	return &reaper{
		store: cfg.Store, groupTimeout: cfg.GroupTimeout, ops: ops, files: files, log: log,
		wake: wake, shards: map[ids.Subgroup]struct{}{}, firstSeen: map[ids.Ino]sighting{},
	}
}

// poke schedules a round. It never blocks.
func (r *reaper) poke() {
	tasks.Poke(r.wake)
}

// schedulePrune schedules the deletion of a shard's garbage, unless the shard is remote.
func (r *reaper) schedulePrune(sub ids.Subgroup) {
	if IsRemote(r.store, sub) {
		return
	}
	r.mu.Lock()
	r.shards[sub] = struct{}{}
	r.mu.Unlock()
	r.poke()
}

// run performs rounds until ctx ends.
func (r *reaper) run(ctx context.Context) {
	ctx = AsBackground(ctx)
	r.pruneLocalShards()
	r.poke()
	tick := time.NewTicker(reapPeriod)
	defer tick.Stop()
	delay := reapDelay
	postponed := false
	for {
		var poll <-chan time.Time
		if postponed || IsRemote(r.store, ids.Namespace) {
			poll = time.After(tasks.Aligned(reapPollInterval))
		}
		select {
		case <-ctx.Done():
			return
		case <-r.wake:
		case <-poll:
		case <-tick.C:
			r.pruneLocalShards()
		}
		if !r.awaitIdle(ctx, delay) {
			return
		}
		began := time.Now()
		postponed = r.runRound(ctx)
		delay = min(max(reapDelay, reapBackoffFactor*time.Since(began)), reapMaxDelay)
	}
}

// runRound does one round, and reports whether it has skipped an unavailable group.
func (r *reaper) runRound(ctx context.Context) (postponed bool) {
	r.round.Lock()
	defer r.round.Unlock()
	r.postponed = false
	if err := r.reap(ctx); err != nil && ctx.Err() == nil {
		r.log.Warn("failed to delete removed files; will retry", "error", err)
	}
	r.pruneGarbage(ctx)
	return r.postponed
}

// pruneLocalShards schedules the deletion of garbage that a crashed mount has left in the shards of
// which this node has a replica.
func (r *reaper) pruneLocalShards() {
	for _, sub := range DataShards(r.store) {
		r.schedulePrune(sub)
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
	orphans, err := index.ReadValue(ctx, r.listOrphans)
	if err != nil {
		return err
	}
	// Take the number after the scan. A create that begins during the scan may have made one of
	// these orphans.
	lastCreate := r.files.newestCreate()
	self := r.store.Self()
	members := r.store.Members()
	absent := slices.DeleteFunc(slices.Clone(r.store.Absent()), func(n ids.NodeID) bool {
		return slices.Contains(members, n)
	})
	awaited := func(inos ...ids.Ino) ([]ids.NodeID, error) {
		if len(absent) == 0 {
			return members, nil
		}
		return index.ReadValue(ctx, func(ctx index.Scope) []ids.NodeID {
			return namespace.WithAbsentUnlinkers(r.store.Applied(ctx, ids.Namespace), inos, members, absent)
		})
	}
	first := len(members) > 0 && members[0] == self // the first member finishes abandoned work
	seen := map[ids.Ino]sighting{}
	var release, held []ids.Ino
	var left []namespace.Gone
	var ranges []orphan
	for _, o := range orphans {
		ino := o.ino
		since, known := r.firstSeen[ino]
		if !known {
			since = sighting{at: time.Now(), lastCreate: lastCreate}
		}
		seen[ino] = since
		old := time.Since(since.at) > maxKernelHold
		switch {
		case o.Reserved > 0 && known:
			ranges = append(ranges, o)
		case o.Gone && first && known:
			left = append(left, namespace.Gone{Ino: ino, Type: namespace.Regular})
		case o.Gone:
		case !slices.Contains(o.Released, self):
			if r.files.release(ino, since.lastCreate, old) {
				release = append(release, ino)
			} else {
				held = append(held, ino)
			}
		case first && containsAll(o.Released, members):
			if all, err := awaited(ino); err == nil && containsAll(o.Released, all) {
				// The orphan was waiting for a mount that is no longer a member. A new Release
				// tells the namespace who the members are now.
				release = append(release, ino)
			}
		}
	}
	r.firstSeen = seen
	release = append(release, r.hold(held)...)
	r.files.prune(func(ino ids.Ino) bool {
		_, ok := seen[ino]
		return ok
	})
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
	if !first {
		return nil
	}
	return errors.Join(r.drop(ctx, left), r.dropUnused(ctx, ranges))
}

// dropUnused deletes contents that never got an inode. A mount that queues creations takes their
// inode numbers from a reserved range, and stores the files' contents before their names. If the
// mount dies in between, only the range leads to those contents.
func (r *reaper) dropUnused(ctx context.Context, ranges []orphan) error {
	var unused, ends []ids.Ino
	ranges = ranges[:min(len(ranges), rangeBatch)] // the operation of forget wakes the reaper for the rest
	err := index.Read(ctx, func(ctx index.Scope) error {
		for _, o := range ranges {
			unused = append(unused, o.Unused(r.store.Applied(ctx, ids.Namespace), o.ino)...)
			ends = append(ends, o.ino)
		}
		return nil
	})
	if err == nil {
		_, err = r.dropContents(ctx, unused)
	}
	if err != nil {
		return err
	}
	return r.forget(ctx, ends)
}

// orphan is an entry in the list of orphans.
type orphan struct {
	ino ids.Ino
	namespace.Orphan
}

// listOrphans returns the orphans in the applied state. That state may lag, but a later round finds
// the newer orphans.
func (r *reaper) listOrphans(ctx index.Scope) (all []orphan) {
	namespace.Orphans(r.store.Applied(ctx, ids.Namespace), 0, func(ino ids.Ino, o namespace.Orphan) bool {
		all = append(all, orphan{ino, o})
		return true
	})
	return all
}

// hold records the orphans that are in use here, and asks the kernel to evict the orphans that it
// merely caches. An orphan that was closed just before it was recorded has not woken the reaper. So
// hold tries once more to release each orphan, and returns the orphans that it has released.
func (r *reaper) hold(inos []ids.Ino) (closed []ids.Ino) {
	r.files.hold(inos)
	var inUse []ids.Ino
	for _, ino := range inos {
		if r.files.release(ino, r.firstSeen[ino].lastCreate, false) {
			closed = append(closed, ino)
		} else {
			inUse = append(inUse, ino)
		}
	}
	for batch := range slices.Chunk(inUse, evictBatch) {
		r.files.kernel.Evict(batch)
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
func (r *reaper) drop(ctx context.Context, all []namespace.Gone) error {
	var files []ids.Ino
	for _, g := range all {
		if g.Type == namespace.Regular {
			files = append(files, g.Ino)
		}
	}
	dropped, err := r.dropContents(ctx, files)
	return cmp.Or(r.forget(ctx, dropped), err)
}

// dropContents deletes the contents of files, group by group, and returns the files for which it
// has succeeded. If a group fails, dropContents goes on with the other groups, and also returns the
// error.
func (r *reaper) dropContents(ctx context.Context, files []ids.Ino) (dropped []ids.Ino, err error) {
	shards := map[ids.Subgroup][]ids.Ino{}
	for _, ino := range files {
		sub := r.store.DataShard(ino)
		shards[sub] = append(shards[sub], ino)
	}
	for _, subs := range ByGroup(r.store, slices.Collect(maps.Keys(shards))) {
		if failure := r.dropIn(ctx, subs, shards); failure != nil {
			err = failure
			r.postponed = true
			continue
		}
		for _, sub := range subs {
			dropped = append(dropped, shards[sub]...)
			r.schedulePrune(sub)
		}
	}
	return dropped, err
}

// forget removes the orphan records of dropped files.
func (r *reaper) forget(ctx context.Context, dropped []ids.Ino) error {
	for batch := range slices.Chunk(dropped, reapBatch) {
		if _, err := r.ops.do(ctx, ids.Namespace, namespace.Dropped{Inos: batch}.Encode()); err != nil {
			return err
		}
	}
	return nil
}

// dropIn deletes the contents of files in some shards. That takes many small operations, so it runs
// a bounded number concurrently: one at a time is slow, and all at once would delay other
// operations.
func (r *reaper) dropIn(ctx context.Context, subs []ids.Subgroup, files map[ids.Subgroup][]ids.Ino) error {
	type drop struct {
		sub     ids.Subgroup
		call    Call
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
			res, err := Await(ctx, drops[i].call)
			if err != nil {
				return err
			} else if res.Kind != errs.OK {
				return res.Kind
			}
			drops[i].version = res.Version
		}
	}
	// The drops must be durable before the namespace forgets the files. Otherwise a crash of this
	// group could bring back contents that nothing would ever delete. A colocated shard shares the
	// namespace's log, which keeps that order by itself.
	for _, d := range drops {
		if r.store.Colocated(d.sub) {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, r.groupTimeout)
		err := r.ops.store.SyncOwner(limited, d.sub, d.version)
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// submit submits an operation to a data shard. If the shard's group is unavailable, it fails after
// a timeout and schedules another round, so that the other groups get their turn.
func (r *reaper) submit(ctx context.Context, sub ids.Subgroup, op []byte) (Call, error) {
	ctx, cancel := context.WithTimeout(ctx, r.groupTimeout)
	defer cancel()
	call, err := r.ops.submit(ctx, sub, op, nil, SubmitOptions{})
	r.postponed = r.postponed || err != nil
	return call, err
}

// pruneGarbage deletes the index rows left by large files that were truncated or dropped.
func (r *reaper) pruneGarbage(ctx context.Context) {
	r.mu.Lock()
	shards := r.shards
	r.shards = map[ids.Subgroup]struct{}{}
	r.mu.Unlock()
	// The mount of a backup has local shards, but is no member and cannot change them.
	if !slices.Contains(r.store.Members(), r.store.Self()) {
		return
	}
	for _, subs := range ByGroup(r.store, slices.Collect(maps.Keys(shards))) {
		for len(subs) > 0 && r.prune(ctx, subs[0]) {
			subs = subs[1:]
		}
		r.mu.Lock()
		for _, sub := range subs {
			r.shards[sub] = struct{}{}
		}
		r.mu.Unlock()
	}
}

// prune deletes the garbage of a local shard, and reports whether it could.
func (r *reaper) prune(ctx context.Context, sub ids.Subgroup) bool {
	if IsRemote(r.store, sub) {
		return true
	}
	more, err := index.ReadValue(ctx, func(ctx index.Scope) bool {
		return contents.HasGarbage(r.store.Applied(ctx, sub))
	})
	for more {
		call, err := r.submit(ctx, sub, contents.Prune{Limit: contents.StepLimit}.Encode())
		if err != nil {
			return false
		}
		res, err := Await(ctx, call)
		if err != nil || res.Kind != errs.OK {
			return false
		}
		more, _ = contents.DecodeMore(res.Body)
	}
	return err == nil
}

// Reap does now what Run does shortly after files are removed: it releases the orphans that are not open
// here, and deletes those that all nodes have released.
func (fs *FS) Reap(ctx context.Context) error {
	fs.reaper.round.Lock()
	defer fs.reaper.round.Unlock()
	return fs.reaper.reap(ctx)
}
