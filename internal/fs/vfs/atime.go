package vfs

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// Atimes maintains access times by the relatime rule: a read updates the atime if the inode
// has changed since the last read, or if the atime is a day old. Reads never wait for the update.
// Updates are submitted in batches once a second; until then they are visible only on this node,
// and a crash loses them.
//
// An atime that is set explicitly in the meantime overrides the pending update (U14).
type Atimes struct {
	store    Store
	disabled bool // Config.NoAtime
	strict   bool // Config.StrictAtime

	wake  chan struct{}
	count atomic.Int32 // len(pending) + len(inFlight), for a lock-free fast path

	// flushMu is held from taking a batch until it is submitted, so that an explicit change of the
	// atime is ordered before or after the whole batch.
	flushMu  state.Mutex
	touches  []touch // of the batch in flight; guarded by flushMu
	mu       sync.Mutex
	pending  map[ids.Ino]access
	inFlight map[ids.Ino]access // being submitted; changes also require flushMu
}

// An access is a pending update of an atime.
type access struct {
	namespace.Access
	file    *File
	ctime   int64 // as the read saw it
	regular bool  // the inode is a regular file
}

// A touch is a submitted Touch operation, with the updates that it carries.
type touch struct {
	call    state.Call
	updates []access
}

const (
	atimeFlushDelay   = time.Second
	atimeFinalTimeout = time.Second    // for the last flush, at unmount
	relatimeMaxAge    = 24 * time.Hour // age at which an unchanged file's atime is updated
)

func newAtimes(store Store, disabled, strict bool) *Atimes {
	return &Atimes{
		store: store, disabled: disabled, strict: strict,
		wake: make(chan struct{}, 1), pending: map[ids.Ino]access{},
		flushMu: state.Mutex{Scheduler: store.Scheduler()},
	}
}

// localAtime returns a file's atime including this node's updates, given its replicated atime and ctime.
func (a *Atimes) localAtime(f *File, atime, ctime int64) int64 {
	if a.count.Load() == 0 {
		return deliveredAtime(f, atime, ctime)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	atime = deliveredAtime(f, atime, ctime)
	for _, batch := range [...]map[ids.Ino]access{a.inFlight, a.pending} {
		if s, ok := batch[f.Ino]; ok && s.Applies(atime, ctime) {
			atime = s.At
		}
	}
	return atime
}

// deliveredAtime is like localAtime, but includes only the file's last delivered update.
//
// The caller may have read the times a while ago, because a request reads the inode and then waits for
// the data shard. An update that is delivered meanwhile is neither in those times nor pending. Without
// that update, the atime would step back, and a read would update the atime again.
//
// The update applies only to the very times that its read saw. An explicit change may restore the old
// atime, but never the old ctime.
func deliveredAtime(f *File, atime, ctime int64) int64 {
	if s := f.lastAccess.Load(); s != nil && s.OldAtime == atime && s.ctime == ctime {
		return s.At
	}
	return atime
}

// RecordRead records a read of a directory or symbolic link that was opened with these flags.
func (a *Atimes) RecordRead(f *File, flags uint32, inode *namespace.Inode) {
	if f.Live() && inode.Flags&namespace.NoAtime == 0 {
		ctime := inode.ChangeTime()
		a.record(f, false, flags, a.localAtime(f, inode.Atime, ctime), inode.Mtime, ctime)
	}
}

// RecordFileRead records that the kernel is about to read a live file through h, and reports
// whether the read has changed the atime.
func (a *Atimes) RecordFileRead(h *Handle, attr *Attr) (moved bool) {
	h.accessed.Store(true)
	if h.Flags&unix.O_ACCMODE == unix.O_WRONLY || attr.Flags&namespace.NoAtime != 0 {
		return false
	}
	return a.record(h.File, attr.Type() == namespace.Regular, h.Flags, attr.Atime, attr.Mtime, attr.Ctime)
}

// record queues an atime update if the relatime rule and the open(2) flags call for one. The times
// are those visible on this node.
func (a *Atimes) record(f *File, regular bool, flags uint32, atime, mtime, ctime int64) (recorded bool) {
	now := int64(a.store.Physical())
	if !a.needsUpdate(now, atime, mtime, ctime) || flags&unix.O_NOATIME != 0 {
		return false
	}
	// The ctime may come from a clock that is ahead. The new atime must exceed the ctime, or the
	// next read would need another update.
	next := namespace.Access{Ino: f.Ino, OldAtime: atime, At: max(now, ctime+1)}
	a.mu.Lock()
	defer a.mu.Unlock()
	if s, ok := a.pending[f.Ino]; ok && s.At == atime {
		next.OldAtime = s.OldAtime
	}
	a.pending[f.Ino] = access{Access: next, file: f, ctime: ctime, regular: regular}
	a.updateCountLocked()
	tasks.Poke(a.wake)
	return true
}

// needsUpdate reports whether a read would update the atime.
func (a *Atimes) needsUpdate(now, atime, mtime, ctime int64) bool {
	recent := atime > mtime && atime > ctime && now-atime < int64(relatimeMaxAge)
	return (a.strict || !recent) && !a.disabled
}

// ReadUpdatesAtime reports whether a read of a file with these attributes would update its atime.
func (a *Atimes) ReadUpdatesAtime(attr *Attr) bool {
	return attr.Flags&namespace.NoAtime == 0 &&
		a.needsUpdate(int64(a.store.Physical()), attr.Atime, attr.Mtime, attr.Ctime)
}

func (a *Atimes) updateCountLocked() { a.count.Store(int32(len(a.pending) + len(a.inFlight))) }

// discard drops an inode's pending updates, and waits for an update that is in flight. It is called
// before the atime is set explicitly. Otherwise, after "cat f; touch -a -d yesterday f", the late
// update for cat could replace the time that touch has set (U14).
func (a *Atimes) discard(ctx context.Context, ino ids.Ino) error {
	if a.count.Load() == 0 {
		return nil
	}
	a.mu.Lock()
	delete(a.pending, ino)
	_, inFlight := a.inFlight[ino]
	a.updateCountLocked()
	a.mu.Unlock()
	if !inFlight {
		return nil
	}
	if err := a.flushMu.Lock(ctx); err != nil {
		return err
	}
	defer a.flushMu.Unlock()
	for _, t := range a.touches { // the caller's operation could overtake background operations
		if _, err := state.Await(ctx, t.call); !t.call.Ready() {
			return err
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.pending, ino)
	delete(a.inFlight, ino)
	a.updateCountLocked()
	return nil
}

// run sends updates until ctx ends, and once more after that.
func (a *Atimes) run(ctx context.Context) {
	state.RunBatched(ctx, a.store.Scheduler(), a.wake, atimeFlushDelay, atimeFinalTimeout, a.update)
}

// update sends the pending updates and waits for their delivery. Updates that fail are dropped.
func (a *Atimes) update(ctx context.Context) {
	for _, t := range a.send(state.AsBackground(ctx)) {
		if _, err := t.call.Wait(ctx); err != nil {
			continue
		}
		for _, s := range t.updates {
			s.file.lastAccess.Store(new(s))
		}
	}
	if a.flushMu.Lock(ctx) != nil {
		return // unmounted
	}
	defer a.flushMu.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.inFlight = nil
	a.touches = nil
	a.updateCountLocked()
}

// send submits the pending updates, batched by subgroup.
func (a *Atimes) send(ctx context.Context) (touches []touch) {
	if a.flushMu.Lock(ctx) != nil {
		return nil
	}
	defer a.flushMu.Unlock()
	a.mu.Lock()
	a.inFlight = a.pending
	a.pending = map[ids.Ino]access{}
	batch := slices.Collect(maps.Values(a.inFlight))
	a.mu.Unlock()
	slices.SortFunc(batch, func(a, b access) int { return cmp.Compare(a.Ino, b.Ino) })
	// A group that goes down must not keep flushMu locked.
	ctx, cancel := a.store.Scheduler().WithTimeout(ctx, defaultGroupTimeout)
	defer cancel()
	for _, s := range batch {
		_ = a.store.WriteBack().AwaitCreated(ctx, s.Ino) // on failure, the update is dropped
	}
	updates, _ := index.ReadValue(ctx, func(ctx index.Scope) atimeUpdates { return a.partition(ctx, batch) })
	send := func(sub ids.Subgroup, op []byte, batch []access) {
		if call, err := a.store.Submit(ctx, sub, op, state.SubmitOptions{}); err == nil {
			touches = append(touches, touch{call, batch})
		}
	}
	for batch := range slices.Chunk(updates.inodes, namespace.MaxBatch) {
		var op namespace.Touch
		for _, s := range batch {
			op.Inodes = append(op.Inodes, s.Access)
		}
		send(ids.Namespace, op.Encode(), batch)
	}
	for _, sub := range slices.Concat(state.ByGroup(a.store, slices.Sorted(maps.Keys(updates.files)))...) {
		for batch := range slices.Chunk(updates.files[sub], contents.MaxBatch) {
			var op contents.Touch
			for _, s := range batch {
				op.Files = append(op.Files, contents.Access(s.Access))
			}
			send(sub, op.Encode(), batch)
		}
	}
	a.touches = touches
	return touches
}

// atimeUpdates holds updates by the subgroup that stores the atime. A file's atime is in the
// namespace until it is first set explicitly, and in its data shard afterwards.
type atimeUpdates struct {
	inodes []access
	files  map[ids.Subgroup][]access
}

func (a *Atimes) partition(ctx index.Scope, batch []access) atimeUpdates {
	u := atimeUpdates{files: map[ids.Subgroup][]access{}}
	for _, s := range batch {
		switch sub := a.store.DataShard(s.Ino); {
		case state.IsDown(a.store, sub): // the update is dropped
		case s.regular && a.inDataShard(ctx, s.Ino, sub): // the search for a directory's row would be a round trip
			u.files[sub] = append(u.files[sub], s)
		default:
			u.inodes = append(u.inodes, s)
		}
	}
	return u
}

func (a *Atimes) inDataShard(ctx index.Scope, ino ids.Ino, sub ids.Subgroup) bool {
	file, _ := contents.Stat(a.store.Applied(ctx, sub), ino)
	return file.Set&contents.AtimeSet != 0
}
