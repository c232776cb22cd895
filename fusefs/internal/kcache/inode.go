package kcache

import (
	"context"
	"math"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// An Inode is a file, and what the kernel has cached of it.
type Inode struct {
	vfs.File
	Owner KernelOwner
	Size  KernelSize
	// Generation is the generation number that the kernel has for a live file, and wants in a file handle.
	Generation atomic.Uint32

	// minSize is a lower bound on the kernel's cached size of a regular file. Unlike the bound in
	// Size, minSize rises when invalidateNow extends the kernel's size, and not for a local write.
	minSize  atomic.Int64
	maxSize  atomic.Int64 // likewise an upper bound; unknownSize once the file may have been written here
	sentSize atomic.Int64 // regular files: the size that the kernel was given last
	// truncatedClosed is set if another node has truncated the file while it was closed here.
	truncatedClosed atomic.Bool
	sparse          atomic.Bool // the file had holes in the latest reply
	// invalidateMu is held while the file's pages are invalidated. The kernel may block the holder
	// until a READ or a WRITE has its reply. So the handlers of those requests must not wait for
	// invalidateMu, and neither must a goroutine that reads requests from the kernel.
	invalidateMu state.Mutex

	lookupRate *lookupRate // directories only; guarded by nameTable.mu
	opened     atomic.Pointer[fileState]
}

// fileState is the state of a file that has been opened. It is allocated lazily, because the kernel
// may know millions of files that no program opens.
type fileState struct {
	eof         eofState
	truncations ownTruncations
	remote      remoteChanges
	waiting     waitingChanges
	bypass      bypassState
	readers     atomic.Int32 // handles that can read

	directWriters atomic.Int32             // handles that write with O_DIRECT
	writing       atomic.Int32             // writes of programs that are being served, and wait for no page
	hiddenWriters atomic.Int32             // see needsNarrowing
	creation      atomic.Pointer[creation] // see CreatedAttr
	unflushed     atomic.Bool              // a program has written to the file since the last close(2)
	unread        atomic.Bool              // see subscribeCreated
}

// emptyFileState is shared by all files that have not been opened. It must not be modified.
var emptyFileState fileState

// file returns the file's state, for reading only.
func (n *Inode) file() *fileState {
	if s := n.opened.Load(); s != nil {
		return s
	}
	return &emptyFileState
}

// mutableFile returns the file's state for modification, allocating it if necessary.
func (n *Inode) mutableFile() *fileState {
	if n.opened.Load() == nil {
		n.opened.CompareAndSwap(nil, new(fileState))
	}
	return n.opened.Load()
}

// NoteSize records that the kernel's cached file size may be size. Call it with the size in a
// reply that has not come from Cache.Attr.
func (n *Inode) NoteSize(size int64) {
	if s := n.file(); s.creation.Load() != nil {
		s.creation.Store(nil)
	}
	n.Size.Offered(size)
	n.sentSize.Store(size)
	for old := n.minSize.Load(); size < old && !n.minSize.CompareAndSwap(old, size); old = n.minSize.Load() {
	}
	for old := n.maxSize.Load(); size > old && !n.maxSize.CompareAndSwap(old, size); old = n.maxSize.Load() {
	}
}

// MinSize returns a lower bound on the kernel's cached file size.
func (n *Inode) MinSize() int64 { return n.minSize.Load() }

// RestoreMinSize is the inverse of MinSize, for a live upgrade.
func (n *Inode) RestoreMinSize(size int64) {
	n.Size.Offered(size)
	n.Size.forgetUpperBound()
	n.minSize.Store(size)
	n.maxSize.Store(unknownSize)
}

const unknownSize = math.MaxInt64

// SizeMayBeStale reports whether the kernel's cached size is waiting for a revalidation. The reply
// to a CREATE must not give the kernel a size meanwhile; see sizeRevalidator.
func (n *Inode) SizeMayBeStale() bool { return n.file().remote.sizeMayBeStale() }

// A Handle is an open live file.
type Handle struct {
	*vfs.Handle
	n *Inode

	Direct         bool        // I/O bypasses the page cache
	maps           atomic.Bool // counted in eofState.mappers
	writesCache    bool        // counted in eofState.cachedWriters
	writesDirectly atomic.Bool // see noteDirectWriter
	hiddenWriter   bool        // counted in fileState.hiddenWriters
}

// Open is vfs.FS.Open. It initializes h, and reports whether the kernel may keep the file's pages.
// The result matters for mappings. read(2) would find stale pages anyway, through its GETATTR.
func (c *Cache) Open(ctx *state.Caller, h *Handle, n *Inode, flags uint32, killPrivileges bool) (keep bool, err error) {
	if !n.IsOpen() && !n.isReachable() { // no write has made the kernel ignore the size from the lookup
		n.mutableFile().remote.unreachable.Store(false)
		n.Size.forgetLargest()
	}
	if !n.IsOpen() {
		n.file().eof.endDirectWrites()
	}
	// The handle comes first. From here on, recordRemoteChange tracks the file, and warrantAttrs
	// grants no warranty.
	h.Handle = c.fs.NewHandle(&n.File, flags)
	h.n = n
	readOnly := flags&(unix.O_ACCMODE|unix.O_TRUNC) == unix.O_RDONLY
	truncated := n.truncatedClosed.Load()
	// Another mount has often truncated a file only to rewrite it. If the file is at least as long
	// as before, the kernel's size need not shrink. A revalidation would double the cost of reading
	// such a file, so the decision waits until the open has read the size.
	mayHaveRegrown := truncated && readOnly
	if !mayHaveRegrown {
		c.pages.noticeEarlierTruncate(n)
	}
	// After O_TRUNC the kernel sets the size to 0, even if another mount has written since.
	resetsSize := flags&unix.O_TRUNC != 0 && (vfs.IsReadable(flags) || n.file().readers.Load() > 0)
	if resetsSize {
		c.ExpectSizeReply(n)
	}
	open := func() error {
		keep, err = c.fs.Open(ctx, h.Handle, killPrivileges)
		return err
	}
	if flags&unix.O_TRUNC != 0 {
		err = c.truncateAtOpen(ctx, n, open)
	} else {
		err = open()
	}
	if mayHaveRegrown {
		n.truncatedClosed.CompareAndSwap(true, err != nil || h.SizeAtOpen < n.maxSize.Load())
		c.pages.noticeEarlierTruncate(n)
	}
	// Revoke the attribute warranty, so that the first read sends a GETATTR, which drops stale pages
	// and records the access. If the kernel drops all pages at this open, the first read sends a
	// READ anyway, and the warranty can stay.
	rereads := readOnly && !keep && h.SizeAtOpen > 0 && !truncated && !n.mayShowPadding()
	if !rereads || c.cfg.TTL > c.ImplicitTTL() {
		c.warranties.revokeOnOpen(n.Ino)
		c.ExpireAttrs(&n.File)
	}
	if flags&unix.O_TRUNC != 0 {
		n.NoteSize(0)
	}
	if resetsSize && h.SizeAtOpen > 0 {
		c.pages.askForRevalidation(n)
		c.pages.markStale(n.Ino)
	}
	if err == nil {
		c.finishOpen(h, ctx.Thread)
		c.catchUpSize(ctx, h)
		if h.hiddenWriter || flags&unix.O_TRUNC != 0 {
			c.NarrowSize(ctx, n)
		}
	}
	return keep, err
}

// catchUpSize refreshes a file that another mount has changed between the lookup and the open. This
// mount had no right to cache the size then, so the writer has not waited for a refresh.
// sendfile(2) would stop at the size from the lookup.
//
// The kernel may have the old size even if the latest reply had the new size, because the
// invalidation for the change makes the kernel ignore a reply that is on its way. So catchUpSize
// also consults the lower bound.
func (c *Cache) catchUpSize(ctx *state.Caller, h *Handle) {
	n := h.n
	if c.cfg.Standalone || !vfs.IsReadable(h.Flags) || h.Flags&unix.O_TRUNC != 0 {
		return
	}
	least, _ := n.Size.Get()
	if h.SizeAtOpen == n.sentSize.Load() && h.SizeAtOpen <= max(least, n.minSize.Load()) {
		return
	}
	if c.fs.IsShared(&n.File) || c.pages.isStale(n) { // otherwise the kernel has made the change itself
		c.pages.markStale(n.Ino)
		c.unlessDown(ctx, n, c.pages.refresh)
	}
}

// count adds a new handle to the counts of its file.
func (h *Handle) count() {
	if vfs.IsReadable(h.Flags) {
		h.n.mutableFile().readers.Add(1)
	}
	h.writesCache = vfs.IsWritable(h.Flags) && h.Flags&unix.O_APPEND == 0 // fcntl(2) can clear O_DIRECT
	if h.writesCache {
		h.n.mutableFile().eof.cachedWriters.Add(1)
	}
	if vfs.IsWritable(h.Flags) && h.Flags&unix.O_DIRECT != 0 {
		h.noteDirectWriter()
	}
	if h.hiddenWriter {
		h.n.mutableFile().hiddenWriters.Add(1)
	}
}

// noteDirectWriter counts a handle that has O_DIRECT. A program can also set that flag with
// fcntl(2), which the kernel does not report. So each direct write calls noteDirectWriter too.
func (h *Handle) noteDirectWriter() {
	if !h.writesDirectly.Swap(true) {
		s := h.n.mutableFile()
		s.directWriters.Add(1)
		if s.remote.unreachable.Swap(false) { // the revalidation may have failed only temporarily
			s.remote.asked.Add(1)
		}
	}
}

// OpenCreated is vfs.FS.OpenCreated for a file that a thread has created. It initializes h.
//
// A remote shard reports changes of a file only after the mount has read or written the file (U28),
// and a CREATE does neither. No page can become stale meanwhile, because the kernel gets pages only
// by a read or a write. The size has no term, so the kernel fetches the size before it reads or shows
// the size. sendfile(2) does not, but a handle that can read has the right to cache the size, and
// the recall of that right reads the file (Refresh). For the loss of that right, see subscribeCreated.
func (c *Cache) OpenCreated(
	ctx context.Context, h *Handle, n *Inode, flags, thread uint32, author ids.Author, inode *namespace.Inode,
) {
	h.Handle = c.fs.NewHandle(&n.File, flags)
	h.n = n
	c.warranties.revokeOnOpen(n.Ino)
	c.fs.OpenCreated(ctx, h.Handle, author, inode)
	c.finishOpen(h, thread)
	if !c.isColocated(n) && !c.fs.FillsQueuedFile(h.Handle) { // otherwise current attributes take no round trip
		n.mutableFile().creation.Store(&creation{thread: thread, inode: *inode})
	}
}

// finishOpen decides whether a new handle bypasses the page cache.
//
// A handle with O_APPEND bypasses the cache. The cache would split a write at a page boundary into
// two requests, and another mount's append could land in the middle of the line.
//
// Kernels without kernel.MapAppends refuse a shared mapping of such a handle. That is the lesser evil:
// the program gets an error from mmap(2), but nobody would report a torn line.
//
// A handle of an append-only file bypasses the cache too, since a mapping could overwrite the file.
func (c *Cache) finishOpen(h *Handle, thread uint32) {
	h.hiddenWriter = vfs.IsWritable(h.Flags) && proc.IsHidden(thread)
	h.count()
	h.Direct = h.Flags&unix.O_APPEND != 0 && vfs.IsWritable(h.Flags) || h.AppendOnly()
	c.pageOut.opened(h)
	if vfs.IsWritable(h.Flags) {
		h.n.maxSize.Store(unknownSize)
	}
}

// Release must be called when a handle, and so every mapping made through it, is gone.
func (c *Cache) Release(h *Handle) {
	if vfs.IsReadable(h.Flags) {
		h.n.mutableFile().readers.Add(-1)
	}
	if h.writesCache {
		h.n.mutableFile().eof.cachedWriters.Add(-1)
	}
	if h.writesDirectly.Load() {
		h.n.mutableFile().directWriters.Add(-1)
	}
	if h.hiddenWriter {
		h.n.mutableFile().hiddenWriters.Add(-1)
	}
	h.n.file().eof.onRelease(h)
	c.pageOut.released(h)
}

// SavedHandle is the state of a Handle, apart from its vfs.Handle.
type SavedHandle struct {
	Direct, Maps bool
	// Release 0.2.0 ignores these fields.
	HiddenWriter bool       `cbor:",omitempty"`
	Size         *SavedSize `cbor:",omitempty"`
}

// Save returns the state of a handle.
func (h *Handle) Save() SavedHandle {
	return SavedHandle{Direct: h.Direct, Maps: h.maps.Load(), HiddenWriter: h.hiddenWriter, Size: h.n.Size.save()}
}

// RestoreHandle is the inverse of Handle.Save. h.Handle must be set.
func (c *Cache) RestoreHandle(h *Handle, n *Inode, saved SavedHandle) {
	h.n = n
	h.Direct = saved.Direct
	h.hiddenWriter = saved.HiddenWriter
	h.count()
	size := saved.Size
	if size == nil { // release 0.2.0 passes on only the lower bound
		size = &SavedSize{Least: n.MinSize(), Likely: n.MinSize(), Most: unknownSize, Largest: unknownSize}
	}
	n.Size.restore(size)
	c.pages.askForRevalidation(n) // another node may have truncated the file during the pause
	n.mutableFile().eof.everRead.Store(true)
	n.mutableFile().eof.readSinceAppend.Store(true) // an append may be waiting that the predecessor has not served
	n.mutableFile().bypass.pageRead.Store(true)
	c.pageOut.opened(h)
	if saved.Maps {
		n.mutableFile().eof.onPageRead(h)
	}
}
