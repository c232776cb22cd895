package vfs

import (
	"sync/atomic"

	"dfs/internal/fs/filelocks"
	"dfs/internal/fs/outbox"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A File is an inode of any type, in the current state or at a timestamp, that the kernel knows. The
// user of the package allocates it and sets the exported fields. A live regular file must have a single
// File for as long as it is open.
type File struct {
	Ino  ids.Ino
	At   hlc.Timestamp // 0 for the current state
	Node uint64        // the kernel's name for the file; only the Kernel interprets it

	leaseDir atomic.Uint64 // see LeaseDir
	opens    atomic.Int32  // see openFiles
	opened   atomic.Pointer[fileState]

	lastAccess atomic.Pointer[access] // the last delivered update of the atime; see deliveredAtime
}

// fileState is the state of a file that has been opened. It is allocated lazily, because the kernel
// may know millions of files that are never opened.
type fileState struct {
	quota      atomic.Uint64 // the ids.Quota to charge
	writes     outbox.File
	results    writeResults
	buffering  bufferingGate // see beginBuffering
	lastOpen   lastOpenAttr
	lockOwners filelocks.Owners
	runs       fileRuns
	// pageOuts counts the writes of mapped pages. announced is the count that the last
	// announcePageOut has covered.
	pageOuts, announced atomic.Uint64
	// reads counts the reads. denseAt is 1 + the count at which mappableHoles has found no holes; 0 if never.
	reads, denseAt atomic.Uint64
	// unprivilegedAt is 1 + the namespace's change count at which the file was found to have no setuid bit,
	// setgid bit or capabilities; 0 if never.
	unprivilegedAt atomic.Uint64
}

// emptyFileState is shared by all files that have not been opened. It must not be modified.
var emptyFileState fileState

// state returns the file's state, for reading only.
func (f *File) state() *fileState {
	if s := f.opened.Load(); s != nil {
		return s
	}
	return &emptyFileState
}

// mutableState returns the file's state for modification, allocating it if necessary.
func (f *File) mutableState() *fileState {
	if f.opened.Load() == nil {
		f.opened.CompareAndSwap(nil, new(fileState))
	}
	return f.opened.Load()
}

func (f *File) quota() ids.Quota { return ids.Quota(f.state().quota.Load()) }

// Live reports whether the file belongs to the current state.
func (f *File) Live() bool { return f.At == 0 }

// IsOpen reports whether the file has a handle, or locks that are still being released.
func (f *File) IsOpen() bool { return f.opens.Load() > 0 }

// Idle reports whether every write that has returned is delivered.
func (f *File) Idle() bool { return f.state().writes.Idle() }

// InRun reports whether the file has been changed through a handle that has not been closed since.
func (f *File) InRun() bool { return f.state().runs.open.Load() > 0 }

// WasLocked reports whether a lock on the file has ever been requested through this File.
func (f *File) WasLocked() bool { return f.state().lockOwners.WasUsed() }

// WriteFailed reports whether any write through this File has failed after it returned.
func (f *File) WriteFailed() bool { return f.state().results.everFailed() }

// StaleIfMissing converts errs.NotFound to errs.Stale, because the kernel still references the inode.
func (f *File) StaleIfMissing(err error) error {
	if errs.KindOf(err) == errs.NotFound {
		return errs.New(errs.Stale, "inode %d no longer exists", f.Ino)
	}
	return err
}

// claim returns the claim that covers a part of a live file. Its Dir is 0 until the mount has seen the inode.
func (f *File) claim(part namespace.Parts) namespace.Claim {
	return namespace.Claim{Dir: f.LeaseDir(), Parts: part, For: f.Ino}
}

// LeaseDir returns the directory whose leases cover a live file, or 0 if the mount has not seen its inode.
func (f *File) LeaseDir() ids.Ino { return ids.Ino(f.leaseDir.Load()) }

// NoteInode records the file's LeaseDir, which never changes.
func (f *File) NoteInode(inode *namespace.Inode) {
	f.leaseDir.Store(uint64(namespace.ClaimFor(f.Ino, inode, 0).Dir))
}

func (fs *FS) isColocated(f *File) bool { return fs.store.Colocated(fs.store.DataShard(f.Ino)) }
