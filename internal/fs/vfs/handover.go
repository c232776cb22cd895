package vfs

import (
	"context"

	"dfs/internal/fs/filelocks"
	"dfs/internal/fs/orphans"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// In a live upgrade, a new process takes over the mount while files stay open and locked. The old
// FS pauses, and passes its state to the new FS:
//
//	old:  Locks.AwaitStart --> Pause.Set --> requests end --> Quiesce --> Save, File.Save, Handle.Save
//	new:  New --> Restore, File.Restore, RestoreHandle

// Quiesce makes all buffered work durable, and waits for the work that requests have left behind.
func (fs *FS) Quiesce(ctx context.Context) error {
	fs.Atimes.update(ctx)
	fs.outbox.SendCloses(ctx)
	if err := fs.store.Sync(ctx); err != nil {
		return err
	}
	if err := fs.Tasks.Wait(ctx); err != nil {
		return err
	}
	fs.AnnouncePause() // again, because the work above may have taken longer than namespace.MaxPause
	if err := fs.leases.ReturnAll(ctx); err != nil {
		return err
	}
	return fs.store.Sync(ctx)
}

// Saved is the state of an FS, apart from its files and handles.
type Saved struct {
	Tickets uint64
	Orphans orphans.Saved
}

// SavedFile is the state of a File that has been opened.
type SavedFile struct {
	Quota              ids.Quota
	WasLocked          bool
	Failures, Reported uint64 // see writeErrors
	LastError          errs.Kind
}

// SavedHandle is the state of a Handle.
type SavedHandle struct {
	Flags      uint32
	Home       ids.Ino // the Inode.Home of a live regular file, and otherwise 0
	LockIno    ids.Ino
	ExecOwner  uint64
	AppendOnly bool
	Lost       bool
	Failed     errs.Kind
	ErrorsSeen uint64
	Run        int
	LockOwners []uint64 // that have requested locks through the handle
	Latest     []uint64 // the LockOwners that may hold locks, and have used no other handle since
	// The outbox.Gap, if that is not empty. Release 0.2.0 ignores these fields.
	GapFrom int64 `cbor:",omitempty"`
	GapTo   int64 `cbor:",omitempty"`
}

// Save returns the state of a quiescent filesystem.
func (fs *FS) Save() Saved {
	return Saved{Tickets: fs.Locks.Save(), Orphans: fs.Reaper.Mount.Save()}
}

// Restore is the inverse of Save. It takes the place of Start, so existing locks stay valid.
func (fs *FS) Restore(s Saved) {
	fs.Reaper.Mount.Restore(s.Orphans)
	fs.Locks.Restore(s.Tickets)
}

// Save returns the state of a file in a quiescent filesystem, or nil if there is nothing to save.
// Save the file's handles first, because Handle.Save collects the errors of the last writes.
func (f *File) Save() *SavedFile {
	s := f.state()
	saved := SavedFile{f.quota(), f.WasLocked(), s.results.failures, s.results.reported, s.results.lastError}
	if saved == (SavedFile{}) {
		return nil
	}
	return &saved
}

// Restore is the inverse of Save.
func (f *File) Restore(saved *SavedFile) {
	if saved == nil {
		return
	}
	s := f.mutableState()
	s.quota.Store(uint64(saved.Quota))
	s.lockOwners.SetUsed(saved.WasLocked)
	s.results.writeErrors = writeErrors{failures: saved.Failures, lastError: saved.LastError, reported: saved.Reported}
}

// Save returns the state of a handle in a quiescent filesystem.
func (h *Handle) Save() SavedHandle {
	h.File.Idle() // collects the results
	locks := h.Locks.Save()
	h.mu.Lock()
	defer h.mu.Unlock()
	saved := SavedHandle{
		Flags: h.Flags, AppendOnly: h.appendOnly, Failed: h.failed,
		ErrorsSeen: h.errorsSeen, Lost: h.lost.Load(), Run: int(h.runStateLocked()),
		LockIno: locks.Ino, ExecOwner: locks.ExecOwner, LockOwners: locks.Owners, Latest: locks.Latest,
	}
	if from, to := h.gap.Range(); from < to {
		saved.GapFrom = from
		saved.GapTo = to
	}
	if h.unregister != nil {
		saved.Home = h.File.LeaseDir()
	}
	return saved
}

// RestoreHandle is the inverse of Handle.Save. It fails with errs.Corrupt if the state is inconsistent.
func (fs *FS) RestoreHandle(f *File, saved SavedHandle) (*Handle, error) {
	run := runState(saved.Run)
	if run < runNone || run > runWrote || run != runNone && !f.Live() {
		return nil, errs.New(errs.Corrupt, "restore a handle of inode %d: inconsistent write run", f.Ino)
	}
	h := fs.NewHandle(f, saved.Flags)
	h.author = ids.Author{Node: fs.store.Self(), UID: ids.UnknownUID}
	h.appendOnly = saved.AppendOnly
	h.failed = saved.Failed
	h.errorsSeen = saved.ErrorsSeen
	h.lost.Store(saved.Lost)
	if saved.GapFrom < saved.GapTo {
		h.gap.Add(saved.GapFrom, saved.GapTo)
	}
	if saved.Home != 0 {
		f.leaseDir.Store(uint64(saved.Home))
		fs.registerHandle(h)
	}
	if run != runNone {
		h.advanceRun(run, 0)
	}
	fs.Locks.RestoreHandle(&h.Locks, filelocks.SavedHandle{
		Ino: saved.LockIno, ExecOwner: saved.ExecOwner, Owners: saved.LockOwners, Latest: saved.Latest,
	})
	if IsWritable(h.Flags) && saved.Home != 0 {
		go func() { _ = fs.intendToWrite(index.NewScope(fs.ctx), h) }() // on failure, the next write tries again
	}
	return h, nil
}
