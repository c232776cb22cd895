package nvmtest

import (
	"bytes"
	"encoding/binary"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
)

const (
	pageSize = 4096
	wordSize = 8
)

// CrashableDir is a deterministic in-memory nvm.Dir. It tracks which data is durable, so that it
// can simulate a power failure (Crash), and it injects I/O errors on demand (SetHook).
type CrashableDir struct {
	mu       sync.Mutex
	current  map[string]*memFile
	durable  map[string]*memFile // directory entries as of the last Sync
	capacity int64
	ops      int
	hook     Hook
}

// memFile holds the current and the durable contents of a file. Pages that were never written are
// nil. A persisted page is shared between current and durable, and is copied on write.
type memFile struct {
	name             string
	size             int64 // current size in bytes
	durableSize      int64
	current, durable []*[pageSize]byte
	// lost marks the pages whose last Persist failed. Persist skips them until they are written
	// again (N5).
	lost map[int]bool
}

// NewCrashableDir returns an empty directory.
func NewCrashableDir() *CrashableDir {
	return &CrashableDir{current: make(map[string]*memFile), durable: make(map[string]*memFile), capacity: 1 << 62}
}

// SetCapacity limits the total size of all files to n bytes. Creating or extending a file beyond
// the limit fails with errs.NoSpace.
func (s *CrashableDir) SetCapacity(n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.capacity = n
}

// Crash returns a copy of the directory as a power failure might leave it: all durable changes, and
// a subset of the others chosen by rng. With a nil rng everything survives, as in a process crash.
// Crash does not modify s.
func (s *CrashableDir) Crash(rng *rand.Rand) *CrashableDir {
	s.mu.Lock()
	defer s.mu.Unlock()
	if rng != nil && rng.IntN(4) == 0 {
		// Force the worst case: independent choices would almost never drop all of many dirty
		// pages.
		rng = rand.New(DurableOnly{})
	}
	c := NewCrashableDir()
	c.capacity = s.capacity
	names := maps.Clone(s.durable)
	maps.Copy(names, s.current)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		f := s.current[name]
		old := s.durable[name]
		if f != old && rng != nil && rng.IntN(2) == 0 {
			f = old // the unsynced directory change is lost
		}
		if f != nil {
			f = f.crash(rng)
			c.current[name] = f
			c.durable[name] = f
		}
	}
	return c
}

// DurableOnly is a rand.Source that makes Crash discard everything that is not durable. It always
// selects the first alternative.
type DurableOnly struct{}

// Uint64 implements rand.Source.
func (DurableOnly) Uint64() uint64 { return 1 << 32 }

// crash returns a copy of the file as a power failure might leave it.
func (f *memFile) crash(rng *rand.Rand) *memFile {
	c := &memFile{name: f.name, size: f.size, current: slices.Clone(f.current)}
	if rng != nil {
		if f.size != f.durableSize {
			c.size = []int64{f.durableSize, f.size, f.durableSize + rng.Int64N(f.size-f.durableSize)}[rng.IntN(3)]
		}
		for i := range c.current {
			if f.current[i] != f.durable[i] {
				c.current[i] = crashPage(f.durable[i], f.current[i], rng)
			}
		}
	}
	c.current = c.current[:pages(c.size)]
	if tail := c.size % pageSize; tail != 0 && c.current[len(c.current)-1] != nil {
		p := *c.current[len(c.current)-1]
		clear(p[tail:])
		c.current[len(c.current)-1] = &p
	}
	c.durable = slices.Clone(c.current)
	c.durableSize = c.size
	return c
}

func pages(size int64) int { return int((size + pageSize - 1) / pageSize) }

// crashPage returns the contents of a dirty page after a crash: all old, all new, or a random mix
// of old and new words (N2).
func crashPage(durable, current *[pageSize]byte, rng *rand.Rand) *[pageSize]byte {
	switch rng.IntN(4) {
	case 0:
		return durable
	case 1:
		return current
	}
	var p [pageSize]byte
	if durable != nil {
		p = *durable
	}
	var coins uint64
	for i := 0; i < pageSize; i += wordSize {
		if i%(64*wordSize) == 0 {
			coins = rng.Uint64()
		}
		if coins&1 != 0 {
			binary.LittleEndian.PutUint64(p[i:], binary.LittleEndian.Uint64(current[i:]))
		}
		coins >>= 1
	}
	return &p
}

// Create implements nvm.Dir.
func (s *CrashableDir) Create(name string, size int64) (nvm.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.begin(Op{Verb: Create, Name: name, Len: int(size)}); err != nil {
		return nil, err
	}
	if s.current[name] != nil {
		return nil, errs.New(errs.Exists, "create %s: already exists", name)
	}
	f := &memFile{name: name}
	if err := s.extend(f, size); err != nil {
		return nil, err
	}
	s.current[name] = f
	return &handle{s: s, f: f, writable: true}, nil
}

func (s *CrashableDir) extend(f *memFile, size int64) error {
	used := size - f.size
	for _, other := range s.current {
		used += other.size
	}
	if used > s.capacity {
		return errs.New(errs.NoSpace, "reserve space for %s: %d bytes of %d", f.name, used, s.capacity)
	}
	f.size = size
	f.current = append(f.current, make([]*[pageSize]byte, pages(size)-len(f.current))...)
	f.durable = append(f.durable, make([]*[pageSize]byte, pages(size)-len(f.durable))...)
	return nil
}

// Open implements nvm.Dir.
func (s *CrashableDir) Open(name string) (nvm.File, error) { return s.open(name, false, 0) }

// OpenWrite implements nvm.Dir.
func (s *CrashableDir) OpenWrite(name string, size int64) (nvm.File, error) {
	return s.open(name, true, size)
}

func (s *CrashableDir) open(name string, writable bool, size int64) (nvm.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.begin(Op{Verb: Open, Name: name}); err != nil {
		return nil, err
	}
	f := s.current[name]
	if f == nil {
		return nil, errs.New(errs.NotFound, "open %s: not found", name)
	}
	if f.size < size {
		if err := s.extend(f, size); err != nil {
			return nil, err
		}
	}
	return &handle{s: s, f: f, writable: writable}, nil
}

// List implements nvm.Dir.
func (s *CrashableDir) List() ([]nvm.Entry, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.begin(Op{Verb: List}); err != nil {
		return nil, err
	}
	var all []nvm.Entry
	for _, name := range slices.Sorted(maps.Keys(s.current)) {
		all = append(all, nvm.Entry{Name: name, Size: s.current[name].size})
	}
	return all, nil
}

// Remove implements nvm.Dir.
func (s *CrashableDir) Remove(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.begin(Op{Verb: Remove, Name: name}); err != nil {
		return err
	}
	if s.current[name] == nil {
		return errs.New(errs.NotFound, "remove %s: not found", name)
	}
	delete(s.current, name)
	return nil
}

// Rename implements nvm.Dir.
func (s *CrashableDir) Rename(from, to string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.begin(Op{Verb: Rename, Name: from}); err != nil {
		return err
	}
	f := s.current[from]
	if f == nil {
		return errs.New(errs.NotFound, "rename %s: not found", from)
	}
	delete(s.current, from)
	s.current[to] = f
	f.name = to
	return nil
}

// Sync implements nvm.Dir.
func (s *CrashableDir) Sync() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.begin(Op{Verb: Sync}); err != nil {
		return err
	}
	s.durable = maps.Clone(s.current)
	return nil
}

// String implements nvm.Dir.
func (s *CrashableDir) String() string { return "crashable" }

// handle is an open memFile. It implements nvm.File.
type handle struct {
	s        *CrashableDir
	f        *memFile
	writable bool
	closed   bool
}

func (o *handle) String() string { return o.f.name }

// begin checks that the handle is open and calls the directory's hook. o.s.mu must be held.
func (o *handle) begin(verb Verb, off int64, n int) (keep int, err error) {
	op := Op{Verb: verb, Name: o.f.name, Off: off, Len: n}
	if o.closed {
		return 0, errs.New(errs.IO, "%v: the file is closed", op)
	}
	return o.s.begin(op)
}

func (o *handle) ReadAt(p []byte, off int64) (int, error) {
	o.s.mu.Lock()
	defer o.s.mu.Unlock()
	if _, err := o.begin(Read, off, len(p)); err != nil {
		return 0, err
	}
	n := int(min(int64(len(p)), max(0, o.f.size-off)))
	for at := 0; at < n; {
		page := int(off+int64(at)) / pageSize
		from := int(off+int64(at)) % pageSize
		part := p[at:min(n, at+pageSize-from)]
		if src := o.f.current[page]; src != nil {
			copy(part, src[from:])
		} else {
			clear(part)
		}
		at += len(part)
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (o *handle) WriteAt(off int64, parts ...[]byte) error {
	o.s.mu.Lock()
	defer o.s.mu.Unlock()
	var n int64
	for _, p := range parts {
		n += int64(len(p))
	}
	keep, err := o.begin(Write, off, int(n))
	switch {
	case !o.writable:
		return errs.New(errs.IO, "write %s: the file is read-only", o.f.name)
	case off < 0 || off+n > o.f.size:
		return errs.New(errs.Invalid, "write %s: %d bytes at offset %d do not fit the file size %d",
			o.f.name, n, off, o.f.size)
	case err != nil:
		o.f.write(off, bytes.Join(parts, nil)[:min(keep, int(n))])
		return err
	}
	for _, p := range parts {
		o.f.write(off, p)
		off += int64(len(p))
	}
	return nil
}

func (f *memFile) write(off int64, p []byte) {
	for len(p) > 0 {
		page := int(off / pageSize)
		from := int(off % pageSize)
		n := min(len(p), pageSize-from)
		switch {
		case f.current[page] == nil:
			f.current[page] = new([pageSize]byte)
		case f.current[page] == f.durable[page]:
			fresh := *f.current[page]
			f.current[page] = &fresh
		}
		copy(f.current[page][from:], p[:n])
		delete(f.lost, page)
		p = p[n:]
		off += int64(n)
	}
}

func (o *handle) Persist() error {
	o.s.mu.Lock()
	defer o.s.mu.Unlock()
	_, err := o.begin(Persist, 0, 0)
	f := o.f
	if err == nil {
		f.durableSize = f.size
	} else if f.lost == nil {
		f.lost = make(map[int]bool)
	}
	for i := range f.current {
		switch {
		case f.current[i] == f.durable[i]:
		case err != nil:
			f.lost[i] = true
		case !f.lost[i]:
			f.durable[i] = f.current[i]
		}
	}
	return err
}

func (o *handle) Close() error {
	o.s.mu.Lock()
	defer o.s.mu.Unlock()
	if o.closed {
		return errs.New(errs.IO, "close %s: the file is closed", o.f.name)
	}
	o.closed = true
	return nil
}
