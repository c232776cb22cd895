package vfs

import (
	"context"
	"log/slog"

	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// RunUnmounted does the part of a mount's work that other mounts wait for, on a node that has no mount. A
// removed file is deleted only when every node has said that it does not have the file open, so such a node
// must say so too. RunUnmounted takes over the Store's events, and returns when ctx ends.
func RunUnmounted(ctx context.Context, store Store, logger *slog.Logger) {
	fs := New(ctx, Config{Store: store, Kernel: noKernel{}, Logger: logger})
	store.OnApply(fs.OnApply)
	fs.Reaper.Run(ctx)
}

// noKernel is a Kernel that caches nothing.
type noKernel struct{}

func (noKernel) Bypassed(ids.Subgroup, hlc.Timestamp, []byte)             {}
func (noKernel) OnQueued(uint32, ids.Subgroup, []byte)                    {}
func (noKernel) ExpireAttrs(*File)                                        {}
func (noKernel) MarkStale(ids.Ino)                                        {}
func (noKernel) MayMap() []*Handle                                        { return nil }
func (noKernel) PageOutUnderLock(context.Context, []*File, ids.Ino) error { return nil }
func (noKernel) PageOut(context.Context) error                            { return nil }
func (noKernel) Revalidate(context.Context, *File)                        {}
func (noKernel) AwaitReleases(context.Context, ids.Ino) error             { return nil }
func (noKernel) References(ids.Ino) bool                                  { return false }
func (noKernel) Referenced(int) ([]ids.Ino, bool)                         { return nil, true }
func (noKernel) Evict([]ids.Ino)                                          {}
func (noKernel) Closed(*File)                                             {}
func (noKernel) Recall([]namespace.Claim)                                 {}

func (noKernel) BeforeRemoval(context.Context, []footprint.Name) func() { return func() {} }
func (noKernel) Refresh(ids.Ino, bool) error                            { return nil }
func (noKernel) DropPages(ids.Ino)                                      {}
func (noKernel) ExpireAttrsIn([]ids.Ino)                                {}
func (noKernel) AwaitsOthers(ids.Ino, bool) func()                      { return func() {} }
