package vfs

import (
	"sync"

	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// openFiles counts the users of each live inode on this mount, and decides when an orphan can no longer
// be opened (U9).
type openFiles struct {
	kernel Kernel
	wake   chan<- struct{} // schedules a round of the reaper

	mu   sync.Mutex
	open map[ids.Ino]openInode
	// released holds the orphans that this cluster node has promised not to open again.
	released map[ids.Ino]struct{}
	held     map[ids.Ino]struct{} // orphans that are open here or referenced by the kernel

	creates    map[uint64]struct{} // sequence numbers of the create-and-open requests in progress
	lastCreate uint64
	deferred   bool // a request in creates delayed the release of an orphan
}

type openInode struct {
	count int
	file  *File // a directory may have further Files
}

func newOpenFiles(kernel Kernel, wake chan<- struct{}) *openFiles {
	return &openFiles{
		kernel: kernel, wake: wake,
		open: map[ids.Ino]openInode{}, released: map[ids.Ino]struct{}{}, creates: map[uint64]struct{}{},
	}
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
	_, held := t.held[f.Ino]
	t.mu.Unlock()
	if last {
		t.kernel.Closed(f)
	}
	if held {
		tasks.Poke(t.wake)
	}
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
	for _, o := range t.open {
		all = append(all, o.file)
	}
	return all
}

// IsOpen reports whether a live inode is open on this mount.
func (fs *FS) IsOpen(ino ids.Ino) bool { return fs.files.find(ino) != nil }

// IsBeingWritten reports whether a live inode has been changed through a handle that is still open on this mount.
func (fs *FS) IsBeingWritten(ino ids.Ino) bool {
	f := fs.files.find(ino)
	return f != nil && f.InRun()
}

// Forgotten tells the filesystem that the kernel no longer references an inode.
func (fs *FS) Forgotten(ino ids.Ino) {
	t := fs.files
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, held := t.held[ino]; held {
		tasks.Poke(t.wake)
	}
}

// TrackCreate registers a request that creates and opens a file. The request must call done once it
// has its handle, or has failed.
//
// Until then the mount does not count the new file as open, yet the file may already be an orphan,
// through O_TMPFILE or a concurrent unlink. The reaper would delete a file that a program is about
// to use. So the reaper releases no orphan that a request in progress may have created.
func (fs *FS) TrackCreate() (done func()) {
	t := fs.files
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastCreate++
	number := t.lastCreate
	t.creates[number] = struct{}{}
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.creates, number)
		if t.deferred {
			t.deferred = false
			tasks.Poke(t.wake)
		}
	}
}

// hold records the orphans that are in use here. When such an orphan is closed, or the kernel
// forgets it, the reaper is woken.
func (t *openFiles) hold(inos []ids.Ino) {
	held := make(map[ids.Ino]struct{}, len(inos))
	for _, ino := range inos {
		held[ino] = struct{}{}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held = held
}

// isReleased reports whether this mount has released an orphan. A released orphan must not be
// opened, because its contents may be deleted at any time.
func (t *openFiles) isReleased(ino ids.Ino) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, released := t.released[ino]
	return released
}

// newestCreate returns the sequence number of the latest TrackCreate. No later request can have
// created an existing orphan.
func (t *openFiles) newestCreate() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lastCreate
}

// release marks an orphan as released, so that the orphan can no longer be opened. It returns false
// instead in three cases: the orphan is open; a TrackCreate with a number up to createdBy is in
// progress; or the kernel still references the orphan and force is not set.
func (t *openFiles) release(ino ids.Ino, createdBy uint64, force bool) bool {
	if !force && t.kernel.References(ino) {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.open[ino].count > 0 {
		return false
	}
	for number := range t.creates {
		if number <= createdBy {
			t.deferred = true
			return false
		}
	}
	t.released[ino] = struct{}{}
	return true
}

// prune forgets the released orphans for which keep returns false.
func (t *openFiles) prune(keep func(ino ids.Ino) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ino := range t.released {
		if !keep(ino) {
			delete(t.released, ino)
		}
	}
}
