package vfs

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/filelocks"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A Handle is one open file or directory.
type Handle struct {
	File  *File
	Flags uint32 // of open(2)
	// SizeAtOpen is the size that Open has read, or 0.
	SizeAtOpen int64
	// Locks stands for the handle in calls of FS.Locks.
	Locks filelocks.Handle

	fs *FS

	// author is the author of the writes: the caller that has opened the handle. The caller of a
	// write would not do, because any thread may write out another thread's pages.
	author     ids.Author
	appendOnly bool
	unregister func() // see FS.registerHandle; may be nil
	losses     *losses.Ledger

	job      atomic.Pointer[losses.Job] // see pageJob; may be nil
	accessed atomic.Bool                // a read through this handle has been checked for an atime update
	fills    atomic.Bool                // the file's creation was queued, and the queue may still take writes
	created  atomic.Bool                // the handle has created its file, and its first write may wait; see outbox.Write.First

	intends     atomic.Bool   // see FS.intendToWrite
	released    atomic.Bool   // FS.endIntent has been called
	lost        atomic.Bool   // the file was lost when it was opened, and no write has found it truncated since
	ruleChanges atomic.Uint64 // ruleChecker.changes when mayChange last passed
	mayHaveCaps atomic.Bool   // see FS.killCapabilities

	mayEarn atomic.Bool  // the handle has created its file, which is still small and open; see singleFiles
	written atomic.Int64 // bytes, while mayEarn is set

	gap outbox.Gap // see gap.go

	mu           sync.Mutex
	failed       errs.Kind                      // first unreported write error (U7)
	lossReports  map[uint32]func(losses.Caller) // for that error, the results of losses.Ledger.WriteFailed by the writers' sessions
	takenReports map[uint32]func(losses.Caller) // the lossReports between takeErrorLocked and NoteErrorReturned
	refused      bool                           // a write has got that error; see refuseWrite
	run          writeRun
	runs         uint64 // how many runs have begun

	errorsSeen uint64 // writeErrors.failures already seen; guarded by writeResults.mu
}

// IsWritable reports whether open(2) flags permit writing.
func IsWritable(flags uint32) bool { return flags&unix.O_ACCMODE != unix.O_RDONLY }

// AppendOnly reports whether the handle was opened for writing while the file was append-only.
func (h *Handle) AppendOnly() bool { return h.appendOnly }

// closeError returns and clears the error of delivered writes through h, for close(2).
//
// Unlike syncError, closeError does not count the loss as reported, so the job that made the write
// still gets an error from its next change. Shells ignore the result of close. The close may even
// come from a child process that has inherited the descriptor and runs execve(2).
func (h *Handle) closeError() error {
	h.File.Idle() // collects the results
	h.mu.Lock()
	defer h.mu.Unlock()
	k := h.failed
	h.failed = errs.OK
	h.lossReports = nil
	h.refused = false
	return earlierWriteError(k)
}

// syncError returns and clears the error of the file's delivered writes, through any handle, for fsync(2) (U7).
// NoteErrorReturned must follow an error.
func (h *Handle) syncError() error {
	h.File.Idle() // collects the results
	h.mu.Lock()
	k := h.takeErrorLocked()
	h.mu.Unlock()
	return earlierWriteError(cmp.Or(h.File.state().results.takeSyncError(h), k))
}

// refuseWrite returns the unreported error of the writes through h that have left the outbox. The caller
// must fail its write with that error.
//
// The error of a lost write stays for a second refusal. The kernel may split one write(2) into several
// requests, and if one but the first fails, the program gets a short count and no error. cp(1) would
// write the rest, and exit with status 0. The kernel ends the system call at a failed request, so the
// next refusal does reach the program.
func (h *Handle) refuseWrite(ctx *state.Caller) error {
	h.mu.Lock()
	k := h.failed
	if h.lossReports != nil && !h.refused {
		h.refused = true
	} else {
		h.takeErrorLocked()
	}
	h.mu.Unlock()
	if k != errs.OK {
		h.NoteErrorReturned(ctx)
	}
	return earlierWriteError(k)
}

func earlierWriteError(k errs.Kind) error {
	if k == errs.OK {
		return nil
	}
	return errs.New(k, "an earlier write failed")
}

// fail records that a write through h has failed.
func (h *Handle) fail(k errs.Kind) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.failed == errs.OK {
		h.failed = k
	}
}

// KeepError puts the error of Fsync back, for a caller that was killed before it got the error (U7). err may be nil.
func (h *Handle) KeepError(err error) { h.fail(state.KindOf(err)) }

// takeErrorLocked returns and clears the unreported write error.
func (h *Handle) takeErrorLocked() errs.Kind {
	h.refused = false
	k := h.failed
	h.failed = errs.OK
	if h.lossReports != nil {
		h.takenReports = h.lossReports
		h.lossReports = nil
	}
	return k
}

// NoteErrorReturned must be called when Fsync has failed, and before the reply. It tells the losses.Ledger that the
// caller knows of the loss. Other sessions that have lost writes through a shared descriptor still get their errors.
//
// NoteErrorReturned may block, because the Ledger reads the caller's lineage.
func (h *Handle) NoteErrorReturned(ctx *state.Caller) {
	h.mu.Lock()
	reports := h.takenReports
	h.takenReports = nil
	h.mu.Unlock()
	for writer, reported := range reports {
		if (writer == 0 || writer == sessionOf(ctx)) && !ctx.Threads().Killed(ctx.Thread) {
			reported(lossCaller{ctx})
		}
	}
}

// OpenForExec is the kernel's __FMODE_EXEC in the flags of OPEN.
const OpenForExec = 0x20

// lockedFile implements filelocks.File for the file of a handle.
type lockedFile struct{ h *Handle }

func (l lockedFile) Owners() *filelocks.Owners        { return &l.h.File.state().lockOwners }
func (l lockedFile) MutableOwners() *filelocks.Owners { return &l.h.File.mutableState().lockOwners }

func (l lockedFile) AwaitWrites(ctx context.Context) error { return l.h.File.state().writes.Await(ctx) }

func (l lockedFile) Keep() (release func()) {
	l.h.fs.files.add(l.h.File)
	return func() { l.h.fs.files.remove(l.h.File) }
}

func (l lockedFile) Revalidate(ctx context.Context) {
	l.h.fs.kernel.ExpireAttrs(l.h.File)
	l.h.fs.kernel.Revalidate(ctx, l.h.File)
}
