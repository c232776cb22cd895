package fusefs

import (
	"maps"
	"slices"
	"sync"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/vfs"
)

// handle is one open file or directory.
type handle struct {
	end    checkedEnd // see isAppend
	pieces pieceQueue

	n    *node
	file *vfs.Handle

	cached   kcache.Handle // if isLiveFile
	dir      *dirStream    // nil for files
	internal bool          // opened for kcache.Cache.PageOut
}

// isLiveFile reports whether an application has opened a regular file in the current state.
func (h *handle) isLiveFile() bool { return h.cached.Handle != nil }

// handleTable maps FUSE file handle numbers to handles.
type handleTable struct {
	mu   sync.RWMutex
	all  map[uint64]*handle
	next uint64
	// first is the lowest number of this epoch; see orphan.go. It does not change while requests are served.
	first uint64
}

func newHandleTable() *handleTable { return &handleTable{all: map[uint64]*handle{}, next: 1} }

func (t *handleTable) add(h *handle) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	fh := t.next
	t.next++
	t.all[fh] = h
	return fh
}

// get returns the handle numbered fh, or nil. Only a client other than the kernel sends unknown
// numbers.
func (t *handleTable) get(fh uint64) *handle {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.all[fh]
}

func (t *handleTable) remove(fh uint64) *handle {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.all[fh]
	delete(t.all, fh)
	return h
}

func (t *handleTable) count() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return len(t.all)
}

// nodes returns the node of each open handle.
func (t *handleTable) nodes() (all []*node) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, h := range t.all {
		all = append(all, h.n)
	}
	return all
}

// fileIDs yields the node ID of each open file. yield must not block.
func (t *handleTable) fileIDs(yield func(uint64) bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, h := range t.all {
		if h.dir == nil && !yield(uint64(h.n.id)) {
			return
		}
	}
}

// file returns the handle numbered fh if it is that of a file, and otherwise nil.
func (t *handleTable) file(fh uint64) *handle {
	if h := t.get(fh); h != nil && h.dir == nil {
		return h
	}
	return nil
}

// dir returns the handle numbered fh if it is that of a directory, and otherwise nil.
func (t *handleTable) dir(fh uint64) *handle {
	if h := t.get(fh); h != nil && h.dir != nil {
		return h
	}
	return nil
}

// writable returns the handle numbered fh if it may be written to, and otherwise nil.
func (t *handleTable) writable(fh uint64) *handle {
	if h := t.get(fh); h != nil && h.isLiveFile() && vfs.IsWritable(h.file.Flags) {
		return h
	}
	return nil
}

// hasWriter reports whether a node is open for writing.
func (t *handleTable) hasWriter(n *node) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, h := range t.all {
		if h.n == n && h.isLiveFile() && vfs.IsWritable(h.file.Flags) {
			return true
		}
	}
	return false
}

// OpenFiles returns the live files that are open, each once.
func (t *handleTable) OpenFiles() (all []*kcache.Inode) {
	for _, n := range t.files() {
		if n.live() {
			all = append(all, &n.cached)
		}
	}
	return all
}

// files returns the files that are open, each once.
func (t *handleTable) files() []*node {
	t.mu.RLock()
	defer t.mu.RUnlock()
	files := map[*node]struct{}{}
	for _, h := range t.all {
		if h.dir == nil {
			files[h.n] = struct{}{}
		}
	}
	return slices.Collect(maps.Keys(files))
}
