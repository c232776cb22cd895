package vfs

import (
	"maps"
	"slices"
	"sync"

	"dfs/internal/fs/orphans"
	"dfs/internal/leaf/ids"
)

// openFiles counts the users of each live inode on this mount. It implements orphans.Users.
type openFiles struct {
	kernel  Kernel
	orphans *orphans.Mount // decides when an orphan can no longer be opened (U9)

	mu   sync.Mutex
	open map[ids.Ino]openInode
}

type openInode struct {
	count int
	file  *File // a directory may have further Files
}

// add counts a user of f.
func (t *openFiles) add(f *File) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f.opens.Add(1)
	if f.Live() {
		t.open[f.Ino] = openInode{t.open[f.Ino].count + 1, f}
	}
}

// remove undoes add.
func (t *openFiles) remove(f *File) {
	t.mu.Lock()
	last := f.opens.Add(-1) == 0
	if o := t.open[f.Ino]; f.Live() && o.count > 1 {
		t.open[f.Ino] = openInode{o.count - 1, o.file}
	} else if f.Live() {
		delete(t.open, f.Ino)
	}
	t.mu.Unlock()
	if last {
		t.kernel.Closed(f)
	}
	t.orphans.Unused(f.Ino)
}

// find returns a live regular file if it is open, and otherwise nil.
func (t *openFiles) find(ino ids.Ino) *File {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.open[ino].file
}

// files returns a File for each live inode that is open.
func (t *openFiles) files() (all []*File) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ino := range slices.Sorted(maps.Keys(t.open)) {
		all = append(all, t.open[ino].file)
	}
	return all
}

// IsOpen implements orphans.Users.
func (t *openFiles) IsOpen(ino ids.Ino) bool { return t.find(ino) != nil }

// References implements orphans.Users.
func (t *openFiles) References(ino ids.Ino) bool { return t.kernel.References(ino) }

// InUse implements orphans.Users.
func (t *openFiles) InUse(limit int) (_ []ids.Ino, ok bool) {
	referenced, ok := t.kernel.Referenced(limit)
	t.mu.Lock()
	defer t.mu.Unlock()
	if !ok || len(t.open) > limit {
		return nil, false
	}
	return slices.AppendSeq(referenced, maps.Keys(t.open)), true
}

// IsOpen reports whether a live inode is open on this mount.
func (fs *FS) IsOpen(ino ids.Ino) bool { return fs.files.IsOpen(ino) }

// IsBeingWritten reports whether a live inode has been changed through a handle that is still open on this mount.
func (fs *FS) IsBeingWritten(ino ids.Ino) bool {
	f := fs.files.find(ino)
	return f != nil && f.InRun()
}
