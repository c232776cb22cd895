package vfs

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"dfs/internal/fs/filelocks"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/quota"
	"dfs/internal/fs/reclaim"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/lograte"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// Config configures an FS. Store, Kernel and Threads are required.
type Config struct {
	Store   Store
	Kernel  Kernel
	Threads state.Threads
	// WillWait is Callers.WillWait.
	WillWait func(request uint64)
	// OnNamespace, if set, is called with each operation on the namespace that the mount learns of, or
	// with nil if anything may have changed. It must not block or read state.
	OnNamespace func(op []byte)

	// Root is the directory that the mount shows as its root. 0 means the root of the filesystem.
	Root ids.Ino
	// NoAtime disables access time updates.
	NoAtime bool
	// StrictAtime makes every read update the access time.
	StrictAtime bool
	// Standalone means that there is no other node, so locks need not publish mapped pages.
	Standalone bool
	// RootTimeout is how long to wait for a quorum before serving the root from local state; see
	// state.Reader.ForRoot. 0 means five seconds, which exceeds a view change after a node failure.
	RootTimeout time.Duration
	// GroupTimeout is how long the reaper waits for a group before it skips it for one round. 0 means two
	// seconds.
	GroupTimeout time.Duration
	// Logger receives warnings. If nil, slog.Default is used.
	Logger *slog.Logger
}

const (
	defaultRootTimeout  = 5 * time.Second
	defaultGroupTimeout = 2 * time.Second
)

// Kernel is the layer above the filesystem, which caches what it has been told and references inodes.
// Only PageOut, PageOutUnderLock, Revalidate, Refresh, DropPages, AwaitsOthers, AwaitReleases, Recall,
// BeforeRemoval and Evict may block.
type Kernel interface {
	// OnQueued takes the place of Events.OnAcknowledge for an operation that the mount has queued.
	// thread is the thread whose request has made the operation, or 0.
	OnQueued(thread uint32, sub ids.Subgroup, op []byte)
	// Bypassed reports an operation of this mount that has taken effect without the kernel's knowledge.
	Bypassed(sub ids.Subgroup, at hlc.Timestamp, op []byte)
	// ExpireAttrs makes the kernel fetch a file's attributes again before it uses them.
	ExpireAttrs(f *File)
	// MarkStale reports that the cached pages of a live file are out of date.
	MarkStale(ino ids.Ino)
	// PageOut returns once all that was stored through mappings has been written. It fails only if ctx
	// ends.
	PageOut(ctx context.Context) error
	// MayMap returns the handles through which programs may have stored into mappings.
	MayMap() []*Handle
	// PageOutUnderLock is PageOut for some files, which may repeat, during a request for which the kernel has
	// locked an inode. It empties the caches of those files, and may skip a file that is being truncated.
	PageOutUnderLock(ctx context.Context, files []*File, locked ids.Ino) error
	// Revalidate is called when a lock on a file has been granted. It returns once mappings show
	// what the previous holder had submitted. A lock may guard other files than the locked file, so
	// their mappings count too.
	Revalidate(ctx context.Context, locked *File)

	// Refresh, DropPages and ExpireAttrsIn update the kernel's caches when this mount's rights are
	// recalled or lost; see rights.Observer.
	Refresh(ino ids.Ino, truncated bool) error
	DropPages(ino ids.Ino)
	ExpireAttrsIn(homes []ids.Ino)
	// AwaitsOthers reports that a request which has changed a file is waiting for other mounts to
	// refresh their kernels. Until done is called, Refresh must not wait for the locks that the
	// kernel holds for that request. Otherwise two mounts that write to one file could each wait
	// for the other's Refresh. As an exception, the Refresh for a truncation may wait for a request
	// that is not a truncation.
	AwaitsOthers(ino ids.Ino, truncated bool) (done func())
	// AwaitReleases returns once FS.Release has returned for each handle that was closed before the
	// call, and that takes its locks under the given inode number. It fails only if ctx ends.
	AwaitReleases(ctx context.Context, number ids.Ino) error

	// Recall returns once the kernel caches nothing under the leases on claims.
	Recall(claims []namespace.Claim)
	// BeforeRemoval returns once the kernel does not cache the names that this mount is about to
	// remove. The names stay uncached until the caller calls submitted. The kernel would drop them
	// by itself only when it gets the reply, and another mount may see the removal earlier.
	BeforeRemoval(ctx context.Context, names []footprint.Name) (submitted func())
	// References reports whether the kernel references a live inode.
	References(ino ids.Ino) bool
	// Referenced returns the live inodes that the kernel references, and perhaps others. It returns
	// false instead if there may be more than limit.
	Referenced(limit int) (_ []ids.Ino, ok bool)
	// Evict asks the kernel to drop its references to inodes that it merely caches.
	Evict(inos []ids.Ino)
	// Closed reports that File.IsOpen has become false.
	Closed(f *File)
}

// FS is the filesystem of one mount. Its methods are safe for concurrent use.
type FS struct {
	Callers *state.Callers
	Reads   *FileReader
	Placer  *Placer
	Cloner  *Cloner
	Atimes  *Atimes
	Locks   *filelocks.Table
	Quotas  *quota.Enforcer
	Reaper  *reclaim.Reaper
	Pause   *state.Pause
	Tasks   *state.Tasks
	Changes *ChangeCounter

	ctx       context.Context // ends with the mount
	cfg       Config
	store     Store
	leases    Leases
	rights    Rights
	outbox    Outbox
	writeBack WriteBack
	losses    *losses.Ledger
	kernel    Kernel
	log       *slog.Logger

	files   *openFiles
	ops     *operations
	rules   *ruleChecker
	singles singleFiles
	scratch scratchFiles

	bursts   *bursts     // nil without write-back
	stopping atomic.Bool // see StopQueueing

	commandWrites outbox.File // stands for the files of Submit
}

// New returns a filesystem that lives until ctx ends. Before it serves requests, its user must
// pass the Store's events to OnAcknowledge and OnApply, and call ObserveLeases. Otherwise the kernel
// would keep its caches after a recall. The user then calls Start and Run, which may run concurrently.
// After a live upgrade, Restore takes the place of Start, which would release the programs' locks.
func New(ctx context.Context, cfg Config) *FS {
	cfg.Root = cmp.Or(cfg.Root, ids.RootIno)
	cfg.Logger = cmp.Or(cfg.Logger, slog.Default())
	cfg.RootTimeout = cmp.Or(cfg.RootTimeout, defaultRootTimeout)
	cfg.GroupTimeout = cmp.Or(cfg.GroupTimeout, defaultGroupTimeout)
	store := cfg.Store
	fs := &FS{
		Callers: &state.Callers{Store: store, Threads: cfg.Threads, WillWait: cfg.WillWait},
		Reads:   NewFileReader(store, cfg.Root, cfg.RootTimeout), Changes: new(ChangeCounter),
		Tasks: &state.Tasks{Scheduler: store.Scheduler()},

		ctx: ctx, cfg: cfg, store: store, leases: store.Leases(), kernel: cfg.Kernel, log: lograte.Limit(cfg.Logger),
		files: &openFiles{kernel: cfg.Kernel, open: map[ids.Ino]openInode{}}, Pause: state.NewPause(),
	}
	fs.losses = store.Losses()
	fs.outbox = store.Outbox()
	fs.writeBack = store.WriteBack()
	if cfg.Standalone {
		fs.Reads.rights = SoleRights{}
	}
	fs.rights = fs.Reads.rights
	if fs.leases.WritesBack() {
		fs.bursts = &bursts{scheduler: store.Scheduler()}
		fs.Callers.Waiting = func(c *state.Caller) func() { return fs.bursts.waiting(c) }
	}
	fs.ops = &operations{
		ctx: ctx, store: store, leases: fs.leases, kernel: cfg.Kernel, threads: cfg.Threads, files: fs.files,
		tasks: fs.Tasks, rights: fs.rights, bypassed: fs.Bypassed, standalone: cfg.Standalone,
	}
	fs.Quotas = quota.New(quota.Config{
		Store: store, Reads: fs.Reads.Reader, Root: cfg.Root, Do: fs.ops.do, IsOpen: fs.files.IsOpen,
	})
	fs.Placer = &Placer{store: store, singles: &fs.singles}
	fs.Cloner = &Cloner{store: store, reads: fs.Reads, placer: fs.Placer}
	fs.Atimes = newAtimes(store, cfg.NoAtime, cfg.StrictAtime)
	fs.Reaper = reclaim.NewReaper(reclaim.ReaperConfig{
		Store: store, Leases: fs.leases, Users: fs.files, Logger: fs.log, GroupTimeout: cfg.GroupTimeout,
		Submit: fs.ops.send, Do: fs.ops.do, Evict: cfg.Kernel.Evict,
	})
	fs.files.orphans = fs.Reaper.Mount
	fs.Locks = filelocks.New(ctx, filelocks.Config{
		Store: store, Kernel: cfg.Kernel, Reads: fs.Reads.Reader, Tasks: fs.Tasks, Pause: fs.Pause, Logger: fs.log,
		Submit: fs.ops.send, Do: fs.ops.do, Standalone: cfg.Standalone,
	})
	fs.rules = &ruleChecker{
		store: store, leases: fs.leases, kernel: cfg.Kernel, reads: fs.Reads, ops: fs.ops, counter: fs.Changes,
	}
	fs.rules.changes.Store(1) // a new handle has checked no rule
	return fs
}

// Start releases the locks of this node's earlier mounts. It returns once the release is submitted,
// or ctx has ended. An FS that takes over from another process must keep the locks, and calls
// Restore instead.
func (fs *FS) Start(ctx context.Context) { fs.Locks.Start(ctx) }

// Run does the background work until ctx ends. It may be called again afterwards.
func (fs *FS) Run(ctx context.Context) {
	all := tasks.Group{Scheduler: fs.store.Scheduler()}
	for _, run := range []func(context.Context){fs.Reaper.Run, fs.Atimes.run} {
		all.Go(func() { run(ctx) })
	}
	all.Wait()
}

// finalDrainTimeout exceeds a view change.
const finalDrainTimeout = 10 * time.Second

// StopQueueing makes all later changes wait for the replicas. It does not block.
func (fs *FS) StopQueueing() { fs.stopping.Store(true) }

// FinalFlush submits the changes that have returned and gives up the leases, before the mount ends.
// Its waits are bounded, and it fails if changes in the outbox may be lost. Programs may still be using
// the mount, so FinalFlush first stops the queueing of further changes.
func (fs *FS) FinalFlush() error {
	fs.StopQueueing()
	draining, stop := fs.store.Scheduler().WithTimeout(context.Background(), finalDrainTimeout)
	defer stop()
	if err := fs.outbox.Pass(draining); err != nil {
		return errs.Wrap(errs.IO, err, "the last changes through the mount may be lost")
	}
	ctx, cancel := fs.store.Scheduler().WithTimeout(context.Background(), namespace.LeaseTerm)
	defer cancel()
	fs.outbox.SendCloses(ctx)
	fs.closeAll(ctx)
	if outage, _ := fs.store.Outage(ids.Namespace); outage == 0 {
		_ = fs.leases.ReturnAll(ctx) // on failure, the next writer revokes the leases
	}
	return nil
}
