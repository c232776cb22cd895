package index

import (
	"errors"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"dfs/internal/leaf/errs"
)

// stoppableFS shields Pebble from disk failures. On an I/O error or a full disk, Pebble either
// retries forever while commits stall, or exits the process. The replica needs to shut down cleanly
// instead. So the first failure freezes the on-disk state, as a crash would: later writes go to
// memory and removals are ignored. Pebble keeps running, and Apply reports the failure.
type stoppableFS struct {
	vfs.FS
	beforeFlush func() error
	err         atomic.Pointer[error]
	memory      *vfs.MemFS  // holds files created after the failure
	closing     atomic.Bool // refuse new sstables, so that compactions abort
	appending   sync.Mutex  // held while a file other than a table is written; see checkManifest
	unclosed    sync.Map    // has each *stoppableFile from open as a key, until that file is closed
}

const tableSuffix = ".sst"

// flushCategory is Pebble's write category for memtable flushes.
const flushCategory = "pebble-memtable-flush"

func newStoppableFS(fs vfs.FS, beforeFlush func() error) *stoppableFS {
	return &stoppableFS{FS: fs, beforeFlush: beforeFlush, memory: vfs.NewMem()}
}

// Err returns the first failure.
func (fs *stoppableFS) Err() error {
	if p := fs.err.Load(); p != nil {
		return *p
	}
	return nil
}

func (fs *stoppableFS) stop(err error) { fs.err.CompareAndSwap(nil, &err) }

// do runs a disk mutation unless the file system is stopped, and stops it if the mutation fails. It
// returns only os.ErrNotExist errors, which are not disk failures.
func (fs *stoppableFS) do(what string, change func() error) error {
	if fs.Err() != nil {
		return nil
	}
	err := change()
	if err == nil || errors.Is(err, os.ErrNotExist) {
		return err
	}
	fs.stop(wrapPebbleError(err, what))
	return nil
}

// Create creates a file. For a memtable flush it first syncs the log (X7).
func (fs *stoppableFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == flushCategory && fs.beforeFlush != nil && fs.Err() == nil {
		if err := fs.beforeFlush(); err != nil {
			fs.stop(errs.Wrap(errs.KindOf(err), err, "index: sync the log before a flush"))
		}
	}
	return fs.open(name, "create ", func() (vfs.File, error) { return fs.FS.Create(name, category) })
}

// OpenReadWrite opens a file for writing.
func (fs *stoppableFS) OpenReadWrite(
	name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption,
) (vfs.File, error) {
	return fs.open(name, "open ", func() (vfs.File, error) { return fs.FS.OpenReadWrite(name, category, opts...) })
}

// ReuseForWrite renames a file and opens it for writing.
func (fs *stoppableFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.open(newname, "reuse ", func() (vfs.File, error) {
		return fs.FS.ReuseForWrite(oldname, newname, category)
	})
}

// open opens a file for writing: on disk, or after the failure in memory.
func (fs *stoppableFS) open(name, verb string, open func() (vfs.File, error)) (f vfs.File, err error) {
	err = fs.do(verb+name, func() error {
		f, err = open()
		return err
	})
	switch {
	case err != nil:
		return nil, err
	case fs.Err() == nil:
		file := &stoppableFile{File: f, fs: fs, name: name}
		fs.unclosed.Store(file, nil)
		return file, nil
	case f != nil:
		// The file system has stopped during the call. An open file would keep the disk from being unmounted.
		_ = f.Close() // nothing was written
	}
	if fs.closing.Load() && strings.HasSuffix(name, tableSuffix) {
		return nil, fs.Err()
	}
	if err := fs.memory.MkdirAll(path.Dir(name), 0o700); err != nil {
		return nil, err
	}
	return fs.memory.Create(name, vfs.WriteCategoryUnspecified)
}

// closeAbandoned closes the files that Pebble has left open. Pebble syncs a table before it closes the
// table, and omits the close if that sync fails, as it does once the file system has stopped.
func (fs *stoppableFS) closeAbandoned() {
	for file := range fs.unclosed.Range {
		_ = file.(*stoppableFile).Close() // the table is incomplete anyway
	}
}

// Open opens a file for reading.
func (fs *stoppableFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if fs.Err() != nil {
		if f, err := fs.memory.Open(name, opts...); err == nil {
			return f, nil
		}
	}
	return fs.FS.Open(name, opts...)
}

// OpenDir opens a directory for syncing.
func (fs *stoppableFS) OpenDir(name string) (vfs.File, error) {
	f, err := fs.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return &stoppableFile{File: f, fs: fs, name: name}, nil
}

// MkdirAll creates a directory and its parent, but no further ancestors. If those are missing, the disk is
// not mounted, and the store must not appear in its mount point.
func (fs *stoppableFS) MkdirAll(dir string, perm os.FileMode) error {
	if _, err := fs.FS.Stat(fs.PathDir(fs.PathDir(dir))); err != nil {
		return err
	}
	return fs.FS.MkdirAll(dir, perm)
}

// Remove removes a file.
func (fs *stoppableFS) Remove(name string) error {
	return fs.do("remove "+name, func() error { return fs.FS.Remove(name) })
}

// Rename renames a file.
func (fs *stoppableFS) Rename(oldname, newname string) error {
	return fs.do("rename "+oldname, func() error { return fs.FS.Rename(oldname, newname) })
}

// Link creates a hard link.
func (fs *stoppableFS) Link(oldname, newname string) error {
	return fs.do("link "+oldname, func() error { return fs.FS.Link(oldname, newname) })
}

// Stat describes a file.
func (fs *stoppableFS) Stat(name string) (vfs.FileInfo, error) {
	if fs.Err() != nil {
		if info, err := fs.memory.Stat(name); err == nil {
			return info, nil
		}
	}
	return fs.FS.Stat(name)
}

// Unwrap returns the underlying file system.
func (fs *stoppableFS) Unwrap() vfs.FS { return fs.FS }

// writeBufferBytes is the size of sstable writes. Pebble writes each block separately from a
// dedicated goroutine. Without buffering, every block's system call would make the Go scheduler
// wake a thread, find no work for it and park it again.
const writeBufferBytes = 256 << 10

// stoppableFile is a file or directory on disk that is open for writing.
type stoppableFile struct {
	vfs.File
	fs   *stoppableFS
	name string
	buf  []byte // buffered sstable bytes
}

// result returns the error to report to Pebble. For an sstable that is the real failure, so that
// Pebble recreates the table in memory. Writes to other files appear to succeed.
func (f *stoppableFile) result() error {
	if strings.HasSuffix(f.name, tableSuffix) {
		return f.fs.Err()
	}
	return nil
}

func (f *stoppableFile) do(verb string, change func() error) error {
	if err := f.fs.do(verb+f.name, change); err != nil {
		return err
	}
	return f.result()
}

func (f *stoppableFile) Write(p []byte) (int, error) {
	if !strings.HasSuffix(f.name, tableSuffix) {
		f.fs.appending.Lock()
		defer f.fs.appending.Unlock()
		return len(p), f.write(p)
	}
	f.buf = append(f.buf, p...)
	if len(f.buf) < writeBufferBytes {
		return len(p), f.result()
	}
	return len(p), f.flush()
}

func (f *stoppableFile) write(p []byte) error {
	return f.do("write ", func() error {
		_, err := f.File.Write(p)
		return err
	})
}

// flush writes the buffered bytes.
func (f *stoppableFile) flush() error {
	if len(f.buf) == 0 {
		return f.result()
	}
	err := f.write(f.buf)
	f.buf = f.buf[:0]
	return err
}

func (f *stoppableFile) Close() error {
	f.fs.unclosed.Delete(f)
	err := f.flush()
	return errors.Join(err, f.File.Close())
}

func (f *stoppableFile) WriteAt(p []byte, off int64) (int, error) {
	return len(p), f.do("write ", func() error {
		_, err := f.File.WriteAt(p, off)
		return err
	})
}

func (f *stoppableFile) Preallocate(off, length int64) error {
	return f.do("preallocate ", func() error { return f.File.Preallocate(off, length) })
}

func (f *stoppableFile) Sync() error     { return f.sync(f.File.Sync) }
func (f *stoppableFile) SyncData() error { return f.sync(f.File.SyncData) }

func (f *stoppableFile) sync(sync func() error) error {
	if err := f.flush(); err != nil {
		return err
	}
	return f.do("sync ", sync)
}

func (f *stoppableFile) SyncTo(length int64) (full bool, err error) {
	err = f.sync(func() error {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, err
}
