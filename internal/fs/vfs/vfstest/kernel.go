package vfstest

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"testing"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Kernel is a vfs.Kernel that caches and references nothing. It counts what it is told.
type Kernel struct {
	Bypasses   atomic.Int64 // calls of Bypassed
	StaleMarks atomic.Int64 // calls of MarkStale
	PageOuts   atomic.Int64

	Mapped          []*vfs.Handle // the result of MayMap
	OnAwaitReleases func(context.Context) error
}

// Bypassed implements vfs.Kernel.
func (k *Kernel) Bypassed(ids.Subgroup, hlc.Timestamp, []byte) { k.Bypasses.Add(1) }

// ExpireAttrs implements vfs.Kernel.
func (k *Kernel) ExpireAttrs(*vfs.File) {}

// MarkStale implements vfs.Kernel.
func (k *Kernel) MarkStale(ids.Ino) { k.StaleMarks.Add(1) }

// PageOut implements vfs.Kernel.
func (k *Kernel) PageOut(context.Context) error {
	k.PageOuts.Add(1)
	return nil
}

// MayMap implements vfs.Kernel.
func (k *Kernel) MayMap() []*vfs.Handle { return k.Mapped }

// PageOutUnderLock implements vfs.Kernel.
func (k *Kernel) PageOutUnderLock(_ context.Context, files []*vfs.File, _ ids.Ino) error {
	k.PageOuts.Add(int64(len(files)))
	return nil
}

// Revalidate implements vfs.Kernel.
func (k *Kernel) Revalidate(context.Context, *vfs.File) {}

// Recall does nothing.
func (k *Kernel) Recall([]namespace.Claim) {}

// BeforeRemoval does nothing.
func (k *Kernel) BeforeRemoval(context.Context, []footprint.Name) func() { return func() {} }

// AwaitReleases calls OnAwaitReleases, if that is set.
func (k *Kernel) AwaitReleases(ctx context.Context, _ ids.Ino) error {
	if k.OnAwaitReleases == nil {
		return nil
	}
	return k.OnAwaitReleases(ctx)
}

// References implements vfs.Kernel.
func (k *Kernel) References(ids.Ino) bool { return false }

// Referenced implements vfs.Kernel.
func (k *Kernel) Referenced(int) ([]ids.Ino, bool) { return nil, true }

// Evict implements vfs.Kernel.
func (k *Kernel) Evict([]ids.Ino) {}

// Closed implements vfs.Kernel.
func (k *Kernel) Closed(*vfs.File) {}

// NewFS returns a filesystem that follows the events of cfg.Store and lives as long as the test. Its
// background work is not running. cfg.Kernel and cfg.Threads default to a new Kernel and to Users.
func NewFS(t testing.TB, cfg vfs.Config) *vfs.FS {
	if cfg.Kernel == nil {
		cfg.Kernel = new(Kernel)
	}
	if cfg.Threads == nil {
		cfg.Threads = Users{}
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	fs := vfs.New(t.Context(), cfg)
	cfg.Store.OnAcknowledge(func(sub ids.Subgroup, _ []byte) { fs.OnAcknowledge(sub) })
	cfg.Store.OnApply(fs.OnApply)
	return fs
}

// OnQueued does nothing.
func (k *Kernel) OnQueued(uint32, ids.Subgroup, []byte) {}

// Refresh does nothing.
func (k *Kernel) Refresh(ids.Ino, bool) error { return nil }

// DropPages does nothing.
func (k *Kernel) DropPages(ids.Ino) {}

// ExpireAttrsIn does nothing.
func (k *Kernel) ExpireAttrsIn([]ids.Ino) {}

// AwaitsOthers does nothing.
func (k *Kernel) AwaitsOthers(ids.Ino, bool) func() { return func() {} }
