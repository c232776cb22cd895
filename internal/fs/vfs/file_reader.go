package vfs

import (
	"cmp"
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A FileReader reads the state of Files. Unlike a state.Reader, it waits for the writes to a file
// that this mount or another one has buffered.
type FileReader struct {
	*state.Reader
	store     state.Store
	leases    Leases
	rights    Rights
	writeBack WriteBack
}

// NewFileReader returns a reader for a mount of the directory root; see state.NewReader.
func NewFileReader(store Store, root ids.Ino, rootTimeout time.Duration) *FileReader {
	leases := store.Leases()
	return &FileReader{state.NewReader(store, leases, root, rootTimeout), store, leases, store.Rights(), store.WriteBack()}
}

// StateOf returns a subgroup's state at a file's timestamp. For a live file it returns the current
// state, which in the namespace includes the changes that any mount has queued for the file.
func (sr *FileReader) StateOf(ctx index.Scope, f *File, sub ids.Subgroup) (index.Reader, error) {
	if f.Live() && sub == ids.Namespace {
		return sr.Settled(ctx, nil, f.claim(namespace.Listing))
	} else if f.Live() {
		return sr.Latest(ctx, sub)
	}
	return sr.AsOf(ctx, sub, f.At)
}

// Contents returns the state of a file's data shard at its timestamp. For a live file, it includes
// every write that has returned on any mount.
func (sr *FileReader) Contents(ctx index.Scope, f *File) (index.Reader, error) {
	if err := sr.awaitWrites(ctx, f); err != nil {
		return nil, err
	}
	if err := sr.settle(ctx, f, sawNamespace(ctx)); err != nil {
		return nil, err
	}
	return sr.StateOf(ctx, f, sr.store.DataShard(f.Ino))
}

// awaitWrites waits until a file's data shard has the writes that have returned on this mount.
func (sr *FileReader) awaitWrites(ctx context.Context, f *File) error {
	if err := sr.writeBack.AwaitCreated(ctx, f.Ino); err != nil {
		return err
	}
	return f.state().writes.Await(ctx)
}

// FileAttr returns the data shard's part of a regular file's attributes. An Impatient caller gets ErrGroupDown
// instead of waiting for that shard.
func (sr *FileReader) FileAttr(ctx context.Context, f *File) (a contents.Attr, err error) {
	if a, queued := sr.writeBack.QueuedAttr(f.Ino); queued && f.Live() && f.Idle() {
		return a, nil
	}
	current := sawNamespace(ctx)
	err = sr.readShard(ctx, sr.store.DataShard(f.Ino), func(ctx index.Scope) error {
		r, err := sr.leasedContents(ctx, f, current)
		if err == nil && f.Live() {
			// A confined client may not read a file whose directory has been moved out of its root.
			// The read must fail, because a withheld row would look like an empty file.
			r = index.Strict(r)
		}
		if err == nil {
			a, _ = contents.Stat(r, f.Ino)
		}
		return err
	})
	return a, err
}

// ReportedAttr is like FileAttr, for the upkeep of the kernel's cache. The result includes the
// mount's own writes and the changes that OnApply has reported, but not the writes that other
// mounts are buffering. A remote shard goes on to report later changes of the file.
//
// ReportedAttr asks for no right and no lease. If it recalled the writer's right to buffer, a
// writer could never buffer while any other kernel remembers the file. And a writer may be waiting
// for this mount to refresh its kernel, so a request for a lease would delay that writer too.
func (sr *FileReader) ReportedAttr(ctx context.Context, f *File) (contents.Attr, error) {
	return sr.reportedAttr(ctx, f, false)
}

// EntryAttr is like FileAttr for a live file, for the reply to a lookup. If the shard is remote and
// no lease covers the file, the result is only that of ReportedAttr, which saves a round trip.
//
// Without the lease the reply has no term, so the kernel fetches the attributes again before it
// shows them, opens the file or reads from the file. Only statx(2) with AT_STATX_DONT_SYNC shows
// the result itself, and that flag asks for possibly old values. sendfile(2) does use the size of an
// open file without asking, but the mount has heard of every change of such a file that has
// returned (U36).
func (sr *FileReader) EntryAttr(ctx context.Context, f *File) (contents.Attr, error) {
	if !state.IsRemote(sr.store, sr.store.DataShard(f.Ino)) {
		return sr.FileAttr(ctx, f)
	}
	return sr.reportedAttr(ctx, f, true)
}

// reportedAttr is ReportedAttr. If wantsLease is set, a read without a lease counts as a miss.
func (sr *FileReader) reportedAttr(ctx context.Context, f *File, wantsLease bool) (a contents.Attr, err error) {
	if a, queued := sr.writeBack.QueuedAttr(f.Ino); queued && f.Idle() {
		return a, nil
	}
	sub := sr.store.DataShard(f.Ino)
	err = sr.readShard(ctx, sub, func(ctx index.Scope) (err error) {
		if err := sr.awaitWrites(ctx, f); err != nil {
			return err
		}
		if wantsLease {
			sr.Covers(ctx, sub, f.claim(namespace.Contents), 0)
		}
		var r index.Reader
		if state.IsRemote(sr.store, sub) {
			r = sr.store.Applied(ctx, sub)
		} else if r, err = sr.Latest(ctx, sub); err != nil {
			return err
		}
		a, _ = contents.Stat(index.Strict(r), f.Ino)
		return nil
	})
	return a, err
}

// leasedContents is like Contents, but saves the round trip if a lease covers the file. The state
// is then not fixed at a timestamp, and two reads may see different states. So use the result for a
// single read, of the file's attributes or of its bytes. current says that the request has already
// made a linearizable read of the namespace.
func (sr *FileReader) leasedContents(ctx index.Scope, f *File, current bool) (index.Reader, error) {
	sub := sr.store.DataShard(f.Ino)
	if err := sr.awaitWrites(ctx, f); err != nil {
		return nil, err
	}
	if f.Live() && sr.Covers(ctx, sub, f.claim(namespace.Contents), 0) {
		// The lease shows that no other mount has an intent, which a buffered write would need.
		return sr.store.Applied(ctx, sub), nil
	}
	if err := sr.settle(ctx, f, current); err != nil {
		return nil, err
	}
	return sr.StateOf(ctx, f, sub)
}

// readShard runs work, which reads a data shard, in a separate Scope. A failed read then does not
// fail the whole request, which may be able to go on without the shard.
func (sr *FileReader) readShard(ctx context.Context, sub ids.Subgroup, work func(index.Scope) error) error {
	switch c, ok := ctx.(*state.Caller); {
	case ok && sr.store.Colocated(sub): // such a shard fails with the namespace, so save the allocation
		return index.Outcome(c, work(c))
	case ok && c.Impatient:
		return state.UnlessDown(ctx, sr.store, sub, work)
	}
	return index.Read(ctx, work)
}

// currentInode returns a live file's inode without relying on a lease, and the current state of the
// namespace in which it has found the inode.
func (sr *FileReader) currentInode(ctx index.Scope, f *File) (r index.Reader, inode namespace.Inode, err error) {
	if !sr.store.CanReadLatest(ids.Namespace) {
		if _, err = sr.Delivered(ctx, ids.Namespace); err != nil {
			return nil, inode, err
		}
	}
	if r, err = sr.Settled(ctx, sr.store.Applied(ctx, ids.Namespace), f.claim(namespace.Listing)); err != nil {
		return nil, inode, err
	}
	if inode, err = namespace.Stat(r, f.Ino); err == nil {
		f.NoteInode(&inode)
	}
	return r, inode, f.StaleIfMissing(err)
}

// checkNotLost fails with contents.ErrLost if a regular file is lost at its timestamp.
func (sr *FileReader) checkNotLost(ctx context.Context, f *File) error {
	a, err := sr.FileAttr(ctx, f)
	if err == nil && a.Lost {
		return contents.ErrLost
	}
	return err
}

// checkContents fails unless the bytes that the caller has read of a file still exist. The check uses
// what this mount knows of the namespace. For a file in history, the shard may know newer rules, so
// history.History.CheckContentsRetained must follow.
func (sr *FileReader) checkContents(ctx index.Scope, f *File) error {
	if f.Live() {
		return sr.checkPurged(ctx, f)
	}
	rules := state.RulesAt(ctx, sr.store, f.At).WithPinsOf(sr.store.Self())
	return index.Outcome(ctx, rules.Check(f.Ino, f.At, retain.Contents))
}

// checkPurged fails with retain.ErrPurged if IsPurged holds for a file.
func (sr *FileReader) checkPurged(ctx index.Scope, f *File) error {
	if sr.IsPurged(ctx, f.Ino, cmp.Or(f.At, hlc.Latest)) {
		return retain.ErrPurged
	}
	return ctx.ReadErr()
}

// Subscribe makes a remote shard report all later changes to a file.
func (sr *FileReader) Subscribe(ctx context.Context, ino ids.Ino) error {
	sub := sr.store.DataShard(ino)
	return sr.readShard(ctx, sub, func(ctx index.Scope) error {
		contents.Stat(sr.store.Applied(ctx, sub), ino)
		return nil
	})
}

// InodeState is like StateOf for the namespace, for a caller that reads only the file's inode and its extended
// attributes. Inode.Quota may be out of date.
func (sr *FileReader) InodeState(ctx index.Scope, f *File) (index.Reader, error) {
	if f.Live() {
		if r, _ := sr.LeasedInode(ctx, f.claim(namespace.Listing), 0); r != nil {
			return r, nil
		}
	}
	return sr.StateOf(ctx, f, ids.Namespace)
}

// inode is like currentInode, with the limits of InodeState.
func (sr *FileReader) inode(ctx index.Scope, f *File) (index.Reader, namespace.Inode, error) {
	if r, inode := sr.LeasedInode(ctx, f.claim(namespace.Listing), 0); r != nil {
		return r, inode, nil
	}
	return sr.currentInode(ctx, f)
}
