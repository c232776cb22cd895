package fusefs

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/objects"
	"dfs/namespace"
)

// accesses notes when something is read here, by the rule of relatime: if it was changed since it was last read, or has not
// been read for a day. Nobody waits for that. What is read within a second is told to the others together, and until then
// it shows at this node only. A crash of the node loses it.
//
// Somebody may set the atime meanwhile: then the access does not stand any more (U14).
type atimeTracker struct {
	f     *filesystem
	wake  chan struct{}
	count atomic.Int32 // len(noted) + len(sent), so that the common case takes no lock

	// sending is held from when accesses are taken until they are submitted: who sets an atime here comes before or after all of
	// that.
	flushMu  killableMutex
	mu       sync.Mutex
	pending  map[ids.Ino]namespace.Access
	inFlight map[ids.Ino]namespace.Access // being told; changed only by who holds sending
}

const (
	atimeFlushDelay   = time.Second
	atimeFinalTimeout = time.Second    // with the accesses that are left when the filesystem is unmounted
	relatimeMaxAge    = 24 * time.Hour // after which a file was not read for long, though it was not changed
)

func newAtimeTracker(f *filesystem) *atimeTracker {
	return &atimeTracker{f: f, wake: make(chan struct{}, 1), pending: map[ids.Ino]namespace.Access{}}
}

// shown returns the atime that an inode has here, where the others have the given times.
func (a *atimeTracker) localAtime(ino ids.Ino, atime, ctime int64) int64 {
	if a.count.Load() == 0 {
		return atime
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, batch := range [...]map[ids.Ino]namespace.Access{a.inFlight, a.pending} {
		if s, ok := batch[ino]; ok && s.Stands(atime, ctime) {
			atime = s.At
		}
	}
	return atime
}

// readInode is called when a directory or a symbolic link is read.
func (a *atimeTracker) recordInodeRead(n *node, flags uint32, inode *namespace.Inode) {
	if n.live() && inode.Flags&namespace.NoAtime == 0 {
		a.record(n.ino, flags, a.localAtime(n.ino, inode.Atime, inode.Ctime), inode.Mtime, inode.Ctime)
	}
}

// readFile is called with what the kernel is told about a live file before it reads through a handle. It reports whether the file
// has another atime now.
func (a *atimeTracker) recordFileRead(h *handle, inode *namespace.Inode, attr *fuse.Attr) (moved bool) {
	h.accessed.Store(true)
	if h.flags&syscall.O_ACCMODE == syscall.O_WRONLY || inode.Flags&namespace.NoAtime != 0 {
		return false
	}
	return a.record(h.n.ino, h.flags, joinTime(attr.Atime, attr.Atimensec), joinTime(attr.Mtime, attr.Mtimensec), joinTime(attr.Ctime, attr.Ctimensec))
}

// readUnasked is called when the kernel reads without having asked for the attributes: for a mapping, or with O_DIRECT.
func (a *atimeTracker) recordDirectRead(ctx context.Context, h *handle) {
	var attr fuse.Attr
	r, err := a.f.namespace(ctx, h.n)
	if err != nil {
		return
	}
	if inode, err := namespace.Stat(r, h.n.ino); err == nil && a.f.attrOf(ctx, h.n, &inode, &attr) == nil {
		a.recordFileRead(h, &inode, &attr)
	}
}

// read notes an access with the flags of open(2), if it is one to be noted. The times are those that show here.
func (a *atimeTracker) record(ino ids.Ino, flags uint32, atime, mtime, ctime int64) (recorded bool) {
	now := int64(a.f.store.Physical())
	if !a.needsUpdate(now, atime, mtime, ctime) || flags&syscall.O_NOATIME != 0 {
		return false
	}
	next := namespace.Access{Ino: ino, Was: atime, At: max(now, ctime+1)} // the clock of who changed it may be ahead
	a.mu.Lock()
	defer a.mu.Unlock()
	if s, ok := a.pending[ino]; ok && s.At == atime {
		next.Was = s.Was
	}
	a.pending[ino] = next
	a.updateCountLocked()
	select {
	case a.wake <- struct{}{}:
	default:
	}
	return true
}

// due says whether reading something moves its atime.
func (a *atimeTracker) needsUpdate(now, atime, mtime, ctime int64) bool {
	recent := atime > mtime && atime > ctime && now-atime < int64(relatimeMaxAge)
	return !recent && !a.f.cfg.NoAtime
}

// dueOf is due of a file with the attributes that show here.
func (a *atimeTracker) fileNeedsUpdate(inode *namespace.Inode, attr *fuse.Attr) bool {
	return inode.Flags&namespace.NoAtime == 0 && a.needsUpdate(int64(a.f.store.Physical()),
		joinTime(attr.Atime, attr.Atimensec), joinTime(attr.Mtime, attr.Mtimensec), joinTime(attr.Ctime, attr.Ctimensec))
}

func (a *atimeTracker) updateCountLocked() { a.count.Store(int32(len(a.pending) + len(a.inFlight))) }

// setting is called before an atime is set here: earlier accesses do not count any more.
func (a *atimeTracker) discard(ctx context.Context, ino ids.Ino) error {
	if err := a.flushMu.lock(ctx); err != nil {
		return err
	}
	defer a.flushMu.unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.pending, ino)
	delete(a.inFlight, ino)
	a.updateCountLocked()
	return nil
}

// run tells the others, until the mount is gone.
func (a *atimeTracker) run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-a.wake:
			timer := time.NewTimer(atimeFlushDelay)
			select {
			case <-ctx.Done():
			case <-timer.C:
				a.flush(ctx)
			}
			timer.Stop()
		}
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), atimeFinalTimeout)
	defer cancel()
	a.flush(last)
}

// send tells the others what was noted. What they cannot be told is forgotten.
func (a *atimeTracker) flush(ctx context.Context) {
	for _, call := range a.submit(ctx) {
		_, _ = call.Wait(ctx)
	}
	if a.flushMu.lock(ctx) != nil {
		return // the mount is gone
	}
	defer a.flushMu.unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.inFlight = nil
	a.updateCountLocked()
}

// submit submits as few operations as there are subgroups that have the atimes.
func (a *atimeTracker) submit(ctx context.Context) (calls []Call) {
	if a.flushMu.lock(ctx) != nil {
		return nil
	}
	defer a.flushMu.unlock()
	a.mu.Lock()
	a.inFlight, a.pending = a.pending, map[ids.Ino]namespace.Access{}
	a.mu.Unlock()
	inodes, files := a.partition()
	submit := func(sub ids.Subgroup, op []byte) {
		if call, err := a.f.store.Submit(ctx, sub, op); err == nil {
			calls = append(calls, call)
		}
	}
	for batch := range slices.Chunk(inodes, namespace.MaxBatch) {
		submit(ids.Namespace, namespace.Touch{Inodes: batch}.Encode())
	}
	for sub, all := range files {
		for batch := range slices.Chunk(all, objects.MaxBatch) {
			submit(sub, objects.Touch{Files: batch}.Encode())
		}
	}
	return calls
}

// sort finds out who has the atimes. That of a file is the inode's until somebody sets it.
func (a *atimeTracker) partition() (inodes []namespace.Access, files map[ids.Subgroup][]objects.Access) {
	files = map[ids.Subgroup][]objects.Access{}
	state := map[ids.Subgroup]index.Reader{}
	for ino, s := range a.inFlight {
		sub := a.f.store.DataShard(ino)
		if state[sub] == nil {
			state[sub] = a.f.store.Applied(sub)
		}
		if file, _ := objects.Stat(state[sub], ino); file.Set&objects.AtimeSet != 0 {
			files[sub] = append(files[sub], objects.Access(s))
		} else {
			inodes = append(inodes, s)
		}
	}
	return inodes, files
}
