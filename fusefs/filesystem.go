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

	cfg      Config
	store    Store
	log      *slog.Logger
	limited  *limiter
	ctx      context.Context // ends when the mount does
	nodes    *nodeTable
	handles  *handleTable
	moments  *moments
	forget   *forgetter
	grants   *grants
	notifier *notifier            // nil if the kernel keeps nothing for long
	prune    func(inos []ids.Ino) // makes it forget what it only keeps in case it is asked for
	catchUp  func()               // returns when came was told of all WRITEs that the kernel has sent
	willWait func()               // has another goroutine read requests; the caller may be the only reader
	reaper   *reaper
	locks    *lockTable

	accesses   *accesses
	closes     *closes
	recentDirs recentDirs
	dirNames   dirNames
	rules      *ruleTable
	quotas     quotas
	gather     *gatherer
	writeback  *writeback
	follower   *follower
	twins      twins

	mapsDirect  bool                      // the kernel lets programs map what is opened past the page cache; set before anything is opened
	inVain      atomic.Pointer[time.Time] // since when the present of the root is waited for; nil if it is there. See through
	ruleChanges atomic.Uint64             // counts operations that set flags or quotas of files
	interrupted atomic.Uint64
	errands     atomic.Int64 // works that no request waits for, see errand
}

func newFilesystem(ctx context.Context, cfg Config) *filesystem {
	f := &filesystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(),
		cfg:           cfg, store: cfg.Store, log: cfg.Logger, ctx: ctx,
		limited: newLimiter(cfg.Logger),
		nodes:   newNodeTable(), handles: newHandleTable(), moments: newMoments(cfg.Store.Kept, cfg.Store.Physical, cfg.Store.Before),
		prune: func([]ids.Ino) {}, catchUp: func() {}, willWait: func() {},
	}
	f.forget, f.grants = newForgetter(f, func(ids.Ino, int64) error { return nil }), newGrants(cfg.Store.Vouched)
	f.rules = &ruleTable{store: cfg.Store, names: &f.dirNames}
	f.reaper = newReaper(f)
	f.locks = newLockTable(f)
	f.writeback = newWriteback(f)
	f.follower = &follower{f: f, renamed: make(chan entry, maxRenamed)}
	f.accesses = newAccesses(f)
	f.closes = &closes{f: f, wake: make(chan struct{}, 1)}
	f.quotas.forget()
	f.gather = &gatherer{f: f, wake: make(chan struct{}, 1)}
	return f
}

// applied is called with each operation in order of delivery, by the engine: it must not block.
func (f *filesystem) applied(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	f.present()
	if sub == ids.Namespace {
		f.rules.epoch.Add(1)
	}
	f.twins.applied(sub, op)
	f.follower.applied(sub, origin, op)
	f.forget.applied(sub, origin, at, op)
	if f.notifier != nil {
		f.notifier.applied(sub, origin, op)
	}
}

// keep returns for how long the kernel may keep attributes, as far as Config.Cache goes, that were read after grants.ask returned
// before.
func (f *filesystem) keep(n *node, inode *namespace.Inode, attr *fuse.Attr, before asked) time.Duration {
	switch {
	case f.cutOff():
		return 0
	case f.grants.ask() != before: // the notifier may be about to tell the kernel to forget what it does not have yet
		return 0
	case inode.Type() == namespace.Regular && f.nodes.isOpen(n) && f.accesses.dueOf(inode, attr):
		return 0 // who reads the pages that the kernel has is to be noted
	}
	return f.cfg.Cache
}

// refresh has the kernel ask for the attributes of a node again, before it reads pages that it has.
func (f *filesystem) refresh(n *node) {
	if f.cfg.Cache > 0 {
		f.grants.tell(n.id)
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
func (f *filesystem) fail(what string, err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	k := kindOf(err)
	switch k {
	case errs.IO, errs.Corrupt, errs.Unavailable:
		f.limited.warn("request failed", "request", what, "error", err)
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
func (f *filesystem) reader(ctx context.Context, n *node, sub ids.Subgroup) (index.Reader, error) {
	if n.sort == sortPast {
		return f.pastOf(ctx, sub, n.at)
	}
	return f.now(ctx, sub)
}

// names returns the namespace as of the node's moment.
func (f *filesystem) names(ctx context.Context, n *node) (index.Reader, error) {
	return f.reader(ctx, n, ids.Namespace)
}

// through is names for what the kernel must know of a node to let somebody pass. Without a majority there is no present, but all names
// of the past are found by way of the root. So after a while that is shown as this node has it. The while is the same for all who ask: nobody
// need be patient for all of it.
func (f *filesystem) through(ctx context.Context, n *node) (index.Reader, error) {
	if n.ino != ids.RootIno || !n.live() {
		return f.names(ctx, n)
	}
	if f.store.NowReady(ids.Namespace) {
		f.present()
		return f.names(ctx, n)
	}
	now := time.Now()
	f.inVain.CompareAndSwap(nil, &now)
	patience := f.cfg.rootPatience
	if since := f.inVain.Load(); since != nil {
		patience = max(patience-now.Sub(*since), patience/100)
	}
	limited, stop := context.WithTimeout(ctx, patience)
	defer stop()
	r, err := f.store.Now(limited, ids.Namespace)
	switch {
	case err == nil:
		f.present()
		return r, nil
	case ctx.Err() != nil: // a signal, which may mean nothing
		return f.names(ctx, n)
	}
	return f.store.Applied(ids.Namespace), nil
}

// cutOff reports whether the root is shown as this node has it.
func (f *filesystem) cutOff() bool {
	since := f.inVain.Load()
	return since != nil && time.Since(*since) >= f.cfg.rootPatience
}

// present notes that nobody waits for the present in vain.
func (f *filesystem) present() {
	if f.inVain.Load() != nil {
		f.inVain.Store(nil)
	}
}

// contents returns the records of a file's data shard as of the node's moment, with every write that was
// answered here.
func (f *filesystem) contents(ctx context.Context, n *node) (index.Reader, error) {
	if n.live() {
		if err := n.file().writes.settle(ctx); err != nil {
			return nil, err
		}
	}
	return f.reader(ctx, n, f.store.DataShard(n.ino))
}

// now, pastOf, persist, submit and await are the Store's, but a signal that does not kill the caller does not end
// them.
func (f *filesystem) now(ctx context.Context, sub ids.Subgroup) (r index.Reader, err error) {
	err = patiently(ctx, func(ctx context.Context) error { r, err = f.store.Now(ctx, sub); return err })
	return r, err
}

func (f *filesystem) pastOf(ctx context.Context, sub ids.Subgroup, at hlc.Timestamp) (r index.Reader, err error) {
	err = patiently(ctx, func(ctx context.Context) error { r, err = f.store.At(ctx, sub, at); return err })
	return r, err
}

func (f *filesystem) persist(ctx context.Context) error { return patiently(ctx, f.store.Sync) }

func (f *filesystem) submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (call Call, err error) {
	if err := f.gather.flush(ctx); err != nil {
		return nil, err
	}
	err = patiently(ctx, func(ctx context.Context) error { call, err = f.store.Submit(ctx, sub, op, data...); return err })
	return call, err
}

func await(ctx context.Context, call Call) (res Result, err error) {
	err = patiently(ctx, func(ctx context.Context) error { res, err = call.Wait(ctx); return err })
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
		f.errand(func() { f.notifier.follow(f.ctx, call, sub, op) })
	}
	if err == nil && res.Kind != errs.OK {
		err = res.Kind
	}
	return res, err
}
