package orphans

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// MaxKernelHold is how long a kernel reference alone, such as a shell's working directory, delays the
// waiver of an orphan.
const MaxKernelHold = time.Minute

// Cluster is a mount's access to the namespace. vfs.Store documents the methods that it shares.
type Cluster interface {
	Self() ids.NodeID
	Members() []ids.NodeID
	Absent() []ids.NodeID
	ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error)
	Applied(ctx index.Scope, sub ids.Subgroup) index.Reader
	// Draft returns the applied state of the namespace, with the changes that the mount has queued.
	Draft(ctx index.Scope) index.Reader
	// Do submits an operation on the namespace, and returns its result. After an error, the operation may
	// still take effect, but not after a later one.
	Do(ctx context.Context, op []byte) ([]byte, error)
}

// Users tells which inodes a mount uses. The methods do not block.
type Users interface {
	// IsOpen reports whether an inode is open, or an open of it is in progress.
	IsOpen(ino ids.Ino) bool
	// References reports whether the kernel references an inode.
	References(ino ids.Ino) bool
	// InUse returns all inodes that are open or referenced, and perhaps others. It may return false
	// instead if there are more than limit.
	InUse(limit int) (_ []ids.Ino, ok bool)
}

// Config describes a Mount. All fields are required.
type Config struct {
	Cluster   Cluster
	Users     Users
	Monotonic func() time.Duration
	Wake      func() // asks for a Round; it must not block
	Batch     int    // inodes in one operation, at most namespace.MaxBatch
}

// A Mount waives orphans for one mount. Its methods are safe for concurrent use, but only one Round
// may run at a time.
type Mount struct {
	cfg Config

	// Only Round uses these.
	inSync  bool      // the namespace has no exceptions of this mount but those in kept, and has all of those
	waiting candidate // an announcement that creates have delayed, or zero

	mu sync.Mutex
	// The mount has promised not to open the orphans from before this timestamp, except for those in kept.
	before   hlc.Timestamp
	kept     map[ids.Ino]time.Duration // since when; the map is replaced and never modified
	reopened map[ids.Ino]hlc.Timestamp // the Since of the orphans that MayOpen has admitted during a round

	creates    map[uint64]struct{} // sequence numbers of the creates in progress
	lastCreate uint64
	delayed    bool // a create in progress has delayed a waiver
}

// A candidate is an announcement that the mount has read. The mount may waive the orphans from before
// the announcement once the creates up to lastCreate have ended. Later creates make only later orphans.
type candidate struct {
	at         hlc.Timestamp
	lastCreate uint64
}

// New returns a Mount that has waived nothing.
func New(cfg Config) *Mount { return &Mount{cfg: cfg, creates: map[uint64]struct{}{}} }

// MayOpen reports whether an inode may be opened, in which the caller has found no links. Users.IsOpen
// must have been true for the inode since before the caller's read. The result is meaningless if a read
// of ctx has failed.
func (m *Mount) MayOpen(ctx index.Scope, ino ids.Ino) bool {
	names := m.cfg.Cluster.Applied(ctx, ids.Namespace)
	o, ok := namespace.GetOrphan(names, ino)
	if !ok {
		// The inode was deleted, or has been linked again, or its unlink is only queued.
		_, err := namespace.Stat(m.cfg.Cluster.Draft(ctx), ino)
		return err == nil
	}
	declared := namespace.WaiverTime(names, m.cfg.Cluster.Self()) // an earlier process may have set it
	m.mu.Lock()
	defer m.mu.Unlock()
	m.before = max(m.before, declared)
	if o.Gone || m.hasWaivedLocked(ino, o.Since) {
		return false
	}
	if m.reopened != nil {
		m.reopened[ino] = o.Since
	}
	return true
}

func (m *Mount) hasWaivedLocked(ino ids.Ino, since hlc.Timestamp) bool {
	_, kept := m.kept[ino]
	return since < m.before && !kept
}

// Unused tells the Mount that an inode was closed, or that the kernel has forgotten it.
func (m *Mount) Unused(ino ids.Ino) {
	if _, kept := m.keptSince()[ino]; kept {
		m.cfg.Wake()
	}
}

// Kept returns the orphans that the last round has found in use, in ascending order.
func (m *Mount) Kept() []ids.Ino { return slices.Sorted(maps.Keys(m.keptSince())) }

func (m *Mount) keptSince() map[ids.Ino]time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.kept
}

// TrackCreate registers a request that creates and opens a file. The request must call done once
// Users.IsOpen is true for the file, or once the request has failed.
//
// Until then the mount does not count the new file as open, yet the file may already be an orphan,
// through O_TMPFILE or a concurrent unlink. A round would waive a file that a program is about to
// use. So no round waives an orphan that a request in progress may have created.
func (m *Mount) TrackCreate() (done func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lastCreate++
	number := m.lastCreate
	m.creates[number] = struct{}{}
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.creates, number)
		if m.delayed {
			m.delayed = false
			m.cfg.Wake()
		}
	}
}

// Saved is the state that a Mount passes to the next process in a live upgrade.
type Saved struct {
	Before hlc.Timestamp
	Kept   []ids.Ino
}

// Save returns the state of a Mount, while no Round runs.
func (m *Mount) Save() Saved {
	m.mu.Lock()
	defer m.mu.Unlock()
	return Saved{Before: m.before, Kept: slices.Sorted(maps.Keys(m.kept))}
}

// Restore is the inverse of Save. It must precede the first Round.
func (m *Mount) Restore(s Saved) {
	kept := map[ids.Ino]time.Duration{}
	for _, ino := range s.Kept {
		kept[ino] = m.cfg.Monotonic()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.before = s.Before
	m.kept = kept
}
