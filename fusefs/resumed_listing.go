package fusefs

import (
	"slices"
	"strings"
	"sync"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// An NFS server opens a directory anew for each page of a listing. If the directory changes between
// the pages, a scan for each page would make the listing take quadratic time.
//
// The mount cannot simply go on with the entries of its last scan. The client may have begun its
// listing later than that scan, on another machine, and must then see the names that were added in
// between (U3). So the mount keeps the scan, and follows the operations on the directory. It looks a
// name up again if an operation has touched that name, and only for the page that has the name.

// followedDirs holds the large live directories in which a listing has lately been resumed. The zero
// value is ready to use.
type followedDirs struct {
	mu  sync.Mutex
	all map[ids.Ino]*followedDir
}

// A followedDir is guarded by followedDirs.mu.
type followedDir struct {
	scan *listing // nil until the scan has ended
	// changed has the names that operations have touched since before the scan, in the order of their
	// offsets. Handles share the slice, so it is replaced and never modified. recent has the names
	// that are still to be added.
	changed []dirEntry
	recent  []string
	limit   int // of those names
	expiry  *time.Timer
}

const (
	// followFor is how long the mount keeps a scan after its last use.
	followFor = 10 * time.Second
	// The mount scans again once operations have touched one name in rescanRatio, or minFollowed
	// names if that is more. Each of those names costs a client a round trip.
	rescanRatio = 32
	minFollowed = 256
	// maxDuringScan bounds the names that the mount collects before it knows the directory's size.
	maxDuringScan = 1 << 16
)

// resume returns the listing for a handle whose first read is not at the start.
func (f *filesystem) resume(ctx *state.Caller, h *handle) (*listing, error) {
	if !h.n.live() || isNameSearch(h.file.Flags) {
		return f.list(ctx, h)
	}
	dir := h.n.Ino
	if f.followed.has(dir) {
		// Once both reads have returned, onNamespace has seen every change that has returned on any mount.
		r, err := f.namespaceOf(ctx, h.n)
		if err == nil && !state.IsRemote(f.store, ids.Namespace) {
			r, err = f.reads.Latest(ctx, ids.Namespace)
		}
		if err == nil {
			_, err = namespace.Stat(r, dir)
		}
		if err != nil {
			return nil, err
		}
		if l := f.followed.listing(dir); l != nil {
			return l, nil
		}
	}
	followed := f.followed.begin(dir)
	l, err := f.list(ctx, h) // reads the directory's inode, so a remote namespace reports its changes (U28)
	if index.Outcome(ctx, err) != nil || len(l.after(0)) < largeDirectory {
		f.followed.end(dir, followed)
	} else {
		f.followed.setScan(followed, l)
	}
	return l, err
}

// begin starts to follow a directory, unless it is followed already.
func (t *followedDirs) begin(dir ids.Ino) *followedDir {
	t.mu.Lock()
	defer t.mu.Unlock()
	if d := t.all[dir]; d != nil {
		return d
	}
	if t.all == nil {
		t.all = map[ids.Ino]*followedDir{}
	}
	d := &followedDir{limit: maxDuringScan}
	d.expiry = time.AfterFunc(followFor, func() { t.end(dir, d) })
	t.all[dir] = d
	return d
}

func (t *followedDirs) has(dir ids.Ino) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.all[dir] != nil
}

// end stops following a directory, unless another followedDir has replaced d.
func (t *followedDirs) end(dir ids.Ino, d *followedDir) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.all[dir] == d {
		t.endLocked(dir)
	}
}

func (t *followedDirs) endLocked(dir ids.Ino) {
	if d := t.all[dir]; d != nil {
		d.expiry.Stop()
		delete(t.all, dir)
	}
}

// setScan records a scan that began after d did. d may have ended meanwhile.
func (t *followedDirs) setScan(d *followedDir, l *listing) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d.scan = l
	d.limit = max(minFollowed, len(l.after(0))/rescanRatio)
	d.expiry.Reset(followFor)
}

// listing returns the scan of a directory together with the changes so far, or nil.
func (t *followedDirs) listing(dir ids.Ino) *listing {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := t.all[dir]
	if d == nil || d.scan == nil {
		return nil
	}
	if len(d.recent) > 0 {
		d.changed = slices.Clone(d.changed)
	}
	for _, name := range d.recent {
		e := dirEntry{name: name, offset: offsetOf(name)}
		i, found := slices.BinarySearchFunc(d.changed, e, compareOffsets)
		if found && d.changed[i].name != name || d.scan.hasOther(e) { // only a scan can give both names an offset
			t.endLocked(dir)
			return nil
		}
		if !found {
			d.changed = slices.Insert(d.changed, i, e)
		}
	}
	d.recent = nil
	d.expiry.Reset(followFor)
	return &listing{entries: d.scan.after(0), unsure: d.changed}
}

// onNamespace notes the names that an operation touches. nil stands for unknown operations.
func (t *followedDirs) onNamespace(encoded []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.all) == 0 {
		return
	}
	op, err := namespace.Decode(encoded)
	if err != nil {
		for dir := range t.all {
			t.endLocked(dir)
		}
		return
	}
	changes := op.Footprint()
	for _, at := range slices.Concat(changes.Added, changes.Removed) {
		if d := t.all[at.Dir]; d != nil {
			d.recent = append(d.recent, strings.Clone(at.Name))
			if len(d.changed)+len(d.recent) > d.limit {
				t.endLocked(at.Dir)
			}
		}
	}
}

// confirm looks up an entry that is unsure. exists is false if the directory no longer has the name.
func (f *filesystem) confirm(ctx *state.Caller, dir ids.Ino, e *dirEntry) (exists bool, _ error) {
	ino, t, err := namespace.Lookup(f.store.Applied(ctx, ids.Namespace), dir, e.name)
	if errs.KindOf(err) == errs.NotFound {
		return false, ctx.ReadErr()
	}
	e.ino = uint64(ino)
	e.mode = t.Mode()
	return err == nil, err
}
