package fusefs

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/lograte"
	"dfs/namespace"
)

// filesystem implements the FUSE request handlers, which the request loop calls concurrently. The
// handlers distinguish live from historical nodes, wait where consistency requires it, and
// translate between requests and the state machines. Long-lived state belongs to the components.
type filesystem struct {
	fuse.RawFileSystem // returns ENOSYS for unimplemented requests

	ctx     context.Context // ends with the mount
	cfg     Config
	store   vfs.Store
	log     *slog.Logger
	tasks   *vfs.Tasks
	callers *vfs.Callers
	device  string // of the mount; see mountpoint.Mount

	// What the kernel references.
	nodes      *nodeTable
	handles    *handleTable
	recentDirs recentDirs
	calls      callTable

	// Access to the replicated state.
	reads     *stateReader
	ops       *submitter
	coalescer *writeCoalescer
	history   *history.History
	commands  *command.Mount
	cloner    *cloner
	restores  restoreTable
	walks     pathWalks
	watched   watchedRequests

	// Coherence of the kernel's caches.
	pages      *pageInvalidator
	attrLeases *attrLeases
	notifier   *notifier // nil without Config.Cache
	follower   *renameFollower
	writeback  *writeback
	twins      *twins
	merger     *pageMerger
	newFiles   newFiles
	purged     chan struct{} // wakes watchPurges

	// POSIX semantics across nodes.
	locks  *lockTable
	quotas *quotaEnforcer
	atimes *atimeTracker
	closes *closeReporter
	reaper *reaper

	readBarrier    func()             // see loop.readBarrier
	willWait       func()             // see loop.detachAll
	invalidateNode func(nodeID) error // drops all cached pages

	directMmap  bool          // the kernel can map direct handles; set at INIT
	ruleChanges atomic.Uint64 // applied operations that changed inode flags or quotas
	interrupted atomic.Uint64 // requests that ended with EINTR
}

// newFilesystem assembles the components, each from those before it. Server.connect attaches them
// to the kernel.
func newFilesystem(ctx context.Context, cfg Config) *filesystem {
	store := cfg.Store
	f := &filesystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(),

		ctx: ctx, cfg: cfg, store: store, log: lograte.Limit(cfg.Logger), tasks: new(vfs.Tasks),
		nodes: newNodeTable(cfg.Root), handles: newHandleTable(), twins: new(twins),
		callers:     &vfs.Callers{Store: store, Threads: proc.Threads{}},
		newFiles:    newFiles{wake: make(chan struct{}, 1)},
		readBarrier: func() {}, willWait: func() {},
		purged: make(chan struct{}, 1), invalidateNode: func(nodeID) error { return nil },
	}
	if cfg.Cache > 0 {
		f.notifier = newNotifier(f.nodes, store.Self(), store.DataShard)
	}
	f.attrLeases = newAttrLeases(readLeaseOf(store))
	f.reads = &stateReader{StateReader: vfs.NewStateReader(store, cfg.Root, cfg.rootTimeout), store: store}
	f.history = history.New(history.Config{
		Store: store, Reads: f.reads.StateReader, Root: cfg.Root, Access: cfg.History, Zone: cfg.Zone,
		Kernel: historyKernel{f}, Logger: f.log,
	})
	f.commands = &command.Mount{Store: store, Reads: f.reads.StateReader, History: f.history, Root: cfg.Root}
	f.pages = newPageInvalidator(ctx, store, f.reads, f.nodes, f.log)
	f.coalescer = newWriteCoalescer(store, f.pages.trackWrite, cfg.Logger)
	f.ops = &submitter{
		ctx: ctx, store: store, coalescer: f.coalescer, notifier: f.notifier, tasks: f.tasks,
		walks: &f.walks,
	}
	f.cloner = &cloner{store: store, reads: f.reads}
	f.follower = newRenameFollower(store, f.nodes, f.notifier)
	f.writeback = newWriteback(store, f.twins, f.tasks, f.pages.dropAllPages, cfg.Logger)
	f.merger = &pageMerger{
		store: store, reads: f.reads, ops: f.ops, pages: f.pages, twins: f.twins,
		markShared: f.writeback.markShared, standalone: cfg.Standalone,
	}
	f.quotas = newQuotaEnforcer(store, f.reads, f.ops, f.nodes)
	f.atimes = newAtimeTracker(store, cfg.NoAtime || cfg.ReadOnly)
	f.closes = newCloseReporter(store, f.ops, f.nodes, f.log)
	f.reaper = newReaper(store, f.ops, f.nodes, f.log)
	f.reaper.readOnly, f.reaper.groupTimeout = cfg.ReadOnly, cfg.groupTimeout
	f.locks = newLockTable(lockDeps{
		ctx: ctx, store: store, reads: f.reads, ops: f.ops, nodes: f.nodes, pages: f.pages, tasks: f.tasks, log: f.log,
		flushMappings: f.writeback.flush, inoOf: func(key nodeKey) uint64 { return f.history.LockNumber(key.past()) },
		onUnused:   f.reaper.onUnused,
		revalidate: f.revalidateAfterLock, standalone: cfg.Standalone, standIn: cfg.StandIn,
	})
	return f
}

// cacheTTL returns how long the kernel may cache attributes under Config.Cache. before is the epoch
// from before they were read.
func (f *filesystem) cacheTTL(n *node, inode *namespace.Inode, attr *fuse.Attr, before ackEpoch) time.Duration {
	switch {
	case f.reads.QuorumLost():
		return 0
	case f.attrLeases.epoch() != before: // an invalidation could overtake this reply
		return 0
	case inode.Type() == namespace.Regular && f.nodes.isOpen(n) && f.atimes.fileNeedsUpdate(inode, attr):
		return 0 // reads of cached pages must update the atime
	}
	return f.cfg.Cache
}

// String returns the name of the filesystem.
func (f *filesystem) String() string { return "dfs" }

// toStatus converts the result of the request named what to a FUSE status. It logs unexpected
// errors, because the application sees only EIO (U1).
func (f *filesystem) toStatus(what string, err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	k := vfs.KindOf(err)
	switch k {
	case errs.IO, errs.Corrupt, errs.Unavailable:
		f.log.Warn("request failed", "request", what, "error", err)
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
