package vfs

import (
	"cmp"

	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Most calls return before they are durable, so a call can be lost while its program lives on. The
// script "cp -a a b && rm -r a" would then delete the only copy. Package losses prevents that. Its
// Ledger records which job has made each change, a job being a process with the commands that it
// starts. After a loss, the job's next change or sync fails. This file passes the mount's calls to
// the Ledger (U38).

// lossCaller implements losses.Caller.
type lossCaller struct{ *state.Caller }

// ThreadID implements losses.Caller. A command has only a process, whose ID is also that of its first thread.
func (c lossCaller) ThreadID() uint32                 { return cmp.Or(c.Thread, c.Process) }
func (c lossCaller) User() uint32                     { return c.Author().UID }
func (c lossCaller) Session() (uint32, bool)          { return c.Threads().Session(c.ThreadID()) }
func (c lossCaller) Lineage() []losses.Process        { return c.Threads().Lineage(c.ThreadID()) }
func (c lossCaller) Watch(process uint32) func() bool { return c.Threads().Watch(process) }

// sessionOf returns the session of the request that ctx belongs to, or 0 if that is not known.
func sessionOf(ctx *state.Caller) uint32 {
	if session, known := (lossCaller{ctx}).Session(); known {
		return session
	}
	return 0
}

// BeginChange must be called before a request changes a file, or the entries of a directory. It
// fails with errs.IO if the caller's job has to learn that earlier calls were lost. Otherwise it
// records the change as under way until ctx.End, so that a loss of this change can be reported too.
func (fs *FS) BeginChange(ctx *state.Caller, ino ids.Ino) error {
	ask := func() error { return fs.losses.Admit(lossCaller{ctx}, losses.Removal{}) }
	return fs.beginChange(ctx, ino, state.Maker{Ask: ask})
}

// BeginRemoval is BeginChange for a request that takes a name or bytes away, and so perhaps the source
// of a write. It also fails for the losses of other jobs, and for mapped pages that find no room.
func (fs *FS) BeginRemoval(ctx *state.Caller, r losses.Removal) error {
	if err := fs.pageOutBeforeRemoval(ctx, r.Ino); err != nil {
		return err
	}
	// The mark may cost a client a round trip. No scratch file is spared the first error for a later loss.
	if fs.losses.Summary().Count > 0 {
		names := func() index.Reader { return state.Draft(ctx, fs.store, fs.leases) }
		fs.scratch.mark(&r, fs.losses.JobOf(lossCaller{ctx}), names)
	}
	ask := func() error { return fs.losses.Admit(lossCaller{ctx}, r) }
	return fs.beginChange(ctx, r.Ino, state.Maker{Removes: r.MayTakeSource(), Ask: ask})
}

// BeginPurge is BeginRemoval for a purge. A node submits the purge, so the outbox cannot make it depend
// on the writes ahead of it (OX3). BeginPurge therefore waits until those writes are durable or lost.
func (fs *FS) BeginPurge(ctx *state.Caller) error {
	if err := fs.BeginRemoval(ctx, losses.Removal{Ino: fs.cfg.Root}); err != nil {
		return err
	}
	if err := fs.Sync(ctx, ids.Namespace); err != nil {
		return err
	}
	return state.MakerOf(ctx).Ask()
}

// beginChange implements BeginChange, and completes maker. The outbox calls maker.Ask again if a write
// fails before the change has its place there.
func (fs *FS) beginChange(ctx *state.Caller, ino ids.Ino, maker state.Maker) error {
	if err := maker.Ask(); err != nil {
		return err
	}
	if ctx.Job() == nil || maker.Removes { // a CREATE with O_TRUNC may find that the file exists
		maker.Job = fs.losses.JobOf(lossCaller{ctx})
		maker.Process = ctx.ProcessID()
		maker.Thread = ctx.Thread
		ctx.SetMaker(maker)
	}
	ctx.Track(fs.losses.Begin(ctx.Job(), ino))
	return nil
}

// beginWrite is BeginChange for a write. It also fails with the error of an earlier write through the handle.
//
// beginWrite never refuses a page-out, because the refusal would lose the pages.
func (fs *FS) beginWrite(ctx *state.Caller, w *Write) error {
	h := w.Handle
	if w.PageOut {
		last := h.job.Load()
		h.job.CompareAndSwap(last, fs.losses.Renew(last))
		ctx.Track(fs.losses.Begin(h.pageJob(), h.File.Ino))
		return nil
	}
	off := w.Off
	appends := w.Append
	ask := func() error {
		refused := fs.losses.Admit(lossCaller{ctx}, losses.Removal{})
		err := cmp.Or(h.refuseWrite(ctx), refused)      // the file's own error, such as ENOSPC, says more
		if err == nil && h.continuesGap(off, appends) { // also if an fsync(2) has just taken the error
			return errBehindGap
		}
		return err
	}
	if err := fs.beginChange(ctx, h.File.Ino, state.Maker{Ask: ask}); err != nil {
		return err
	}
	if !ctx.Job().SharesSession(h.job.Load()) { // a newer Job of the session would be too late for the dirty pages
		h.job.Store(ctx.Job())
	}
	if appends {
		return nil
	}
	return fs.checkGap(ctx, h, off)
}

// pageJob returns the job that has written the mapped pages of a handle. The kernel writes those back on
// its own behalf, so the request does not identify a job. The pages count as written by the last job that
// has opened the handle or written through it.
func (h *Handle) pageJob() *losses.Job { return cmp.Or(h.job.Load(), losses.UnknownJob) }

// CheckFsync must be called before Fsync for an application, and again if the mount has noticed a loss
// meanwhile. It fails like BeginChange.
func (fs *FS) CheckFsync(ctx *state.Caller, h *Handle) error {
	if err := fs.losses.Admit(lossCaller{ctx}, losses.Removal{}); err != nil {
		err = cmp.Or(h.syncError(), err) // as in beginWrite
		h.NoteErrorReturned(ctx)
		return err
	}
	return nil
}

// NoteOpener records who has opened a handle for writing, after BeginChange. See pageJob.
func (h *Handle) NoteOpener(job *losses.Job) { h.job.Store(job) }

// noteLoss is Handle.fail for a write that had returned. Further failures in the same session count as the same loss,
// until a program has got the error.
func (h *Handle) noteLoss(job *losses.Job, k errs.Kind) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.failed = cmp.Or(h.failed, k)
	if k == errs.Fenced { // the next mount reports all that was pending
		return
	}
	if h.lossReports == nil {
		h.lossReports = map[uint32]func(losses.Caller){}
	}
	if h.lossReports[job.Session()] == nil {
		h.lossReports[job.Session()] = h.losses.WriteFailed(job, h.File.Ino, k)
	}
}

// notePageLoss records that a page of a mapping has failed, whether at once or after its WRITE has returned. noteLoss
// would not do, because a program that only stores never takes the handle's error.
func (h *Handle) notePageLoss(job *losses.Job, k errs.Kind) {
	if k != errs.Fenced { // as in noteLoss
		h.losses.PageOutFailed(job, h.author.Process, h.File.Ino, k)
	}
}

// CheckDir must be called when the sync of a live directory has otherwise succeeded. It fails if the caller has to
// learn of a loss; see losses.Ledger.CheckDir.
func (fs *FS) CheckDir(ctx *state.Caller, dir ids.Ino) error {
	current := false
	return fs.losses.CheckDir(lossCaller{ctx}, dir, func(ino ids.Ino) ([]ids.Ino, bool, error) {
		if !current {
			if _, err := fs.Reads.Latest(ctx, ids.Namespace); err != nil {
				return nil, false, err
			}
			current = true
		}
		return fs.parentsOf(ctx, ino)
	})
}

// parentsOf is a losses.Tree. An inode that has no name in the mount counts as an entry of the root, so that a sync
// of the whole mount reports every loss.
func (fs *FS) parentsOf(caller *state.Caller, ino ids.Ino) (parents []ids.Ino, isDir bool, _ error) {
	if ino == fs.cfg.Root {
		return nil, true, nil
	}
	ctx := index.NewScope(caller) // a refused read must not fail the request
	r := fs.store.Applied(ctx, ids.Namespace)
	inode, err := namespace.Stat(r, ino)
	parents = []ids.Ino{fs.cfg.Root}
	if err == nil && inode.Relinked {
		namespace.Links(r, ino, func(dir ids.Ino, _ string) bool {
			parents = append(parents, dir)
			return true
		})
	} else if err == nil {
		parents = append(parents, cmp.Or(inode.Parent, inode.Home))
	}
	switch err := ctx.ReadErr(); errs.KindOf(err) {
	case errs.OK, errs.AccessDenied, errs.NotPermitted: // a confined client may have lost sight of the inode
		return parents, inode.IsDir(), nil
	default:
		return nil, false, err
	}
}
