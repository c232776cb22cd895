package fusefs

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"dfs/fusefs/internal/conn"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// rename(2) locks both directories, looks up the source, and then looks up the target. If both have one node ID, the
// kernel takes them for hard links, and returns 0 without a request. Suppose that another mount makes the same rename
// between the two lookups. Both machines would then succeed, and both would run the job that they meant to claim.
//
// So two lookups in a row never get one node ID for two names, unless the inode has both names (U37). For a
// directory, the second lookup gets a new node; see nodeTable.refDir. A file must keep its one node and page cache, so
// the second lookup gets a stand-in: a node ID that is in no table. The kernel then sends RENAME, which names no
// file's node, and the namespace decides.
//
// A caller that is not in rename(2) rarely gets a stand-in, because its second walk asks for the attributes of the
// changed directory. If it does get one, its first request on the stand-in fails with ESTALE. The kernel then repeats
// the system call, and finds the file's own node.

const (
	// The ID of a stand-in consists of standInTag, a counter, and the inode number.
	standInTag     = 0b1001 << 60
	standInTagMask = 0b1111 << 60

	// sightingLifetime is how long a sighting is kept at least, unless a request shows that its call has ended.
	sightingLifetime = 10 * time.Second
)

// A sighting is a lookup that may have found the source of a rename(2) in progress.
type sighting struct {
	dir      *node
	name     string
	ino      ids.Ino // 0 if the lookup has not returned the inode's own node
	removals uint32  // dir.removals at the time
	at       time.Time
}

func (s *sighting) isAt(dir *node, name string) bool { return s.dir == dir && s.name == name }

// A lookupPair has the last two names that a thread has looked up. The kernel looks up a name twice if it has
// cached another inode for that name, so the source must outlast the first lookup of the target.
type lookupPair struct{ previous, last sighting }

// recentLookups holds the sightings of a mount.
type recentLookups struct {
	standIns atomic.Uint64

	mu       sync.Mutex
	byThread map[uint32]lookupPair // the threads whose last request was a lookup
	// anonymous has the sightings of threads outside the mount's PID namespace. All of those have the ID 0, so
	// any two of their lookups may be in a row.
	anonymous map[ids.Ino]sighting
	swept     time.Time
}

func newRecentLookups() *recentLookups {
	return &recentLookups{byThread: map[uint32]lookupPair{}, anonymous: map[ids.Ino]sighting{}}
}

// onRequest drops the sightings of a thread that does anything but look up names.
func (r *recentLookups) onRequest(h conn.Header) {
	if h.Opcode == conn.OpLookup || h.Opcode == conn.OpForget {
		return
	}
	standIn := h.Node&standInTagMask == standInTag
	if h.Opcode == conn.OpGetxattr && !standIn { // a security module reads the label of a new inode within the lookup
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.byThread, h.Thread)
	if standIn {
		// The kernel has installed the stand-in under the directory's lock, so the renames before it have ended.
		delete(r.anonymous, ids.Ino(h.Node&(1<<inoBits-1)))
	}
}

// record notes that a thread has found an inode under a name. ino is 0 for a stand-in.
func (r *recentLookups) record(thread uint32, dir *node, name string, ino ids.Ino) {
	s := sighting{dir: dir, name: name, ino: ino, removals: dir.removals.Load(), at: time.Now()}
	r.mu.Lock()
	defer r.mu.Unlock()
	if thread != 0 {
		pair := r.byThread[thread]
		if !pair.last.isAt(dir, name) {
			pair.previous = pair.last
		}
		pair.last = s
		r.byThread[thread] = pair
	} else if ino != 0 {
		r.anonymous[ino] = s
	}
	if s.at.Sub(r.swept) > sightingLifetime {
		maps.DeleteFunc(r.byThread, func(_ uint32, p lookupPair) bool { return p.last.at.Before(r.swept) })
		maps.DeleteFunc(r.anonymous, func(_ ids.Ino, s sighting) bool { return s.at.Before(r.swept) })
		r.swept = s.at
	}
}

// source returns the other name under which a thread has just found an inode, if it may be renaming that to name.
func (r *recentLookups) source(thread uint32, dir *node, name string, ino ids.Ino) (s sighting, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch pair := r.byThread[thread]; {
	case thread == 0:
		s = r.anonymous[ino]
	case pair.last.isAt(dir, name):
		s = pair.previous
	default:
		s = pair.last
	}
	return s, s.ino == ino && !s.isAt(dir, name) && s.removals == s.dir.removals.Load()
}

// newStandIn returns a node ID for a stand-in. Both names of a rename may get one, and those must differ.
func (r *recentLookups) newStandIn(ino ids.Ino) uint64 {
	return standInTag | r.standIns.Add(1)<<inoBits&^standInTagMask | uint64(ino)
}

// movedBetweenLookups reports whether the inode that a caller has found has lost the name under which the caller's
// previous lookup found it.
func (f *filesystem) movedBetweenLookups(
	ctx *state.Caller, dir *node, name string, ino ids.Ino, inode *namespace.Inode,
) bool {
	source, ok := f.lookups.source(ctx.Thread, dir, name, ino)
	if !ok || inode.IsDir() || inode.Nlink <= 1 {
		return ok
	}
	now, _, err := f.reads.ResolveName(ctx, source.dir.Ino, source.name)
	return err != nil || now != ino
}

// A savedSighting passes a sighting to the next Server. A live upgrade can pause a rename between its lookups.
type savedSighting struct {
	Thread uint32
	Dir    nodeID
	Name   string
	Ino    ids.Ino
}

// save returns the sightings in an order in which record restores them.
func (r *recentLookups) save() (all []savedSighting) {
	r.mu.Lock()
	defer r.mu.Unlock()
	add := func(thread uint32, s sighting) {
		if s.dir != nil && s.removals == s.dir.removals.Load() {
			all = append(all, savedSighting{Thread: thread, Dir: s.dir.id, Name: s.name, Ino: s.ino})
		}
	}
	for thread, pair := range r.byThread {
		add(thread, pair.previous)
		add(thread, pair.last)
	}
	for _, s := range r.anonymous {
		add(0, s)
	}
	return all
}
