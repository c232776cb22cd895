package reclaim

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
	"dfs/internal/fs/orphans"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// Store is what a Reaper needs of the cluster. vfs.Store documents the methods.
type Store interface {
	state.Replica
	Format() dataformat.Format
	Self() ids.NodeID
	Members() []ids.NodeID
	Absent() []ids.NodeID
	ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error)
	SyncOwner(ctx context.Context, sub ids.Subgroup, v ids.Version) error
}

// ReaperConfig describes a Reaper. All fields are required.
type ReaperConfig struct {
	Store  Store
	Leases state.Leases
	Users  orphans.Users
	Logger *slog.Logger
	// GroupTimeout is how long the Reaper waits for a group before it skips the group for one round.
	GroupTimeout time.Duration

	// Submit submits an operation.
	Submit func(ctx context.Context, sub ids.Subgroup, op []byte) (state.Call, error)
	// Do is like Submit, and waits for the result. It fails if the operation is refused.
	Do func(ctx context.Context, sub ids.Subgroup, op []byte) (state.Result, error)
	// Evict asks the kernel to drop its references to inodes that it merely caches.
	Evict func([]ids.Ino)
}

// A Reaper deletes orphans (U9 in package vfs). Its rounds drive an orphans.Mount, by which each mount waives
// the orphans that it does not use, and the first of Store.Members deletes their inodes. The first
// member is a node, because the IDs of clients follow those of nodes. Its Reaper does the rest of
// the work:
//
//   - The reaper drops the contents of the deleted files from the data shards.
//   - The reaper then removes the files from the list of orphans. Until then, a later round finds any
//     work that a crash has interrupted.
//
// A node does this work even if its mount is read-only, or if it has no mount (vfs.RunUnmounted). The
// other nodes leave the deletions to the first member, so the cluster would otherwise free no space.
//
// A remote namespace does not report new orphans, so the reaper polls. Only the first member's poll
// takes a round trip: the other mounts read rows that they have cached.
type Reaper struct {
	Mount *orphans.Mount

	cfg   ReaperConfig
	store Store

	scheduler *tasks.Scheduler
	wake      chan struct{}

	round     sync.Mutex       // held during a round, and guards the fields below
	ranges    map[ids.Ino]bool // the records of reserved ranges that the previous round has seen
	postponed bool             // the round has skipped an unavailable group
}

const (
	reapDelay         = 250 * time.Millisecond // batches rm -r into a few operations per shard
	reapMaxDelay      = 2 * time.Second        // longest wait before a round; rm -r is 10% faster undisturbed
	reapBackoffFactor = 40                     // ratio of the delay after a round to its duration
	reapPeriod        = 30 * time.Second       // periodic round, for work that other nodes left
	reapPollInterval  = time.Second            // between rounds, for a remote namespace or postponed work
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

// ReapTime is the time within which a removed file that nobody uses is normally deleted. The reapers
// may need four rounds: to announce a file, to evict it from a kernel, to waive it, and to delete
// it. The first member may have to poll for the first round and for the last. A fifth round is the
// margin for a busy cluster.
const ReapTime = 5*reapMaxDelay + 2*reapPollInterval

// NewReaper returns a Reaper with a new Mount.
func NewReaper(cfg ReaperConfig) *Reaper {
	r := &Reaper{cfg: cfg, store: cfg.Store, scheduler: cfg.Store.Scheduler(), wake: make(chan struct{}, 1)}
	r.Mount = orphans.New(orphans.Config{
		Cluster: reaperCluster{cfg.Store, &r.cfg}, Users: cfg.Users, Wake: r.Poke, Batch: reapBatch,
		Monotonic: r.scheduler.Now,
	})
	return r
}

// reaperCluster implements orphans.Cluster.
type reaperCluster struct {
	Store
	cfg *ReaperConfig
}

func (c reaperCluster) Draft(ctx index.Scope) index.Reader {
	return state.Draft(ctx, c.Store, c.cfg.Leases)
}

func (c reaperCluster) Do(ctx context.Context, op []byte) ([]byte, error) {
	res, err := c.cfg.Do(ctx, ids.Namespace, op)
	return res.Body, err
}

// Poke schedules a round. It never blocks.
func (r *Reaper) Poke() {
	tasks.Poke(r.wake)
}

// Run performs rounds until ctx ends.
func (r *Reaper) Run(ctx context.Context) {
	ctx = state.AsBackground(ctx)
	r.Poke()
	nextPeriod := r.scheduler.Now() + reapPeriod
	delay := reapDelay
	postponed := false
	for {
		wait := max(nextPeriod-r.scheduler.Now(), time.Nanosecond)
		if postponed || state.IsRemote(r.store, ids.Namespace) {
			wait = min(wait, r.scheduler.Aligned(reapPollInterval))
		}
		r.scheduler.Select(ctx, wait, r.wake, nil, nil)
		if now := r.scheduler.Now(); now >= nextPeriod {
			nextPeriod = now + reapPeriod
		}
		if !r.awaitIdle(ctx, delay) {
			return
		}
		began := r.scheduler.Now()
		postponed = r.runRound(ctx)
		delay = min(max(reapDelay, reapBackoffFactor*(r.scheduler.Now()-began)), reapMaxDelay)
	}
}

// runRound does one round, and reports whether it has skipped an unavailable group.
func (r *Reaper) runRound(ctx context.Context) (postponed bool) {
	r.round.Lock()
	defer r.round.Unlock()
	r.postponed = false
	if err := r.reap(ctx); err != nil && ctx.Err() == nil {
		r.cfg.Logger.Warn("failed to delete removed files; will retry", "error", err)
	}
	return r.postponed
}

// awaitIdle waits until the reaper has not been poked for reapDelay, or reapMaxDelay has passed,
// but no less than least. It returns false if ctx ends first.
func (r *Reaper) awaitIdle(ctx context.Context, least time.Duration) bool {
	for waited := reapDelay; ; waited += reapDelay {
		if r.scheduler.Sleep(ctx, reapDelay) != nil {
			return false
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

// reap waives the orphans that are not in use here. On the first member, it also deletes those that
// all mounts have waived.
func (r *Reaper) reap(ctx context.Context) error {
	gone, err := r.Mount.Round(ctx)
	for batch := range slices.Chunk(r.Mount.Kept(), evictBatch) {
		r.cfg.Evict(batch) // the kernel may merely cache them
	}
	if err != nil {
		return err
	}
	var files, ranges []orphans.Record
	seen := map[ids.Ino]bool{}
	for _, o := range gone {
		if o.Reserved == 0 {
			files = append(files, o)
			continue
		}
		seen[o.Ino] = true
		if r.ranges[o.Ino] {
			ranges = append(ranges, o)
		}
	}
	r.ranges = seen
	return errors.Join(r.drop(ctx, files), r.dropUnused(ctx, ranges))
}

// dropUnused deletes contents that never got an inode. A mount that queues creations takes their
// inode numbers from a reserved range, and stores the files' contents before their names. If the
// mount dies in between, only the range leads to those contents.
//
// The contents get no time of unlinking. A file that has been reaped has no inode either, and snapshots may show it.
func (r *Reaper) dropUnused(ctx context.Context, ranges []orphans.Record) error {
	var unused []orphans.Record
	var ends []ids.Ino
	ranges = ranges[:min(len(ranges), rangeBatch)] // the operation of forget wakes the reaper for the rest
	err := index.Read(ctx, func(ctx index.Scope) error {
		for _, o := range ranges {
			for _, ino := range o.Unused(r.store.Applied(ctx, ids.Namespace), o.Ino) {
				unused = append(unused, orphans.Record{Ino: ino})
			}
			ends = append(ends, o.Ino)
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

// drop deletes the contents of files whose inodes are gone, in the groups that are available.
func (r *Reaper) drop(ctx context.Context, files []orphans.Record) error {
	dropped, err := r.dropContents(ctx, files)
	return cmp.Or(r.forget(ctx, dropped), err)
}

// dropContents deletes the contents of files, group by group, and returns the files for which it
// has succeeded. If a group fails, dropContents goes on with the other groups, and also returns the
// error.
func (r *Reaper) dropContents(ctx context.Context, files []orphans.Record) (dropped []ids.Ino, err error) {
	shards := map[ids.Subgroup][]orphans.Record{}
	for _, o := range files {
		sub := r.store.DataShard(o.Ino)
		shards[sub] = append(shards[sub], o)
	}
	for _, subs := range state.ByGroup(r.store, slices.Sorted(maps.Keys(shards))) {
		if failure := r.dropIn(ctx, subs, shards); failure != nil {
			err = failure
			r.postponed = true
			continue
		}
		for _, sub := range subs {
			for _, o := range shards[sub] {
				dropped = append(dropped, o.Ino)
			}
		}
	}
	return dropped, err
}

// forget removes the orphan records of dropped files.
func (r *Reaper) forget(ctx context.Context, dropped []ids.Ino) error {
	for batch := range slices.Chunk(dropped, reapBatch) {
		if _, err := r.cfg.Do(ctx, ids.Namespace, namespace.Dropped{Inos: batch}.Encode()); err != nil {
			return err
		}
	}
	return nil
}

// dropIn deletes the contents of files in some shards. That takes many small operations, so it runs
// a bounded number concurrently: one at a time is slow, and all at once would delay other
// operations.
func (r *Reaper) dropIn(ctx context.Context, subs []ids.Subgroup, files map[ids.Subgroup][]orphans.Record) error {
	type drop struct {
		sub     ids.Subgroup
		call    state.Call
		version ids.Version
	}
	var drops []drop
	for subs := range slices.Chunk(subs, maxParallelDrops) {
		first := len(drops)
		for _, sub := range subs {
			for _, op := range r.dropOps(files[sub]) {
				call, err := r.submit(ctx, sub, op.Encode())
				if err != nil {
					return err
				}
				drops = append(drops, drop{sub: sub, call: call})
			}
		}
		for i := first; i < len(drops); i++ {
			res, err := state.Await(ctx, drops[i].call)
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
		limited, cancel := r.scheduler.WithTimeout(ctx, r.cfg.GroupTimeout)
		err := r.store.SyncOwner(limited, d.sub, d.version)
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// dropOps returns the operations that delete the contents of some files of one shard.
func (r *Reaper) dropOps(files []orphans.Record) (ops []contents.Op) {
	for batch := range slices.Chunk(files, reapBatch) {
		var unlinked contents.Unlinked
		var drop contents.Drop
		for _, o := range batch {
			drop.Inos = append(drop.Inos, o.Ino)
			if o.Since != 0 {
				unlinked.Files = append(unlinked.Files, contents.UnlinkedFile{Ino: o.Ino, At: o.Since})
			}
		}
		if len(unlinked.Files) > 0 && r.store.Format() >= dataformat.EndTimes {
			ops = append(ops, unlinked)
		}
		ops = append(ops, drop)
	}
	return ops
}

// submit submits an operation to a data shard. If the shard's group is unavailable, it fails after
// a timeout and schedules another round, so that the other groups get their turn.
func (r *Reaper) submit(ctx context.Context, sub ids.Subgroup, op []byte) (state.Call, error) {
	ctx, cancel := r.scheduler.WithTimeout(ctx, r.cfg.GroupTimeout)
	defer cancel()
	call, err := r.cfg.Submit(ctx, sub, op)
	r.postponed = r.postponed || err != nil
	return call, err
}

// Reap does now what Run does shortly after files are removed: it waives the orphans that are not open
// here, and deletes those that all nodes have waived.
func (r *Reaper) Reap(ctx context.Context) error {
	r.round.Lock()
	defer r.round.Unlock()
	return r.reap(ctx)
}
