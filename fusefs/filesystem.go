package fusefs

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/namespace"
)

// filesystem implements the FUSE request handlers, which the request loop calls concurrently. The
// handlers distinguish live from historical nodes, wait where consistency requires it, and
// translate between requests and the state machines. Long-lived state belongs to the components.
type filesystem struct {
	fuse.RawFileSystem // returns ENOSYS for unimplemented requests

	cfg         Config
	store       Store
	log         *slog.Logger
	throttled   *throttledLog
	ctx         context.Context // ends when the mount does
	nodes       *nodeTable
	handles     *handleTable
	pins        *pinTable
	pages       *pageInvalidator
	attrLeases  *attrLeases
	notifier    *notifier            // nil if the kernel keeps nothing for long
	prune       func(inos []ids.Ino) // makes it forget what it only keeps in case it is asked for
	readBarrier func()               // returns when came was told of all WRITEs that the kernel has sent
	willWait    func()               // has another goroutine read requests; the caller may be the only reader
	reaper      *reaper
	locks       *lockTable

	atimes     *atimeTracker
	closes     *closeReporter
	recentDirs recentDirs
	dirNames   dirNames
	rules      *ruleTable
	quotas     quotaEnforcer
	coalescer  *writeCoalescer
	writeback  *writeback
	follower   *renameFollower
	twins      twins

	directMmap       bool                      // the kernel lets programs map what is opened past the page cache; set before anything is opened
	unavailableSince atomic.Pointer[time.Time] // since when the present of the root is waited for; nil if it is there. See through
	ruleChanges      atomic.Uint64             // counts operations that set flags or quotas of files
	interrupted      atomic.Uint64
	errands          atomic.Int64 // works that no request waits for, see errand
}

func newFilesystem(ctx context.Context, cfg Config) *filesystem {
	f := &filesystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(),
		cfg:           cfg, store: cfg.Store, log: cfg.Logger, ctx: ctx,
		throttled: newThrottledLog(cfg.Logger),
		nodes:     newNodeTable(), handles: newHandleTable(), pins: newPinTable(cfg.Store.Kept, cfg.Store.Physical, cfg.Store.Before),
		prune: func([]ids.Ino) {}, readBarrier: func() {}, willWait: func() {},
	}
	f.pages, f.attrLeases = newPageInvalidator(f, func(ids.Ino, int64) error { return nil }), newAttrLeases(cfg.Store.Vouched)
	f.rules = &ruleTable{store: cfg.Store, names: &f.dirNames}
	f.reaper = newReaper(f)
	f.locks = newLockTable(f)
	f.writeback = newWriteback(f)
	f.follower = &renameFollower{f: f, renamed: make(chan entryKey, maxRenamed)}
	f.atimes = newAtimeTracker(f)
	f.closes = &closeReporter{f: f, wake: make(chan struct{}, 1)}
	f.quotas.reset()
	f.coalescer = &writeCoalescer{f: f, wake: make(chan struct{}, 1)}
	return f
}

// onApply passes an applied operation to the components. The engine calls it in delivery order, so
// it must not block.
func (f *filesystem) onApply(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	f.markAvailable()
	if sub == ids.Namespace {
		f.rules.epoch.Add(1)
	}
	f.twins.onApply(sub, op)
	f.follower.onApply(sub, origin, op)
	f.pages.applied(sub, origin, at, op)
	if f.notifier != nil {
		f.notifier.onApply(sub, origin, op)
	}
}

// cacheTTL returns how long the kernel may cache attributes under Config.Cache. before is the epoch
// from before they were read.
func (f *filesystem) cacheTTL(n *node, inode *namespace.Inode, attr *fuse.Attr, before ackEpoch) time.Duration {
	switch {
	case f.quorumLost():
		return 0
	case f.attrLeases.epoch() != before: // an invalidation could overtake this reply
		return 0
	case inode.Type() == namespace.Regular && f.nodes.isOpen(n) && f.atimes.fileNeedsUpdate(inode, attr):
		return 0 // reads of cached pages must update the atime
	}
	return f.cfg.Cache
}

// expireAttrs makes the kernel fetch a node's attributes again before it reads cached pages.
func (f *filesystem) expireAttrs(n *node) {
	if f.cfg.Cache > 0 {
		f.attrLeases.invalidate(n.id)
	}
}

// errand has something done about what the kernel knows or has open that no request waits for.
func (f *filesystem) errand(do func()) {
	f.errands.Add(1)
	go func() {
		defer f.errands.Add(-1)
		do()
	}()
}

// String returns the name of the filesystem.
func (f *filesystem) String() string { return "dfs" }

// toStatus converts the result of the request named what to a FUSE status. It logs unexpected
// errors, because the application sees only EIO (U1).
func (f *filesystem) toStatus(what string, err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	k := kindOf(err)
	switch k {
	case errs.IO, errs.Corrupt, errs.Unavailable:
		f.throttled.warn("request failed", "request", what, "error", err)
	case errs.Interrupted:
		f.interrupted.Add(1)
	}
	return status(k)
}

// node returns the node with the given ID, or errs.Stale.
func (f *filesystem) node(id uint64) (*node, error) {
	n := f.nodes.find(id)
	if n == nil {
		return nil, errs.New(errs.Stale, "unknown node ID %d", id)
	}
	return n, nil
}

// forNode returns a subgroup's state at n's timestamp, or the current state if n is not historical.
func (f *filesystem) forNode(ctx context.Context, n *node, sub ids.Subgroup) (index.Reader, error) {
	if n.kind == kindHistorical {
		return f.asOf(ctx, sub, n.at)
	}
	return f.latest(ctx, sub)
}

// namespace is forNode for the namespace.
func (f *filesystem) namespace(ctx context.Context, n *node) (index.Reader, error) {
	return f.forNode(ctx, n, ids.Namespace)
}

// forTraversal is like namespace, for the attributes that the kernel needs to walk a path through
// n. History stays readable without a quorum, but every path to it starts at the root. So after
// rootTimeout the root is served from local state. The timeout is shared: later callers wait only
// for what remains of it.
func (f *filesystem) forTraversal(ctx context.Context, n *node) (index.Reader, error) {
	if n.ino != ids.RootIno || !n.live() {
		return f.namespace(ctx, n)
	}
	if f.store.NowReady(ids.Namespace) {
		f.markAvailable()
		return f.namespace(ctx, n)
	}
	now := time.Now()
	f.unavailableSince.CompareAndSwap(nil, &now)
	timeout := f.cfg.rootTimeout
	if since := f.unavailableSince.Load(); since != nil {
		timeout = max(timeout-now.Sub(*since), timeout/100)
	}
	limited, stop := context.WithTimeout(ctx, timeout)
	defer stop()
	r, err := f.store.Now(limited, ids.Namespace)
	switch {
	case err == nil:
		f.markAvailable()
		return r, nil
	case ctx.Err() != nil: // a signal, which may not be fatal
		return f.namespace(ctx, n)
	}
	return f.store.Applied(ids.Namespace), nil
}

// quorumLost reports whether the root is being served from local state.
func (f *filesystem) quorumLost() bool {
	since := f.unavailableSince.Load()
	return since != nil && time.Since(*since) >= f.cfg.rootTimeout
}

// markAvailable records that the current state is readable.
func (f *filesystem) markAvailable() {
	if f.unavailableSince.Load() != nil {
		f.unavailableSince.Store(nil)
	}
}

// contents returns the state of a file's data shard at n's timestamp. For a live file, it includes
// every write that has returned on this node.
func (f *filesystem) contents(ctx context.Context, n *node) (index.Reader, error) {
	if n.live() {
		if err := n.file().writes.drain(ctx); err != nil {
			return nil, err
		}
	}
	return f.forNode(ctx, n, f.store.DataShard(n.ino))
}

// latest returns a subgroup's current state (a linearizable read).
func (f *filesystem) latest(ctx context.Context, sub ids.Subgroup) (r index.Reader, err error) {
	err = waitKillable(ctx, func(ctx context.Context) error { r, err = f.store.Now(ctx, sub); return err })
	return r, err
}

func (f *filesystem) asOf(ctx context.Context, sub ids.Subgroup, at hlc.Timestamp) (r index.Reader, err error) {
	err = waitKillable(ctx, func(ctx context.Context) error { r, err = f.store.At(ctx, sub, at); return err })
	return r, err
}

func (f *filesystem) sync(ctx context.Context) error { return waitKillable(ctx, f.store.Sync) }

func (f *filesystem) submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (call Call, err error) {
	if err := f.coalescer.flush(ctx); err != nil {
		return nil, err
	}
	err = waitKillable(ctx, func(ctx context.Context) error { call, err = f.store.Submit(ctx, sub, op, data...); return err })
	return call, err
}

func await(ctx context.Context, call Call) (res Result, err error) {
	err = waitKillable(ctx, func(ctx context.Context) error { res, err = call.Wait(ctx); return err })
	return res, err
}

// do submits an operation and waits for its result.
func (f *filesystem) do(ctx context.Context, sub ids.Subgroup, op []byte) (Result, error) {
	call, err := f.submit(ctx, sub, op)
	if err != nil {
		return Result{}, err
	}
	res, err := await(ctx, call)
	if errs.KindOf(err) == errs.Interrupted && f.notifier != nil {
		f.errand(func() { f.notifier.awaitAbandoned(f.ctx, call, sub, op) })
	}
	if err == nil && res.Kind != errs.OK {
		err = res.Kind
	}
	return res, err
}
