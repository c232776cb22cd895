package vfs

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/rights"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// A mount buffers or caches a file only while no other mount can notice (U36). Suppose that a
// program appends to a log on mount A, and then tells a program on mount B to read the log. B would
// miss the append if A were still buffering it, or if B's kernel still had the old pages or size.
// So B recalls A's right to buffer before B reads. From then on, each write on A waits for its
// delivery, and recalls what B's kernel has cached.
//
// Package rights keeps them. Each kind of call has one duty:
//
//	a read of the data shard      settle first
//	a snapshot                    SettleAll first
//	a read by the kernel's cache  CacheFile first, and Fetched afterwards
//	a change                      beforeChange first, and afterChange once it is ordered
//	a write that returns early    beginBuffering first, and mayBuffer in place of afterChange

// ref returns the key under which Rights knows a live regular file. The mount must have seen the
// inode.
func (f *File) ref() namespace.FileRef { return namespace.FileRef{Home: f.LeaseDir(), Ino: f.Ino} }

func refOf(c namespace.Claim) namespace.FileRef { return namespace.FileRef{Home: c.Dir, Ino: c.For} }

// IsReadable reports whether open(2) flags permit reading.
func IsReadable(flags uint32) bool { return flags&unix.O_ACCMODE != unix.O_WRONLY }

// scopeOf returns ctx itself if ctx is a Scope, so that its waits stay killable. Otherwise it
// returns a new Scope.
func scopeOf(ctx context.Context) index.Scope {
	if s, ok := ctx.(index.Scope); ok {
		return s
	}
	return index.NewScope(ctx)
}

// sawNamespace returns the Caller.SawNamespace of the request that ctx belongs to.
func sawNamespace(ctx context.Context) bool {
	c, ok := ctx.(*state.Caller)
	return ok && c.SawNamespace.Load()
}

// settle returns once a file's data shard has the writes that have returned on other mounts.
func (sr *FileReader) settle(ctx index.Scope, f *File, current bool) error {
	if !f.Live() {
		return nil
	}
	if f.LeaseDir() == 0 {
		if _, _, err := sr.currentInode(ctx, f); err != nil {
			return err
		}
	}
	return sr.rights.Settle(ctx, f.ref(), current)
}

// SettleAll waits for the writes that other mounts are buffering, so that a snapshot includes them.
// See rights.Sharer.SettleAll for its limits.
func (sr *FileReader) SettleAll(ctx index.Scope) error { return sr.rights.SettleAll(ctx) }

// registerHandle tells Rights that a live regular file is open, until unregisterHandle.
func (fs *FS) registerHandle(h *Handle) {
	h.unregister = fs.rights.Open(h.File.ref(), IsReadable(h.Flags))
	if h.MayMap() {
		fs.losses.BeginMapping(h)
	}
}

func (fs *FS) unregisterHandle(h *Handle) {
	if h.unregister == nil {
		return
	}
	h.unregister()
	if h.MayMap() {
		fs.losses.EndMapping(h)
	}
}

// closeAll is unregisterHandle for the handles that are left when the mount ends.
func (fs *FS) closeAll(ctx context.Context) {
	for _, f := range fs.files.files() {
		if f.state().writes.Await(ctx) != nil {
			return // keep the rights, or other mounts would not wait for the buffered writes
		}
	}
	fs.rights.CloseAll()
}

// CacheFile must be called before the kernel gets pages of a live file that is open for reading.
// From then on, another mount's change of the file returns only after Kernel.Refresh has run here.
func (sr *FileReader) CacheFile(ctx index.Scope, f *File) error {
	if sr.MayCache(f) {
		return nil
	}
	return sr.rights.Cache(ctx, f.ref())
}

// CacheCreated is CacheFile after OpenCreated, and sets h.SizeAtOpen. It reports no error, because
// open(2) must not fail once it has created the file. After an error, the mount goes on asking for
// the rights in the background.
func (fs *FS) CacheCreated(ctx context.Context, h *Handle) {
	f := h.File
	if IsWritable(h.Flags) { // one request usually gets the rights for both reading and writing
		_ = fs.rights.BeforeChange(index.NewScope(ctx), f.ref())
	}
	_ = fs.Reads.CacheFile(index.NewScope(ctx), f)
	_ = state.UnlessDown(ctx, fs.store, fs.store.DataShard(f.Ino), func(ctx index.Scope) error {
		r, err := fs.Reads.Contents(ctx, f)
		if err == nil {
			a, _ := contents.Stat(r, f.Ino)
			h.SizeAtOpen = a.Size
		}
		return err
	})
}

// MayCache reports whether CacheFile has nothing to do. It does not block.
func (sr *FileReader) MayCache(f *File) bool {
	return sr.rights.Remaining(f.ref(), namespace.Uses) > 0 || sr.isQueued(f)
}

// RightsLosses returns how often the mount has lost all its rights; see Fetched.
func (sr *FileReader) RightsLosses() uint64 { return sr.rights.Losses() }

// Fetched reports whether the kernel may keep the pages of a read. losses is the result of
// RightsLosses from before CacheFile. If the mount has lost its rights since then, another mount
// may have overwritten the pages without a recall. See rights.Sharer.Fetched.
func (sr *FileReader) Fetched(f *File, losses uint64, took time.Duration) (valid bool) {
	return sr.rights.Fetched(f.ref(), losses, took)
}

// IsShared reports whether writes to a file wait because another mount may be using it. It does not block.
func (fs *FS) IsShared(f *File) bool { return !fs.mayBuffer(f) && !fs.Reads.isQueued(f) }

// isQueued reports whether the creation of a file is queued, so that no other mount can see the file.
func (sr *FileReader) isQueued(f *File) bool {
	_, queued := sr.writeBack.QueuedAttr(f.Ino)
	return queued
}

// mayBuffer reports whether a write to a file may return before it is ordered.
func (fs *FS) mayBuffer(f *File) bool { return fs.rights.Remaining(f.ref(), namespace.MayBuffer) > 0 }

// beginBuffering returns 0 if a write to f must wait for its delivery. Otherwise the caller must
// call endBuffering once the write is among the file's pending writes, or has failed. A recall
// waits for endBuffering, and so cannot miss the write.
//
// The result is a timestamp for the write to carry. Suppose that this mount hangs, and another
// mount revokes its rights and overwrites the same bytes. The timestamp lets the shard refuse the
// late write; see rights.Sharer.AloneUntil.
func (fs *FS) beginBuffering(f *File) hlc.Timestamp {
	if !f.mutableState().buffering.tryEnter() { // a recall is waiting
		return 0
	}
	until := fs.rights.AloneUntil(f.ref())
	if until == 0 {
		f.endBuffering()
	}
	return until
}

func (f *File) endBuffering() { f.mutableState().buffering.leave() }

// A bufferingGate lets a recall wait for the writes between beginBuffering and endBuffering, and
// keeps further writes out meanwhile.
type bufferingGate struct {
	mu      sync.Mutex
	writes  int
	recalls int
	empty   tasks.Signal
}

func (g *bufferingGate) tryEnter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.recalls > 0 {
		return false
	}
	g.writes++
	return true
}

func (g *bufferingGate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.writes--
	g.empty.Broadcast()
}

// whileClosed calls fn once no write is inside the gate.
func (g *bufferingGate) whileClosed(scheduler *tasks.Scheduler, fn func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.recalls++
	_ = scheduler.Until(context.Background(), &g.mu, &g.empty, func() bool { return g.writes == 0 }) // cannot fail
	tasks.Unlocked(&g.mu, fn)
	g.recalls--
}

// drainBuffered answers a recall of the right to buffer. It returns once all writes that have
// passed beginBuffering are delivered, including a write that is still waiting to be submitted. If
// the other mount wrote first, the shard would refuse that write.
func (f *File) drainBuffered(scheduler *tasks.Scheduler) (err error) {
	s := f.mutableState()
	s.buffering.whileClosed(scheduler, func() {
		err = s.writes.Await(context.Background()) // also while the mount ends
	})
	return err
}

// AnnouncePause must be called before the pause of a live upgrade. It makes other mounts wait for up
// to namespace.MaxPause before they revoke this mount's rights.
//
// Kernel.Refresh fails during the pause, but the kernel goes on serving its cached pages. Without
// the announcement, a writer on another mount would revoke the rights after namespace.RevokeAfter,
// and programs here would read the old pages after the write had returned.
func (fs *FS) AnnouncePause() { fs.rights.AnnouncePause() }

// Tenure returns 0 unless the mount may buffer writes to an open file. If two calls return the same
// nonzero number, no other mount has changed the file in between.
func (sr *FileReader) Tenure(f *File) uint64 { return sr.rights.Tenure(f.ref()) }

// FillsQueuedFile reports whether a handle has created its file in the queue, where no other mount can see it yet.
func (fs *FS) FillsQueuedFile(h *Handle) bool { return h.fills.Load() && fs.Reads.isQueued(h.File) }

// beforeChange orders an operation after the writes that have returned on other mounts. Otherwise a
// truncation, for example, could overtake an earlier write that is still buffered. claims are the
// intents of the operation.
func (s *operations) beforeChange(ctx context.Context, claims []namespace.Claim) error {
	for _, c := range claims {
		if c.Parts == namespace.Contents {
			return s.rights.BeforeChange(scopeOf(ctx), refOf(c))
		}
	}
	return nil
}

// isSettled reports whether beforeChange would not wait.
func (s *operations) isSettled(claims []namespace.Claim) bool {
	return len(claims) == 0 || s.rights.Remaining(refOf(claims[0]), namespace.UsesFile) > 0
}

// afterChange is called once a change of a file is delivered. It returns when no other kernel has
// the old pages nor, if resized is set, the old size.
func (s *operations) afterChange(ctx context.Context, f namespace.FileRef, resized bool) error {
	if s.rights.Remaining(f, rights.PrivilegeFor(resized)) > 0 {
		return nil
	}
	state.WillWait(ctx)
	defer s.kernel.AwaitsOthers(f.Ino, false)()
	return s.rights.AfterChange(scopeOf(ctx), f, resized)
}

// afterOp is afterChange for any operation that has succeeded.
func (s *operations) afterOp(ctx context.Context, sub ids.Subgroup, encoded []byte) error {
	if writtenBy(sub, encoded) == 0 {
		return nil
	}
	claims, err := s.contentsClaims(ctx, encoded)
	if len(claims) == 0 {
		return err
	}
	f := refOf(claims[0])
	if !isTruncate(encoded) || s.rights.Remaining(f, namespace.MayResize) > 0 {
		return s.afterChange(ctx, f, true)
	}
	state.WillWait(ctx)
	defer s.kernel.AwaitsOthers(f.Ino, true)()
	return s.rights.AfterTruncate(scopeOf(ctx), f)
}

func isTruncate(encoded []byte) bool {
	op, _ := contents.Decode(encoded)
	_, ok := op.(contents.Truncate)
	return ok
}

// writtenBy returns the file whose bytes or size an operation changes, or 0.
func writtenBy(sub ids.Subgroup, encoded []byte) ids.Ino {
	if sub == ids.Namespace {
		return 0
	}
	op, err := contents.Decode(encoded)
	if err != nil {
		return 0
	}
	return op.Footprint().Written
}

// Announce returns once no kernel has pages or a size from before an operation that was passed to
// Submit and then to Bypassed.
func (fs *FS) Announce(ctx context.Context, sub ids.Subgroup, op []byte) error {
	if err := fs.ops.afterOp(ctx, sub, op); err != nil {
		return err
	}
	if ino := writtenBy(sub, op); fs.IsOpen(ino) {
		_ = fs.kernel.Refresh(ino, isTruncate(op)) // on failure, Bypassed has scheduled an invalidation anyway
	}
	return nil
}

// announcePageOut is afterChange for the mapped pages that the kernel has written out.
//
// A page-out request must not wait for other mounts itself. A mount waits for its own page-outs
// when it drops pages, so two mounts that write out the same file would wait for each other.
// Instead, the next fsync(2), msync(2) or close(2) calls announcePageOut.
func (fs *FS) announcePageOut(ctx context.Context, f *File) error {
	s := f.state()
	written := s.pageOuts.Load()
	if written == s.announced.Load() {
		return nil
	}
	if !fs.mayBuffer(f) {
		if err := s.writes.Await(ctx); err != nil {
			return err
		}
		if err := fs.ops.afterChange(ctx, f.ref(), false); err != nil {
			return err
		}
	}
	s.announced.Store(written)
	return nil
}

// observeRights carries out the recalls of rights.
func (fs *FS) observeRights() {
	fs.rights.Observe(rights.Observer{
		Drain: func(ino ids.Ino) error {
			if f := fs.files.find(ino); f != nil {
				return f.drainBuffered(fs.store.Scheduler())
			}
			return nil
		},
		Refresh:   fs.kernel.Refresh,
		DropPages: fs.kernel.DropPages,
		ExpireAttrs: func(homes []ids.Ino) {
			if state.IsRemote(fs.store, ids.Namespace) { // see AttrsValidFor
				fs.Changes.data.Add(1)
				fs.kernel.ExpireAttrsIn(homes)
			}
		},
	})
}

// SoleRights implements Rights for a mount that has every right, because there is no other mount.
type SoleRights struct{}

// Observe does nothing.
func (SoleRights) Observe(rights.Observer) {}

// Open does nothing.
func (SoleRights) Open(namespace.FileRef, bool) func() { return func() {} }

// Creator returns 0, which asks for no rights.
func (SoleRights) Creator() uint32 { return 0 }

// Created does nothing.
func (SoleRights) Created(*namespace.CreateResult) {}

// CloseAll does nothing.
func (SoleRights) CloseAll() {}

// AnnouncePause does nothing.
func (SoleRights) AnnouncePause() {}

// Remaining returns a whole term.
func (SoleRights) Remaining(namespace.FileRef, namespace.Rights) time.Duration {
	return namespace.LeaseTerm
}

// AloneUntil returns the end of time.
func (SoleRights) AloneUntil(namespace.FileRef) hlc.Timestamp { return hlc.Latest }

// Tenure never changes.
func (SoleRights) Tenure(namespace.FileRef) uint64 { return 1 }

// Settle does nothing.
func (SoleRights) Settle(index.Scope, namespace.FileRef, bool) error { return nil }

// SettleAll does nothing.
func (SoleRights) SettleAll(index.Scope) error { return nil }

// Cache does nothing.
func (SoleRights) Cache(index.Scope, namespace.FileRef) error { return nil }

// Losses returns 0.
func (SoleRights) Losses() uint64 { return 0 }

// Fetched accepts every read.
func (SoleRights) Fetched(namespace.FileRef, uint64, time.Duration) bool { return true }

// BeforeChange does nothing.
func (SoleRights) BeforeChange(index.Scope, namespace.FileRef) error { return nil }

// AfterChange does nothing.
func (SoleRights) AfterChange(index.Scope, namespace.FileRef, bool) error { return nil }

// AfterTruncate does nothing.
func (SoleRights) AfterTruncate(index.Scope, namespace.FileRef) error { return nil }
