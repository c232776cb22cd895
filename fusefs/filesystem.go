package fusefs

import (
	"context"
	"iter"
	"log/slog"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/kcache"
	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/fs/restore"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/lograte"
	"dfs/internal/leaf/tasks"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

// filesystem implements the FUSE request handlers, which the connection calls concurrently. They
// translate between requests and calls of the layers below, and tell live from historical nodes.
type filesystem struct {
	fuse.RawFileSystem // returns ENOSYS for unimplemented requests

	ctx  context.Context // ends with the mount
	cfg  Config
	conn connection
	log  *slog.Logger

	store   Store
	reads   *vfs.FileReader
	fs      *vfs.FS
	cache   *kcache.Cache
	history *history.History

	calls     *callServer
	snapshots snapshotEditor
	purges    *purgeWatcher

	nodes    *nodeTable
	handles  *handleTable
	lookups  *recentLookups
	followed followedDirs
}

// connection is the part of *conn.Conn that the handlers use.
type connection interface {
	kcache.Kernel
	Prune(nodes []uint64) bool
	Detach(unique uint64)
	ReadBarrier()
	AwaitReleases(ctx context.Context, open iter.Seq[uint64], match func(node uint64) bool) error
	ReplyLater(in *fuse.InHeader, signal <-chan struct{}) bool
	Reply(unique uint64, status fuse.Status, body ...byte) bool
}

// newFilesystem assembles the layers of a mount. openRoot is kcache.Config.OpenRoot.
func newFilesystem(ctx context.Context, cfg Config, c connection, openRoot func() (int, error)) *filesystem {
	cfg.recentMounts = new(proc.RecentMounts)
	f := &filesystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(),

		ctx: ctx, cfg: cfg, conn: c, store: cfg.Store, log: lograte.Limit(cfg.Logger),
		nodes: newNodeTable(cfg.Root), handles: newHandleTable(), lookups: newRecentLookups(),
	}
	k := &vfsKernel{nodeTable: f.nodes, handles: f.handles, conn: c}
	f.fs = vfs.New(ctx, vfs.Config{
		Store: cfg.Store, Kernel: k, Threads: proc.Threads{}, WillWait: c.Detach, OnNamespace: f.onNamespace,
		Root: cfg.Root, NoAtime: cfg.NoAtime || cfg.ReadOnly, Standalone: cfg.Standalone,
		StrictAtime: cfg.Flags.Has(unix.MS_STRICTATIME),
		RootTimeout: cfg.rootTimeout, GroupTimeout: cfg.groupTimeout, Logger: cfg.Logger,
	})
	f.reads = f.fs.Reads
	f.cache = kcache.New(ctx, kcache.Config{
		Store: cfg.Store, FS: f.fs, Kernel: c, Nodes: tables{f.nodes, f.handles}, OpenRoot: openRoot,
		Root: cfg.Root, TTL: cfg.Cache, Standalone: cfg.Standalone, Logger: f.log,
	})
	k.Cache = f.cache
	f.history = history.New(history.Config{
		Store: f.store, Reads: f.reads.Reader, Root: cfg.Root, Access: cfg.History, Zone: cfg.Zone,
		Kernel: historyKernel{f}, Logger: f.log,
	})
	f.snapshots = snapshotEditor{cfg: &f.cfg, fs: f.fs, cache: f.cache, history: f.history}
	f.purges = &purgeWatcher{
		ctx: ctx, reads: f.reads, handles: f.handles, kernel: c, log: f.log, wake: make(chan struct{}, 1),
	}
	f.calls = &callServer{
		ctx: ctx, cfg: &f.cfg, fs: f.fs, purges: f.purges,
		commands: &command.Mount{
			Store: f.store, Reads: f.reads.Reader, History: f.history, Root: cfg.Root,
			Manager: cfg.Manager, Tenant: cfg.Tenant,
		},
	}
	f.calls.restorer = restore.New(ctx, restore.Config{
		Store: cfg.Store, FS: f.fs, History: f.history, FlushNames: f.cache.FlushNames, Paused: f.calls.isPaused,
	})
	return f
}

// vfsKernel implements vfs.Kernel.
type vfsKernel struct {
	*kcache.Cache
	*nodeTable
	handles *handleTable
	conn    connection
}

// Evict asks the kernel to drop the nodes of inodes that it merely caches.
func (k *vfsKernel) Evict(inos []ids.Ino) {
	var nodes []uint64
	for _, ino := range inos {
		nodes = append(nodes, k.IDs(ino)...)
	}
	k.conn.Prune(nodes)
}

// AwaitReleases implements vfs.Kernel. The number of a historical file is a hash, so it stands for all of them.
func (k *vfsKernel) AwaitReleases(ctx context.Context, number ids.Ino) error {
	return k.conn.AwaitReleases(ctx, k.handles.fileIDs, func(node uint64) bool {
		if number&locks.HistoricalLock != 0 {
			return node&historicalBit != 0
		}
		return nodeID(node).liveIno() == number
	})
}

// tables implements kcache.Nodes.
type tables struct {
	*nodeTable
	*handleTable
}

// subscribe registers for the Store's events.
func (f *filesystem) subscribe() {
	f.store.OnAcknowledge(func(sub ids.Subgroup, op []byte) { // must precede the first warranty
		f.fs.OnAcknowledge(sub)
		f.cache.OnAcknowledge(sub, op)
	})
	f.store.OnApply(f.onApply)
	f.fs.ObserveLeases()
}

// onApply passes an applied operation to the layers. It must not block or read state.
func (f *filesystem) onApply(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	f.fs.OnApply(sub, origin, at, op)
	f.cache.OnApply(sub, origin, at, op)
}

// onNamespace is vfs.Config.OnNamespace.
func (f *filesystem) onNamespace(op []byte) {
	f.history.NamespaceChanged()
	f.followed.onNamespace(op)
	if op == nil || retain.IsPurge(op) {
		tasks.Poke(f.purges.wake)
	}
}

// String returns the name of the filesystem.
func (f *filesystem) String() string { return "dfs" }

// OnInit records the capabilities that were negotiated.
func (f *filesystem) OnInit(in *fuse.InitIn, out *fuse.InitOut) {
	f.cache.SetProtocol(kcache.Protocol{
		NoWriteInPlace: in.Minor < conn.WriteInPlaceMinor,
		NoMapAppends:   out.Flags64()&fuse.CAP_DIRECT_IO_ALLOW_MMAP == 0,
		NoExpireNames:  in.Minor < expireNamesMinor,
	})
}

// OnRequest implements conn.Handler.
func (f *filesystem) OnRequest(h conn.Header) {
	if !h.IsBackground() {
		f.cache.OnRequest(h.Thread)
		f.lookups.onRequest(h)
	}
}

// Publish implements conn.Handler.
func (f *filesystem) Publish() { f.store.Publish() }

// HasOutage implements conn.Handler.
func (f *filesystem) HasOutage() bool { return state.HasOutage(f.store) }
