package fusefs

import (
	"cmp"
	"iter"
	"slices"
	"sort"
	"strings"
	"sync"
	"weak"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A listing has the entries of a directory at one moment, in the order of their offsets. Once it is
// sorted, only catchUp changes it.
//
// The offset of an entry is a hash of its name (U3). An NFS server opens the directory anew for each page, and seeks
// to the last offset that its client has seen. By then that entry may be gone, others may have come, and the client
// may have failed over to another machine. A hash still divides the names into those before and those after.
//
// The index orders entries by name, so the mount reads the whole directory before it returns the first entry.
type listing struct {
	mu      sync.Mutex // for catchUp
	entries []dirEntry
	changed int64 // the ctime of the directory
	// unsure has the names that may have come or gone since, in the order of their offsets and without
	// inode numbers; see followedDirs.
	unsure []dirEntry
}

// dirEntry is one entry of a listing.
type dirEntry struct {
	name   string
	offset uint64 // a read at this offset continues with the next entry
	// ino is the entry's st_ino. In a historical directory it is the ids.Ino instead, because st_ino changes
	// with the name of a snapshot.
	ino  uint64
	mode uint32 // type bits
}

const (
	// dotEntries is the offset of "..". The offset of "." is 1.
	dotEntries = 2
	// largeDirectory is the number of entries from which a listing takes long to make.
	largeDirectory = 512
	// hugeDirectory is the number of entries, about 1 MiB, from which all handles of a directory share one listing.
	hugeDirectory = 1 << 14
)

// offsetOf returns the offset of a name, which is a positive off_t. Like the hash, it must not change.
func offsetOf(name string) uint64 { return dotEntries + 1 + namespace.ListingHash(name)>>2 }

func (l *listing) add(name string, ino uint64, t namespace.Type) {
	l.entries = append(l.entries, dirEntry{name: name, offset: offsetOf(name), ino: ino, mode: t.Mode()})
}

// collect is add as a callback for namespace.List.
func (l *listing) collect(name string, ino ids.Ino, t namespace.Type) bool {
	l.add(name, uint64(ino), t)
	return true
}

// sort completes a listing. Names with the same hash get consecutive offsets.
func (l *listing) sort() {
	slices.SortFunc(l.entries, func(a, b dirEntry) int {
		if a.offset != b.offset {
			return cmp.Compare(a.offset, b.offset)
		}
		return strings.Compare(a.name, b.name)
	})
	for i := 1; i < len(l.entries); i++ {
		l.entries[i].offset = max(l.entries[i].offset, l.entries[i-1].offset+1)
	}
}

// after returns the entries that follow an offset, which need not belong to an entry.
func (l *listing) after(offset uint64) []dirEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return following(l.entries, offset)
}

// rest yields the entries that follow an offset. An unsure entry takes the place of the entry with its name.
func (l *listing) rest(offset uint64) iter.Seq2[dirEntry, bool] {
	return func(yield func(e dirEntry, sure bool) bool) {
		sure := l.after(offset)
		for _, e := range following(l.unsure, offset) {
			for ; len(sure) > 0 && sure[0].offset <= e.offset; sure = sure[1:] {
				if sure[0].name != e.name && !yield(sure[0], true) {
					return
				}
			}
			if !yield(e, false) {
				return
			}
		}
		for _, e := range sure {
			if !yield(e, true) {
				return
			}
		}
	}
}

// hasOther reports whether another name has the offset of e.
func (l *listing) hasOther(e dirEntry) bool {
	rest := l.after(e.offset - 1)
	return len(rest) > 0 && rest[0].offset == e.offset && rest[0].name != e.name
}

func following(sorted []dirEntry, offset uint64) []dirEntry {
	return sorted[sort.Search(len(sorted), func(i int) bool { return sorted[i].offset > offset }):]
}

func compareOffsets(a, b dirEntry) int { return cmp.Compare(a.offset, b.offset) }

// isFrom reports whether the listing shows a directory at a ctime.
func (l *listing) isFrom(ctime int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.changed == ctime
}

// catchUp replaces the entries by those of another listing of the directory, unless that is older. Each handle of
// a directory that keeps changing would otherwise hold its own copy. The offsets of the handles stay valid.
func (l *listing) catchUp(other *listing) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if other.changed > l.changed {
		l.entries = other.entries
		l.changed = other.changed
	}
}

// list returns the current listing of an open directory.
func (f *filesystem) list(ctx *state.Caller, h *handle) (*listing, error) {
	if h.n.virtual() {
		return f.listVirtual(ctx, h.n)
	}
	l, err := f.listStored(ctx, h.n, h.file.Flags)
	if err == nil && h.n.live() && isNameSearch(h.file.Flags) {
		l = f.withUnlisted(ctx, h.n, l)
	}
	return l, err
}

// listVirtual lists a directory such as @history. The result depends on the caller.
func (f *filesystem) listVirtual(ctx *state.Caller, dir *node) (*listing, error) {
	state.WillWait(ctx)
	entries, err := f.history.Viewer(ctx).List(dir.Node)
	if err != nil {
		return nil, err
	}
	l := new(listing)
	for _, e := range entries {
		l.add(e.Name, f.history.InoOf(ctx, e.Node), e.Type)
	}
	l.sort()
	return l, nil
}

// listStored lists a live or historical directory that was opened with flags.
func (f *filesystem) listStored(ctx *state.Caller, dir *node, flags uint32) (*listing, error) {
	if dir.live() {
		l := new(listing)
		if inode, ok := f.reads.LeasedListing(ctx, dir.Ino, l.collect); ok {
			f.fs.Atimes.RecordRead(dir.file(), flags, &inode)
			l.sort()
			return l, nil
		}
	}
	r, err := f.namespaceOf(ctx, dir)
	if err != nil {
		return nil, err
	}
	inode, err := namespace.Stat(r, dir.Ino)
	if err != nil {
		return nil, err
	}
	f.fs.Atimes.RecordRead(dir.file(), flags, &inode)
	if l := dir.sharedListing(); l != nil && l.isFrom(inode.Ctime) {
		return l, nil
	}
	large := inode.Entries >= largeDirectory
	if large {
		state.WillWait(ctx)
	}
	l := &listing{entries: make([]dirEntry, 0, inode.Entries), changed: inode.Ctime}
	namespace.List(r, dir.Ino, "", l.collect)
	if dir.live() && f.reads.Overtaken(ctx, dir.Ino, index.TimestampOf(r)) {
		// Garbage collection may have taken the old row of a name that was bound to another inode meanwhile.
		l.entries = l.entries[:0]
		namespace.List(f.store.Applied(ctx, ids.Namespace), dir.Ino, "", l.collect)
	}
	if err := ctx.ReadErr(); err != nil {
		return nil, err
	}
	l.sort()
	if shared := dir.sharedListing(); shared != nil && len(l.entries) >= hugeDirectory {
		shared.catchUp(l)
		return shared, nil
	}
	if large {
		dir.listing.Store(new(weak.Make(l)))
	}
	return l, nil
}

// sharedListing returns the last listing of a large directory if that is still in memory, and otherwise nil. Sharing
// spares an NFS server a scan for each page, and many open handles a copy each.
func (n *node) sharedListing() *listing {
	if p := n.listing.Load(); p != nil {
		return p.Value()
	}
	return nil
}
