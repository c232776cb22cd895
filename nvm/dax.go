package nvm

import (
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"sync"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
)

const (
	wordSize  = 8  // bytes that reach storage atomically (N2)
	cacheLine = 64 // bytes that the CPU cache writes back as a unit
	pageSize  = 4096
)

// flusher abstracts the CPU instructions that make stores to persistent memory durable. A fence
// covers only the earlier stores of the CPU that executes it.
type flusher interface {
	// store copies src to dst through the CPU cache.
	store(dst, src []byte)
	// stream copies whole cache lines with non-temporal stores, which bypass the cache.
	stream(dst, src []byte)
	// flush starts writeback of the cache lines that contain dst.
	flush(dst []byte)
	// fence waits until all streamed and flushed lines have reached the persistence domain.
	fence()
}

// OpenBest opens a directory as persistent memory if the CPU and the filesystem support DAX, and
// like OpenOS otherwise. mode describes the choice for display: "dax", or "file (REASON)" with the
// reason why DAX is unavailable.
func OpenBest(path string) (dir Dir, mode string, err error) {
	files, err := OpenOS(path)
	if err != nil {
		return nil, "", err
	}
	f, reason := findFlusher()
	if reason == "" {
		reason = probeDAX(path)
	}
	if reason != "" {
		return files, fmt.Sprintf("file (%s)", reason), nil
	}
	return &daxDir{osDir: *files.(*osDir), fl: f}, "dax", nil
}

// probeDAX allocates a temporary file in path and maps it with MAP_SYNC. It returns the reason for
// a failure, or "" on success. Checking mount options is not enough: a filesystem mounted with -o
// dax may still fall back to the page cache.
func probeDAX(path string) (reason string) {
	f, err := os.CreateTemp(path, "probe-")
	if err != nil {
		return "cannot create probe file: " + err.Error()
	}
	defer f.Close()
	defer os.Remove(f.Name())
	if err := withFD(f, func(fd int) error { return unix.Fallocate(fd, 0, 0, pageSize) }); err != nil {
		return "no fallocate: " + err.Error()
	}
	mem, err := mapSync(f, pageSize, true)
	if err != nil {
		return "no MAP_SYNC: " + err.Error()
	}
	_ = unix.Munmap(mem)
	return ""
}

// daxDir is a directory on a DAX filesystem. It uses osDir for names and sizes, and memory mappings
// for file contents.
type daxDir struct {
	osDir
	fl flusher
}

func (d *daxDir) Create(name string, size int64) (File, error) {
	f, err := d.osDir.Create(name, size)
	if err != nil {
		return nil, err
	}
	of := f.(*osFile)
	// With MAP_SYNC, a write fault persists the metadata of the page that it touches. The size must
	// be durable even if the file is never written, so sync it here.
	err = of.Persist()
	var mapped File
	if err == nil {
		mapped, err = d.mapFile(of, true)
	}
	if err != nil {
		_ = of.Close()
		_ = d.Remove(name)
		return nil, err
	}
	return mapped, nil
}

func (d *daxDir) Open(name string) (File, error) {
	f, err := d.osDir.Open(name)
	if err != nil {
		return nil, err
	}
	return d.mapFile(f.(*osFile), false)
}

func (d *daxDir) OpenWrite(name string, size int64) (File, error) {
	f, err := d.osDir.OpenWrite(name, size)
	if err == nil {
		if err = f.Persist(); err != nil {
			_ = f.Close()
		}
	}
	if err != nil {
		return nil, err
	}
	return d.mapFile(f.(*osFile), true)
}

// mapFile maps f and closes its descriptor, which the mapping does not need.
func (d *daxDir) mapFile(f *osFile, writable bool) (File, error) {
	defer f.File.Close()
	m := &daxFile{name: f.Name(), info: f.info, writable: writable, fl: d.fl, unmap: unix.Munmap}
	if f.size > 0 {
		var err error
		if m.mem, err = mapSync(f.File, int(f.size), writable); err != nil {
			return nil, wrapOSError(err, "map", f.Name())
		}
	}
	return m, nil
}

// daxFile is a mapped file in persistent memory. Each write ends with a fence and is durable when
// it returns. The fence cannot be left to Persist, which may run on a different CPU.
type daxFile struct {
	name     string
	info     os.FileInfo // for CheckName; may be nil
	writable bool
	fl       flusher
	unmap    func([]byte) error

	mu     sync.RWMutex // read-locked while mem is accessed, so that Close cannot unmap it
	closed bool
	mem    []byte
}

func (f *daxFile) String() string { return f.name }

func (f *daxFile) ReadAt(p []byte, off int64) (n int, err error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	switch {
	case f.closed:
		return 0, errs.New(errs.IO, "read %s: the file is closed", f.name)
	case off < 0:
		return 0, errs.New(errs.Invalid, "read %s: negative offset %d", f.name, off)
	case off >= int64(len(f.mem)):
		return 0, io.EOF
	}
	err = f.catchFault("read", func() { n = copy(p, f.mem[off:]) })
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

func (f *daxFile) WriteAt(off int64, parts ...[]byte) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	switch n := totalLen(parts); {
	case f.closed || !f.writable:
		return errs.New(errs.IO, "write %s: the file is closed or read-only", f.name)
	case off < 0 || off+n > int64(len(f.mem)):
		return errs.New(errs.Invalid, "write %s: %d bytes at offset %d do not fit the file size %d",
			f.name, n, off, len(f.mem))
	case n == 0:
		return nil
	}
	return f.catchFault("write", func() {
		dirtyLine := -1
		for _, p := range parts {
			dirtyLine = f.put(int(off), p, dirtyLine)
			off += int64(len(p))
		}
		f.flush(dirtyLine)
		f.fl.fence()
	})
}

// put copies p to offset off. It streams whole cache lines and stores partial lines through the
// cache.
//
// Consecutive parts of a write may share a line, so a partial line is flushed only when a store
// moves on to another one. dirtyLine is the index of the line that still needs a flush, or -1; put
// returns the new value.
func (f *daxFile) put(off int, p []byte, dirtyLine int) int {
	for len(p) > 0 {
		n := min(len(p), cacheLine-off%cacheLine)
		if n == cacheLine {
			n = len(p) / cacheLine * cacheLine
			f.fl.stream(f.mem[off:off+n], p[:n])
		} else {
			if off/cacheLine != dirtyLine {
				f.flush(dirtyLine)
				dirtyLine = off / cacheLine
			}
			f.fl.store(f.mem[off:off+n], p[:n])
		}
		off += n
		p = p[n:]
	}
	return dirtyLine
}

// flush starts writeback of the cache line with index l. It does nothing if l is negative.
func (f *daxFile) flush(l int) {
	if l >= 0 {
		f.fl.flush(f.mem[l*cacheLine : min((l+1)*cacheLine, len(f.mem))])
	}
}

// Persist only checks that the file is open: writes are durable when they return.
func (f *daxFile) Persist() error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.closed {
		return errs.New(errs.IO, "persist %s: the file is closed", f.name)
	}
	return nil
}

func (f *daxFile) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return errs.New(errs.IO, "close %s: the file is closed", f.name)
	}
	f.closed = true
	if f.mem == nil {
		return nil
	}
	if f.writable && f.info != nil {
		touch(f.name)
	}
	mem := f.mem
	f.mem = nil
	if err := f.unmap(mem); err != nil {
		return wrapOSError(err, "close", f.name)
	}
	return nil
}

// catchFault runs fn and converts a memory fault into errs.IO. The kernel reports media errors in a
// mapping with a signal.
func (f *daxFile) catchFault(verb string, fn func()) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			fault, ok := r.(interface{ Addr() uintptr })
			if !ok {
				panic(r)
			}
			err = errs.New(errs.IO, "%s %s: memory failure at %#x", verb, f.name, fault.Addr())
		}
	}()
	fn()
	return nil
}
