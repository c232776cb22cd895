package nvm

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
)

// maxParts is the maximum number of buffers per pwritev (IOV_MAX).
const maxParts = 1024

// maxWriteBytes is the approximate maximum size of one pwritev. The kernel allocates page cache
// folios as large as the write. In a virtual machine that returns free memory to its host, the
// largest free blocks are the ones that the host has reclaimed, which makes writes of 2 MiB and
// more ten times as expensive.
const maxWriteBytes = 512 << 10

// UncachedBytes is the size from which a write to a regular file leaves no pages in the kernel's
// cache, if the filesystem has kernel.UncachedWrites. A stream then reuses a few pages instead of
// claiming ever new ones, and its writeback starts at once instead of at the next Persist. The price
// is that the first read of such data needs the disk.
const UncachedBytes = 512 << 10

// osDir implements Dir with a directory of regular files.
type osDir struct {
	path string
	sync func(fd int) error // fdatasync; replaced in tests
}

// OpenOS opens a directory of regular files, creating it if necessary. The parent must exist. It
// returns errs.NotDirectory if path exists and is not a directory.
func OpenOS(path string) (Dir, error) {
	switch err := os.Mkdir(path, 0o700); {
	case err == nil:
		if err := syncDir(filepath.Dir(path)); err != nil {
			return nil, err
		}
	case !errors.Is(err, fs.ErrExist):
		return nil, wrapOSError(err, "create directory", path)
	}
	switch info, err := os.Stat(path); {
	case err != nil:
		return nil, wrapOSError(err, "open", path)
	case !info.IsDir():
		return nil, errs.New(errs.NotDirectory, "%s is not a directory", path)
	}
	return &osDir{path, unix.Fdatasync}, nil
}

// wrapOSError adds an error kind, the operation and the path to an operating system error.
func wrapOSError(err error, verb, path string) error {
	kind := errs.IO
	switch {
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT), errors.Is(err, unix.EFBIG):
		kind = errs.NoSpace
	case errors.Is(err, fs.ErrNotExist):
		kind = errs.NotFound
	case errors.Is(err, fs.ErrExist):
		kind = errs.Exists
	}
	// Unwrap a PathError so that the path appears only once.
	var pathErr *fs.PathError
	if errors.As(err, &pathErr) {
		err = pathErr.Err
	}
	return errs.Wrap(kind, err, "%s %s", verb, path)
}

func (d *osDir) String() string { return d.path }

func (d *osDir) Create(name string, size int64) (File, error) {
	path := filepath.Join(d.path, name)
	// os.OpenFile sets O_CLOEXEC.
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, wrapOSError(err, "create", path)
	}
	info, err := f.Stat()
	if err == nil {
		err = reserve(f, size)
	}
	if err != nil {
		_ = f.Close()
		_ = os.Remove(path)
		return nil, wrapOSError(err, "reserve space for", path)
	}
	return &osFile{File: f, info: info, size: size, sync: d.sync, pwritev2: unix.Pwritev2, writable: true}, nil
}

// reserve extends f to size bytes and allocates its blocks if the filesystem supports that.
func reserve(f *os.File, size int64) error {
	err := withFD(f, func(fd int) error { return unix.Fallocate(fd, 0, 0, size) })
	if errors.Is(err, unix.EOPNOTSUPP) {
		// Without preallocation, a full disk is only detected by WriteAt.
		return f.Truncate(size)
	}
	return err
}

// withFD calls fn with the descriptor of f, which stays open during the call. It retries on EINTR.
func withFD(f *os.File, fn func(fd int) error) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	if cerr := conn.Control(func(fd uintptr) {
		for err = syscall.EINTR; errors.Is(err, syscall.EINTR); {
			err = fn(int(fd))
		}
	}); cerr != nil {
		return cerr
	}
	return err
}

func (d *osDir) Open(name string) (File, error) {
	f, err := d.open(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	// Double the kernel's read-ahead window; small random reads are unaffected. This is only a
	// hint, so errors are ignored.
	_ = withFD(f.File, func(fd int) error { return unix.Fadvise(fd, 0, 0, unix.FADV_SEQUENTIAL) })
	return f, nil
}

func (d *osDir) OpenWrite(name string, size int64) (File, error) {
	f, err := d.open(name, os.O_RDWR, size)
	if err != nil {
		return nil, err
	}
	return f, nil
}

func (d *osDir) open(name string, flag int, size int64) (*osFile, error) {
	path := filepath.Join(d.path, name)
	f, err := os.OpenFile(path, flag, 0)
	if err != nil {
		return nil, wrapOSError(err, "open", path)
	}
	info, err := f.Stat()
	if err == nil && info.Size() < size {
		err = reserve(f, size)
	}
	if err != nil {
		_ = f.Close()
		return nil, wrapOSError(err, "open", path)
	}
	return &osFile{
		File: f, info: info, size: max(info.Size(), size), sync: d.sync, pwritev2: unix.Pwritev2, writable: flag == os.O_RDWR,
	}, nil
}

func (d *osDir) List() ([]Entry, error) {
	found, err := os.ReadDir(d.path) // sorted
	if err != nil {
		return nil, wrapOSError(err, "list", d.path)
	}
	var all []Entry
	for _, e := range found {
		if !e.Type().IsRegular() {
			continue
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			continue // removed since ReadDir
		}
		if err != nil {
			return nil, wrapOSError(err, "list", d.path)
		}
		all = append(all, Entry{Name: e.Name(), Size: info.Size()})
	}
	return all, nil
}

func (d *osDir) Remove(name string) error {
	path := filepath.Join(d.path, name)
	if err := os.Remove(path); err != nil {
		return wrapOSError(err, "remove", path)
	}
	return nil
}

func (d *osDir) Rename(from, to string) error {
	path := filepath.Join(d.path, from)
	if err := os.Rename(path, filepath.Join(d.path, to)); err != nil {
		var link *os.LinkError
		if errors.As(err, &link) {
			err = link.Err // avoid repeating the paths
		}
		return wrapOSError(err, "rename to "+to, path)
	}
	return nil
}

func (d *osDir) Sync() error { return syncDir(d.path) }

func syncDir(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return wrapOSError(err, "open", path)
	}
	defer f.Close()
	if err := f.Sync(); err != nil {
		return wrapOSError(err, "sync", path)
	}
	return nil
}

// osFile implements File with a regular file.
type osFile struct {
	*os.File
	info fs.FileInfo // for CheckName
	size int64
	sync func(fd int) error

	pwritev2 func(fd int, parts [][]byte, off int64, flags int) (int, error) // replaced in tests

	writable   bool
	prefetcher prefetcher
	cachesAll  atomic.Bool // the kernel or the filesystem lacks kernel.UncachedWrites
}

func (f *osFile) String() string { return f.Name() }

func (f *osFile) ReadAt(p []byte, off int64) (int, error) {
	if f.prefetcher.recordRead(off, len(p), time.Now()) {
		go f.prefetch(off)
	}
	n, err := f.File.ReadAt(p, off)
	if err != nil && !errors.Is(err, io.EOF) {
		err = wrapOSError(err, "read", f.Name())
	}
	return n, err
}

func (f *osFile) WriteAt(off int64, parts ...[]byte) error {
	size := totalLen(parts)
	if off < 0 || off+size > f.size {
		return errs.New(errs.Invalid, "write %s: %d bytes at offset %d do not fit the file size %d",
			f.Name(), size, off, f.size)
	}
	// The last page stays cached. The next append would otherwise have to read that page from the disk.
	uncachedEnd := off
	if size >= UncachedBytes {
		uncachedEnd = (off + size) &^ int64(os.Getpagesize()-1)
	}
	err := withFD(f.File, func(fd int) error {
		for len(parts) > 0 {
			n, err := f.write(fd, nextBatch(parts), off, uncachedEnd)
			if err != nil {
				return err
			}
			off += int64(n)
			parts = skip(parts, n)
		}
		return nil
	})
	if err != nil {
		return wrapOSError(err, "write", f.Name())
	}
	return nil
}

// write is like pwritev(2), and may write fewer bytes too. It caches no pages before uncachedEnd.
func (f *osFile) write(fd int, parts [][]byte, off, uncachedEnd int64) (int, error) {
	if off < uncachedEnd && !f.cachesAll.Load() {
		n, err := f.pwritev2(fd, take(parts, int(uncachedEnd-off)), off, unix.RWF_DONTCACHE)
		if !errors.Is(err, unix.EOPNOTSUPP) {
			return n, err
		}
		f.cachesAll.Store(true)
	}
	return f.pwritev2(fd, parts, off, 0)
}

// take returns the first n bytes of parts, or all of them.
func take(parts [][]byte, n int) [][]byte {
	for i, p := range parts {
		if len(p) > n {
			return append(parts[:i:i], p[:n])
		}
		n -= len(p)
	}
	return parts
}

// nextBatch returns the prefix of parts for one pwritev: at most maxParts buffers and about
// maxWriteBytes bytes.
func nextBatch(parts [][]byte) [][]byte {
	size := 0
	for i, p := range parts {
		if i == maxParts {
			return parts[:i]
		}
		size += len(p)
		if size > maxWriteBytes {
			if size-maxWriteBytes > maxWriteBytes/4 {
				return take(parts, maxWriteBytes)
			}
			return parts[:i+1]
		}
	}
	return parts
}

// skip drops the first n bytes of parts, and any empty parts that follow them.
func skip(parts [][]byte, n int) [][]byte {
	for len(parts) > 0 && n >= len(parts[0]) {
		n -= len(parts[0])
		parts = parts[1:]
	}
	if n > 0 {
		rest := append([][]byte{parts[0][n:]}, parts[1:]...)
		return rest
	}
	return parts
}

func (f *osFile) Persist() error {
	if err := withFD(f.File, f.sync); err != nil {
		return wrapOSError(err, "persist", f.Name())
	}
	return nil
}

// touch sets the time of modification of a file that has been open for writing, for whoever copies it
// meanwhile. A write sets that time when it begins, and a store through a mapping need not set it at all.
func touch(path string) {
	now := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Nsec: unix.UTIME_NOW}}
	_ = unix.UtimesNanoAt(unix.AT_FDCWD, path, now, 0) // a file that has lost its name has a new one, or none
}

func (f *osFile) Close() error {
	if f.writable {
		touch(f.Name())
	}
	if err := f.File.Close(); err != nil {
		return wrapOSError(err, "close", f.Name())
	}
	return nil
}
