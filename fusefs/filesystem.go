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

// filesystem answers the kernel's requests. Methods with the names of requests are called by the loop, many at
// once; they do nothing but sort out the past from the present, wait for what must be waited for, and turn
// operations and queries of the state machines into replies.
type filesystem struct {
	fuse.RawFileSystem // answers ENOSYS to what is not here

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

// applied is called with each operation in order of delivery, by the engine: it must not block.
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

// keep returns for how long the kernel may keep attributes, as far as Config.Cache goes, that were read after grants.ask returned
// before.
func (f *filesystem) cacheTTL(n *node, inode *namespace.Inode, attr *fuse.Attr, before ackEpoch) time.Duration {
	switch {
	case f.quorumLost():
		return 0
	case f.attrLeases.epoch() != before: // the notifier may be about to tell the kernel to forget what it does not have yet
		return 0
	case inode.Type() == namespace.Regular && f.nodes.isOpen(n) && f.atimes.fileNeedsUpdate(inode, attr):
		return 0 // who reads the pages that the kernel has is to be noted
	}
	return f.cfg.Cache
}

// refresh has the kernel ask for the attributes of a node again, before it reads pages that it has.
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

// String is the name of the filesystem.
func (f *filesystem) String() string { return "dfs" }

// fail turns an error into the answer to the kernel. What should not happen is logged: the caller learns only
// "input/output error" (U1).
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

// node returns what the kernel means by a number.
func (f *filesystem) node(id uint64) (*node, error) {
	n := f.nodes.find(id)
	if n == nil {
		return nil, errs.New(errs.Stale, "the kernel asks for node %d, which it was not given or gave back", id)
	}
	return n, nil
}

// reader returns the records of a subgroup as of the node's moment.
func (f *filesystem) forNode(ctx context.Context, n *node, sub ids.Subgroup) (index.Reader, error) {
	if n.kind == kindHistorical {
		return f.asOf(ctx, sub, n.at)
	}
	return f.latest(ctx, sub)
}

// names returns the namespace as of the node's moment.
func (f *filesystem) namespace(ctx context.Context, n *node) (index.Reader, error) {
	return f.forNode(ctx, n, ids.Namespace)
}

// through is names for what the kernel must know of a node to let somebody pass. Without a majority there is no present, but all names
// of the past are found by way of the root. So after a while that is shown as this node has it. The while is the same for all who ask: nobody
// need be patient for all of it.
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
	case ctx.Err() != nil: // a signal, which may mean nothing
		return f.namespace(ctx, n)
	}
	return f.store.Applied(ids.Namespace), nil
}

// cutOff reports whether the root is shown as this node has it.
func (f *filesystem) quorumLost() bool {
	since := f.unavailableSince.Load()
	return since != nil && time.Since(*since) >= f.cfg.rootTimeout
}

// present notes that nobody waits for the present in vain.
func (f *filesystem) markAvailable() {
	if f.unavailableSince.Load() != nil {
		f.unavailableSince.Store(nil)
	}
}

// contents returns the records of a file's data shard as of the node's moment, with every write that was
// answered here.
func (f *filesystem) contents(ctx context.Context, n *node) (index.Reader, error) {
	if n.live() {
		if err := n.file().writes.drain(ctx); err != nil {
			return nil, err
		}
	}
	return f.forNode(ctx, n, f.store.DataShard(n.ino))
}

// now, pastOf, persist, submit and await are the Store's, but a signal that does not kill the caller does not end
// them.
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
