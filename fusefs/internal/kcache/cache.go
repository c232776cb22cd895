package kcache

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Kernel sends notifications to the kernel. *conn.Conn implements it, and documents the methods.
type Kernel interface {
	InvalidateAttr(node uint64) bool
	InvalidatePages(node uint64, from, length int64) error
	InvalidateEntry(parent uint64, name string, moved bool)
	ExtendSize(node uint64, size int64) error
}

// Nodes is the table of the live inodes that the kernel references. A directory may have several node IDs.
type Nodes interface {
	// Inode returns an inode, or nil.
	Inode(ino ids.Ino) *Inode
	// IDs returns the node IDs of an inode.
	IDs(ino ids.Ino) []uint64
	// OpenFiles returns the regular files that are open.
	OpenFiles() []*Inode
	// Directories returns the names under which the kernel has cached up to limit directories.
	Directories(limit int) map[ids.Ino]Name
	// DentryOf returns the dentry of a directory's newest node, or the zero Dentry.
	DentryOf(ino ids.Ino) Dentry
	// Moved records that the kernel has moved a directory.
	Moved(ino ids.Ino, from, to Dentry)
}

// A Name identifies a directory entry. The zero value means that the name is unknown.
type Name = footprint.Name

// A Dentry is the parent and name under which the kernel has cached a directory.
type Dentry struct {
	Parent uint64 // node ID
	Name   string
}

// Store is what a Cache needs of the cluster.
type Store interface {
	state.Store
	// Before is state.Archive.Before.
	Before(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) index.Reader
}

// Config configures a Cache. All fields but TTL and Standalone are required.
type Config struct {
	Store  Store
	FS     *vfs.FS
	Kernel Kernel
	Nodes  Nodes
	// OpenRoot opens the root of the mount with O_PATH.
	OpenRoot func() (fd int, err error)
	// Root is the inode that the mount shows as its root.
	Root ids.Ino
	// TTL is how long the kernel may cache names and attributes that it gets under a lease; see fusefs.Config.Cache.
	TTL time.Duration
	// Standalone means that there is no other node, so that the mount has every lease without asking.
	Standalone bool
	Logger     *slog.Logger
}

// Cache keeps the kernel's caches of one mount coherent. Its methods are safe for concurrent use.
type Cache struct {
	ctx   context.Context // ends with the mount
	cfg   Config
	fs    *vfs.FS
	store Store
	nodes Nodes

	pages      *pageInvalidator
	warranties *attrWarranties
	names      *nameTable
	follower   *renameFollower
	pageOut    *pageOut
	twins      twins
	recalls    recallWorkers

	bypassesBlindly bool // direct I/O ignores the cached pages; see bypass.go
}

// New returns a Cache that lives until ctx ends. The caller must pass the Store's events to
// OnAcknowledge and OnApply.
func New(ctx context.Context, cfg Config) *Cache {
	fs := cfg.FS
	store := cfg.Store
	c := &Cache{ctx: ctx, cfg: cfg, fs: fs, store: store, nodes: cfg.Nodes}
	c.pages = newPageInvalidator(ctx, &c.cfg)
	c.warranties = newAttrWarranties(fs.Changes, fs.Reads.AttrsValidFor, cfg.Kernel, c.pages.markStale)
	c.names = newNameTable(&c.cfg)
	c.follower = newRenameFollower(&c.cfg)
	c.pageOut = newPageOut(&c.cfg, &c.twins, c.pages.dropAllPages)
	return c
}

// A Protocol says what the kernel lacks, according to INIT. The zero value is a kernel that lacks nothing.
type Protocol struct {
	NoWriteInPlace, NoMapAppends, NoExpireNames bool // see package kernel
}

// SetProtocol must be called before the first request.
func (c *Cache) SetProtocol(p Protocol) {
	c.pageOut.needsFsync = p.NoWriteInPlace
	c.bypassesBlindly = p.NoMapAppends
	if p.NoExpireNames { // an invalidation would detach the mounts below a directory, so those get no long terms
		c.names.long &^= namespace.Paths
	}
}

// Start starts the background work in workers. The work runs until ctx ends, and may then be
// started again. The time in between is a pause, as during a live upgrade. The workers make system
// calls on the mount, so the caller must go on serving requests until they have stopped.
func (c *Cache) Start(ctx context.Context, workers *sync.WaitGroup) {
	c.pages.revalidator.start()
	c.recalls.enable(true)
	runs := []func(context.Context){
		c.pages.run, c.pages.revalidator.run, c.pageOut.run, c.follower.run, c.names.run, c.recalls.run,
	}
	for _, run := range runs {
		workers.Go(func() { run(ctx) })
	}
}

// Close stops the invalidations that the Store's events cause. Call it before closing the connection.
func (c *Cache) Close() { c.warranties.close() }

// Saved is the state of a Cache: the invalidations that are still to be sent.
type Saved struct {
	Stale []ids.Ino // files that may have stale cached pages
	Names []SavedName
}

// A SavedName is a stale name. If Moved is set, everything below the name is stale too.
type SavedName struct {
	Name  Name
	Moved bool
}

// RevokeWarranties returns once the kernel caches nothing under a warranty, except the names that Save returns.
func (c *Cache) RevokeWarranties(ctx context.Context) error {
	revoked := make(chan struct{})
	go func() { // may block on a page of an inode that the kernel is evicting
		defer close(revoked)
		c.warranties.onAcknowledge(ids.Namespace, nil)
		c.names.awaitExpiry(ctx, func(Name) bool { return true })
	}()
	select {
	case <-revoked:
		return nil
	case <-ctx.Done():
		return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting for the kernel")
	}
}

// Save returns the state of a Cache that has stopped.
func (c *Cache) Save() (s Saved) {
	c.pages.mu.Lock()
	s.Stale = slices.Collect(maps.Keys(c.pages.stale))
	c.pages.mu.Unlock()
	s.Names = c.names.save()
	return s
}

// Restore is the inverse of Save. Call it once Nodes is restored, and before Start.
func (c *Cache) Restore(s Saved) {
	for _, ino := range s.Stale {
		c.pages.markStale(ino)
	}
	for _, n := range s.Names {
		c.names.invalidate(n.Name, staleName{removed: n.Moved})
	}
}
