package quota

import (
	"cmp"
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/reclaim"
	"dfs/internal/fs/state"
	"dfs/internal/fs/usage"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

const (
	quotaShareTTL       = 100 * time.Millisecond // lifetime of a share
	maxQuotaShareTTL    = time.Second            // the longest lifetime, if the usage took long to add up
	quotaShareDivisor   = 8                      // all nodes' shares total at most 1/8 of the remaining space
	minQuotaShare       = 64 << 10               // bytes; below this, every write is checked
	reclaimPollInterval = 20 * time.Millisecond  // how often to check whether removed files have freed space

	// reclaimTimeout is how long a write waits for the space of removed files.
	reclaimTimeout = reclaim.ReapTime
	// reclaimBackoff is how long writes fail without waiting after a reclaimTimeout. The removed
	// files are probably still open somewhere, and each further write would wait in vain.
	reclaimBackoff = 10 * time.Second
)

// Store is what an Enforcer needs of the cluster. vfs.Store documents the methods.
type Store interface {
	state.Replica
	Members() []ids.NodeID
	Space() state.Space
	Usage(ctx context.Context, q usage.Query) (usage.Report, error)
}

// Config configures an Enforcer. All fields are required.
type Config struct {
	Store Store
	Reads *state.Reader
	// Root is the directory that the mount shows as its root.
	Root ids.Ino
	// Do submits an operation after all changes that have returned on the mount, and waits for its result.
	Do func(ctx context.Context, sub ids.Subgroup, op []byte) (state.Result, error)
	// IsOpen reports whether a live inode is open on the mount.
	IsOpen func(ids.Ino) bool
}

// An Enforcer admits the writes of one mount. It is safe for concurrent use.
type Enforcer struct {
	cfg   Config
	store Store
	reads *state.Reader

	mu       sync.Mutex
	limits   map[ids.Quota]limitList // by the innermost quota of a file
	shares   map[ids.Quota]share
	backoffs map[ids.Quota]time.Duration // until when writes do not call awaitReclaim
	flows    map[ids.Quota]flow
	charges  map[groupCharge]uint64 // the latest results, for groups that are down
	sums     map[ids.Quota]uint64   // the latest results of chargedInTree, likewise
}

// New returns an Enforcer without any shares.
func New(cfg Config) *Enforcer {
	q := &Enforcer{
		cfg: cfg, store: cfg.Store, reads: cfg.Reads, flows: map[ids.Quota]flow{},
		charges: map[groupCharge]uint64{}, sums: map[ids.Quota]uint64{},
	}
	q.Reset()
	return q
}

// A limitList has the quotas around a file that limit its bytes, innermost first.
type limitList struct {
	quotas []ids.Quota
	until  time.Duration
}

// groupCharge identifies the bytes that one group charges to a quota.
type groupCharge struct {
	id    ids.Quota
	group ids.Group
}

// flow tracks the writes that this mount has admitted and that the shards may not count yet.
// Without it, many writes in flight could each be admitted into the same free space. All fields are
// running totals of bytes, with admitted >= submitted >= applied.
type flow struct{ admitted, submitted, applied int64 }

type share struct {
	bytes int64
	until time.Duration
}

func (q *Enforcer) now() time.Duration { return q.store.Scheduler().Now() }

// take deducts bytes from a quota's share, and reports whether the share was large enough. If so,
// the caller must call submitted.
func (q *Enforcer) take(id ids.Quota, bytes int64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	s := q.shares[id]
	if s.bytes < bytes || q.now() > s.until {
		return false
	}
	s.bytes -= bytes
	q.shares[id] = s
	fl := q.flows[id]
	fl.admitted += bytes
	q.flows[id] = fl
	return true
}

// update changes the flow of a quota atomically.
func (q *Enforcer) update(id ids.Quota, fn func(*flow)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	fl := q.flows[id]
	fn(&fl)
	q.flows[id] = fl
}

// submitted records that admitted bytes were submitted, or never will be.
func (q *Enforcer) submitted(id ids.Quota, bytes int64) {
	q.update(id, func(fl *flow) { fl.submitted += bytes })
}

func (q *Enforcer) flow(id ids.Quota) flow {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.flows[id]
}

// setShare replaces the share of a quota.
func (q *Enforcer) setShare(id ids.Quota, bytes int64, lifetime time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.shares[id] = share{bytes, q.now() + lifetime}
}

// limiting returns the quotas that limit the bytes of a file whose innermost quota is id, innermost first.
func (q *Enforcer) limiting(ctx index.Scope, id ids.Quota) ([]ids.Quota, error) {
	if id == 0 {
		return nil, nil
	}
	q.mu.Lock()
	known := q.limits // if Reset replaces the map during the read, the result is forgotten too
	list := known[id]
	q.mu.Unlock()
	if q.now() < list.until {
		return list.quotas, nil
	}
	state.WillWait(ctx)
	list = limitList{until: q.now() + quotaShareTTL}
	for outer, quota := range namespace.Enclosing(q.store.Applied(ctx, ids.Namespace), id) {
		if quota.Bytes > 0 {
			list.quotas = append(list.quotas, outer)
		}
	}
	if err := ctx.ReadErr(); err != nil {
		return nil, err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	known[id] = list
	return list.quotas, nil
}

// inBackoff reports whether awaitReclaim timed out recently.
func (q *Enforcer) inBackoff(id ids.Quota) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.now() < q.backoffs[id]
}

func (q *Enforcer) startBackoff(id ids.Quota) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.backoffs[id] = q.now() + reclaimBackoff
}

// Reset discards all shares and backoffs. It must be called when limits change.
func (q *Enforcer) Reset() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.shares = map[ids.Quota]share{}
	q.backoffs = map[ids.Quota]time.Duration{}
	q.limits = map[ids.Quota]limitList{}
}

// chargedInTree implements charged for a quota that has other quotas inside it. There may be
// thousands of inner quotas, which a confined client must not see. So the mount asks a node for the
// sum.
func (q *Enforcer) chargedInTree(ctx index.Scope, id ids.Quota) uint64 {
	var report usage.Report
	err := state.UnlessDown(ctx, q.store, ids.Namespace, func(ctx index.Scope) error {
		return ctx.Wait(func(ctx context.Context) (err error) {
			report, err = q.store.Usage(ctx, usage.Query{Topic: usage.TopicCharged, Root: q.cfg.Root, Quota: id})
			return err
		})
	})
	if err != nil && !errors.Is(err, state.ErrGroupDown) && !state.IsDown(q.store, ids.Namespace) {
		ctx.Fail(err)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, sum := range report.Quotas {
		if !sum.Partial || sum.Bytes > q.sums[id] {
			q.sums[id] = sum.Bytes
		}
	}
	return q.sums[id]
}

// charged returns the bytes charged to a quota and to the quotas inside it, across all shards. For
// a group that is down, charged uses the last sum that this mount has seen, so that writes to the
// other groups can go on.
func (q *Enforcer) charged(ctx index.Scope, id ids.Quota) (bytes uint64) {
	if quota, _ := namespace.GetQuota(q.store.Applied(ctx, ids.Namespace), id); quota.Inner > 0 {
		return q.chargedInTree(ctx, id)
	}
	groups := state.ByGroup(q.store, state.DataShards(q.store))
	_ = state.InParallel(q.store.Scheduler(), len(groups), func(g int) error {
		subs := groups[g]
		var charge atomic.Int64
		err := state.UnlessDown(ctx, q.store, subs[0], func(ctx index.Scope) error {
			return state.InParallel(q.store.Scheduler(), len(subs), func(i int) error {
				charge.Add(contents.Charged(q.store.Applied(ctx, subs[i]), id))
				return nil
			})
		})
		if err != nil && !errors.Is(err, state.ErrGroupDown) && !state.IsDown(q.store, subs[0]) {
			ctx.Fail(err)
		}
		group, _ := q.store.Locate(subs[0])
		q.mu.Lock()
		defer q.mu.Unlock()
		if err == nil {
			q.charges[groupCharge{id, group}] = uint64(charge.Load())
		}
		bytes += q.charges[groupCharge{id, group}]
		return nil
	})
	return bytes
}

// available returns how many bytes are left under a limit, or 0 if a read has failed.
func (q *Enforcer) available(ctx index.Scope, id ids.Quota, limit uint64) int64 {
	charged := q.charged(ctx, id)
	if ctx.ReadErr() != nil {
		return 0
	}
	return int64(limit - min(limit, charged))
}

// refresh is a cheaper catchUp that reads only one shard of each remote group. The response updates
// the cached rows of all shards of that group. So charged is then as recent as it would be on the
// replica that has answered.
func (q *Enforcer) refresh(ctx context.Context) error {
	var remote []ids.Subgroup
	for _, subs := range state.ByGroup(q.store, state.DataShards(q.store)) {
		if state.IsRemote(q.store, subs[0]) {
			remote = append(remote, subs[0])
		}
	}
	_, err := q.reads.CatchUp(ctx, remote)
	return err
}

// catchUp makes charged reflect all completed operations, which other groups may report late.
func (q *Enforcer) catchUp(ctx context.Context) error {
	_, err := q.reads.CatchUp(ctx, state.DataShards(q.store))
	return err
}

// Admit calls submit if the quotas around a file allow writing the given number of bytes, and
// otherwise returns errs.OverQuota. inner is the file's innermost quota, or 0.
//
// Overwritten bytes are free. overwritten returns their number. It has to read the file, so Admit
// calls it only near a limit.
func (q *Enforcer) Admit(
	ctx index.Scope, inner ids.Quota, bytes int64, overwritten func() (int64, error), submit func() error,
) error {
	quotas, err := q.limiting(ctx, inner)
	if err != nil {
		return err
	}
	for _, id := range quotas {
		admitted := bytes
		if !q.take(id, bytes) {
			if admitted, err = q.admit(ctx, id, bytes, overwritten); err != nil {
				return err
			}
		}
		defer q.submitted(id, admitted)
	}
	return submit()
}

// Tight takes the bytes that may be added to the files of some innermost quotas, and returns the quotas among those
// in which the bytes might not fit. They fit if they take at most half of what each enclosing quota has left. The other
// half allows for the writes in flight. If a read fails, all quotas count as tight.
func (q *Enforcer) Tight(ctx index.Scope, added map[ids.Quota]int64) map[ids.Quota]bool {
	inside := map[ids.Quota][]ids.Quota{}
	for inner := range added {
		quotas, _ := q.limiting(ctx, inner) // ctx has the error
		for _, id := range quotas {
			inside[id] = append(inside[id], inner)
		}
	}
	tight := map[ids.Quota]bool{}
	for id, inners := range inside {
		state.WillWait(ctx)
		limits, _ := namespace.GetQuota(q.store.Applied(ctx, ids.Namespace), id)
		if limits.Bytes == 0 { // the limit has just been lifted
			continue
		}
		room := q.available(ctx, id, limits.Bytes) / 2
		for _, inner := range inners {
			room -= min(added[inner], room+1) // -1 at the least
		}
		for _, inner := range inners {
			tight[inner] = tight[inner] || room < 0
		}
	}
	for inner := range added {
		tight[inner] = tight[inner] || ctx.ReadErr() != nil
	}
	return tight
}

// admit is the slow path of Admit. It returns how many bytes it has added to the quota's flow.
//
// Far from the limit, admit takes a new share. Otherwise it counts only the bytes that the write
// adds to the file. If only the writes in flight keep those bytes from fitting, admit waits for
// those writes, which may have been mere overwrites. Before admit refuses a write, it waits for the
// space of removed files.
func (q *Enforcer) admit(ctx index.Scope, id ids.Quota, bytes int64, overwritten func() (int64, error)) (int64, error) {
	state.WillWait(ctx)
	limits, _ := namespace.GetQuota(q.store.Applied(ctx, ids.Namespace), id)
	if err := ctx.ReadErr(); err != nil {
		return 0, err
	}
	if limits.Bytes == 0 { // the limit has just been lifted
		return 0, nil
	}
	available := func() int64 { return q.available(ctx, id, limits.Bytes) }
	fl := q.flow(id)
	began := q.now()
	left := available()
	parts := quotaShareDivisor * int64(len(q.store.Members())+1)
	if left/parts >= max(minQuotaShare, bytes) {
		if fl.admitted-fl.applied > left/2 {
			if err := q.drain(ctx, id); err != nil {
				return 0, err
			}
		} else {
			lifetime := quotaShareTTL
			if limits.Inner > 0 { // leave the node that adds up the usage idle for most of the time
				lifetime = min(max(lifetime, 20*(q.now()-began)), maxQuotaShareTTL)
			}
			q.setShare(id, left/parts, lifetime)
			if q.take(id, bytes) {
				return bytes, nil
			}
		}
	}
	free, err := overwritten()
	if err != nil {
		return 0, err
	}
	bytes -= free
	if bytes <= 0 {
		return 0, nil
	}
	q.setShare(id, 0, 0) // the share did not allow for this write
	if err := q.refresh(ctx); err != nil {
		return 0, err
	}
	for fits := func() bool { return bytes <= available() }; ; {
		applied := q.flow(id).applied // read first, so that available reflects at least these
		left := available()
		ok := false
		q.update(id, func(fl *flow) {
			ok = bytes <= left-(fl.admitted-applied)
			if ok {
				fl.admitted += bytes
			}
		})
		switch {
		case ok:
			return bytes, nil
		case bytes <= left:
			if err := q.drain(ctx, id); err != nil {
				return 0, err
			}
		default:
			if !q.inBackoff(id) {
				if freed, err := q.awaitReclaim(ctx, id, fits); err != nil {
					return 0, err
				} else if freed {
					continue
				}
			}
			return 0, errs.New(errs.OverQuota, "quota of directory %d exceeded", limits.Dir)
		}
	}
}

// drain waits until the shards count all writes that this mount has submitted for a quota. The
// mount's operations are delivered in order, so the result of a no-op shows that the earlier writes
// are delivered.
func (q *Enforcer) drain(ctx context.Context, id ids.Quota) error {
	submitted := q.flow(id).submitted
	if _, err := q.cfg.Do(ctx, ids.Namespace, locks.NoOp()); err != nil {
		return err
	}
	if err := q.catchUp(ctx); err != nil {
		return err
	}
	q.update(id, func(fl *flow) { fl.applied = max(fl.applied, submitted) })
	return nil
}

// awaitReclaim waits for removed files to free enough of a quota, and reports whether they did.
// Applications expect the space to be free as soon as unlink(2) returns, but the reaper deletes the
// contents later. Without the wait, "rm big && cp other big" could fail with EDQUOT.
func (q *Enforcer) awaitReclaim(ctx index.Scope, id ids.Quota, fits func() bool) (available bool, _ error) {
	pause := func(ctx context.Context) error {
		if q.store.Scheduler().Sleep(ctx, reclaimPollInterval) != nil {
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for quota to be freed")
		}
		return nil
	}
	limits, _ := namespace.GetQuota(q.store.Applied(ctx, ids.Namespace), id)
	if limits.Dir != 0 { // any mount may have queued removals
		if err := q.reads.Settle(ctx, limits.Dir); err != nil {
			return false, err
		}
	}
	for began := q.now(); q.hasReclaimable(ctx, id); {
		if q.now()-began > reclaimTimeout {
			q.startBackoff(id)
			return false, nil
		}
		if err := index.Outcome(ctx, ctx.Wait(pause)); err != nil {
			return false, err
		}
		if fits() {
			return true, nil
		}
	}
	if err := q.catchUp(ctx); err != nil {
		return false, err
	}
	return fits(), ctx.ReadErr() // the last file may have just been reclaimed
}

// hasReclaimable reports whether a quota is still charged for removed files that are not open here.
func (q *Enforcer) hasReclaimable(ctx index.Scope, id ids.Quota) (found bool) {
	names := q.store.Applied(ctx, ids.Namespace)
	namespace.Orphans(names, 0, func(ino ids.Ino, _ namespace.Orphan) bool {
		sub := q.store.DataShard(ino)
		_ = state.UnlessDown(ctx, q.store, sub, func(ctx index.Scope) error { // a group that is down frees nothing
			a, _ := contents.Stat(q.store.Applied(ctx, sub), ino)
			found = a.Bytes > 0 && !q.cfg.IsOpen(ino) &&
				(a.Quota == id || namespace.Encloses(q.store.Applied(ctx, ids.Namespace), id, a.Quota))
			return nil
		})
		return !found
	})
	return found
}

// Space returns the result of statfs(2), limited to the quotas around an inode. The total is the
// smallest limit, and the free space is the least that the cluster or any of the quotas has left.
// Space ignores quotas if ino is 0, or if it cannot read them before ctx ends.
func (q *Enforcer) Space(ctx context.Context, ino ids.Ino) state.Space {
	total := q.store.Space()
	space, err := index.ReadValue(ctx, func(ctx index.Scope) state.Space { return q.capSpace(ctx, ino, total) })
	if err != nil {
		return total
	}
	return space
}

func (q *Enforcer) capSpace(ctx index.Scope, ino ids.Ino, space state.Space) state.Space {
	if ino == 0 {
		return space
	}
	q.reads.Refresh(ctx)
	names := q.store.Applied(ctx, ids.Namespace)
	inode, err := namespace.Stat(names, ino)
	if err != nil {
		return space
	}
	var smallest, fewest namespace.Quota // the quotas that give the totals of bytes and of files
	var unusedOfSmallest uint64
	for id, quota := range namespace.Enclosing(names, inode.Quota) {
		if quota.Bytes > 0 {
			unused := quota.Bytes - min(quota.Bytes, q.charged(ctx, id))
			space.FreeBytes = min(space.FreeBytes, unused)
			if smallest.Bytes == 0 || quota.Bytes < smallest.Bytes {
				smallest = quota
				unusedOfSmallest = unused
			}
		}
		if quota.Files > 0 {
			space.FreeFiles = min(space.FreeFiles, quota.Files-min(quota.Files, quota.Used))
			if fewest.Files == 0 || quota.Files < fewest.Files {
				fewest = quota
			}
		}
	}
	if smallest.Bytes > 0 {
		space.TotalBytes = smallest.Bytes
		space.UnavailableBytes = unusedOfSmallest - space.FreeBytes
	}
	if counted := cmp.Or(fewest, smallest); counted.Dir != 0 {
		// df computes the used files as the total minus the free files. If an outer quota leaves
		// less room than this quota does, the limit as the total would overstate the usage.
		space.Files = min(counted.Used+space.FreeFiles, cmp.Or(counted.Files, math.MaxUint64))
	}
	return space
}

// AdmitMove reports whether the entry name of dir is a directory with its own quota, which would
// enter other quotas by a move to the directory to. If so, AdmitMove fails unless those quotas
// have room for the directory's bytes.
func (q *Enforcer) AdmitMove(ctx index.Scope, dir ids.Ino, name string, to ids.Ino) (enters bool, _ error) {
	r, err := q.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return false, err
	}
	ino, _, _ := namespace.Lookup(r, dir, name)
	if ino == 0 {
		return false, r.Err()
	}
	moved, _ := namespace.Stat(r, ino)
	target, _ := namespace.Stat(r, to)
	if own, _ := namespace.GetQuota(r, moved.Quota); own.Dir != ino {
		return false, r.Err()
	}
	entered := namespace.Entered(r, moved.Quota, target.Quota)
	if len(entered) == 0 {
		return false, r.Err()
	}
	if err := q.catchUp(ctx); err != nil {
		return false, err
	}
	bytes := q.charged(ctx, moved.Quota)
	for _, id := range entered {
		if err := q.CheckRoom(ctx, id, int64(bytes)); err != nil {
			return false, err
		}
	}
	return true, ctx.ReadErr()
}

// CheckRoom fails with errs.OverQuota unless a quota has room for more bytes, which the caller will
// add without Admit. It waits for the space of files that have just been removed.
func (q *Enforcer) CheckRoom(ctx index.Scope, id ids.Quota, need int64) error {
	limits, _ := namespace.GetQuota(q.store.Applied(ctx, ids.Namespace), id)
	if limits.Bytes == 0 || need <= 0 {
		return nil
	}
	if err := q.catchUp(ctx); err != nil {
		return err
	}
	q.setShare(id, 0, 0) // the share does not allow for these bytes
	fits := func() bool { return need <= q.available(ctx, id, limits.Bytes) }
	if fits() {
		return nil
	}
	if freed, err := q.awaitReclaim(ctx, id, fits); freed || err != nil {
		return err
	}
	return errs.New(errs.OverQuota, "quota exceeded: %d more bytes are needed, and %d are left",
		need, q.available(ctx, id, limits.Bytes))
}
