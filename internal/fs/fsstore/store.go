package fsstore

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/fs/stripe"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/clock"
	"dfs/internal/linux/sched"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
)

// Cluster is what a Store knows about the cluster apart from its state. Only Fence may block.
type Cluster interface {
	Members() []ids.NodeID           // see vfs.Membership
	Absent() []ids.NodeID            // see vfs.Membership
	Silent(node ids.NodeID) bool     // see vfs.Membership
	NamespaceShards() []ids.Subgroup // see placement.Map.NamespaceShards
	PreferredShards() []ids.Subgroup // see vfs.Writer
	RoomyShards() [][]ids.Subgroup   // see stripe.Config
	Capacity() shards.Capacity
	// Fence stops a node's or a client's mounts, up to an incarnation, in all present and future
	// groups; see router.Router.Fence.
	Fence(ctx context.Context, node ids.NodeID, incarnation uint32) error
}

// Config configures a Store.
type Config struct {
	Router      *router.Router // its Config.Query must be Query
	Cluster     Cluster
	Self        ids.NodeID
	Incarnation uint32 // of the mount
	Shards      int
	Clock       *clock.Clock
	NoLeases    bool         // see lease.Config.Disabled
	WriteBack   bool         // see outbox.WriteBack
	Journal     *os.File     // from OpenJournal; one Store at a time uses it; nil in tests
	Logger      *slog.Logger // may be nil

	// Geometry is zero except in tests; see also TinyChunksEnv.
	Geometry stripe.Geometry
	// Lane is nil except in tests; see outbox.Config.
	Lane outbox.Lane
	// Monotonic is the clock of the leases; default sched.SinceBoot.
	Monotonic func() time.Duration
	// Scheduler and Losses are nil except in a simulator. Losses then takes the place of Journal, and
	// of what the Ledger must know about this machine.
	Scheduler *tasks.Scheduler
	Losses    *losses.Config
}

// A Store is a vfs.Store.
type Store struct {
	*router.Router
	Cluster
	cfg    Config
	leases *lease.Holder
	losses *losses.Ledger
	outbox *outbox.Outbox
	writer *stripe.Writer
	reader *stripe.Reader

	incarnation atomic.Uint32
	applied     atomic.Pointer[func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)]
	acked       atomic.Pointer[func(sub ids.Subgroup, op []byte)]
	watchers    []func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)

	files atomic.Uint64 // the last known number of inodes
}

var _ vfs.Store = (*Store)(nil)

// New returns a Store, which becomes the router's observer. The caller must call Close.
func New(cfg Config) *Store {
	if cfg.Monotonic == nil {
		cfg.Monotonic = sched.SinceBoot
	}
	s := &Store{Router: cfg.Router, Cluster: cfg.Cluster, cfg: cfg}
	s.leases = lease.New(lease.Config{
		Router: cfg.Router, Self: namespace.Holder{Node: cfg.Self, Incarnation: cfg.Router.Incarnation()},
		Shards: cfg.Shards, Disabled: cfg.NoLeases, Monotonic: cfg.Monotonic, Logger: cfg.Logger,
		Physical: s.Physical, Scheduler: cfg.Scheduler,
	})
	s.writer = stripe.NewWriter(stripe.Config{
		Router: cfg.Router, Roomy: cfg.Cluster.RoomyShards, Geometry: cmp.Or(cfg.Geometry, defaultGeometry()),
		Scheduler: cfg.Scheduler,
	})
	s.outbox = s.newOutbox()
	s.reader = stripe.NewReader(cfg.Router, state.WillWait)
	s.openLosses()
	s.Watch(s.leases.OnApply)
	s.SetIncarnation(cfg.Incarnation)
	cfg.Router.SetObserver(group.Observer{Applied: s.onApply, Acknowledged: func(sub ids.Subgroup, op []byte) {
		if fn := s.acked.Load(); fn != nil {
			(*fn)(sub, op)
		}
	}})
	return s
}

func (s *Store) newOutbox() *outbox.Outbox {
	cfg := outbox.Config{
		Router: s.Router, Stripes: s.writer, Lane: s.cfg.Lane, Physical: s.Physical, IsSpaceScarce: s.isSpaceScarce,
		StillAlone: s.leases.Sharer().StillAlone, Logger: s.cfg.Logger, Scheduler: s.cfg.Scheduler,
	}
	if s.cfg.WriteBack {
		cfg.Leases = s.leases
	}
	return outbox.New(cfg)
}

// TinyChunksEnv is the environment variable by which a test makes a process stripe even small files.
const TinyChunksEnv = "DFS_TEST_TINY_CHUNKS"

func defaultGeometry() stripe.Geometry {
	if os.Getenv(TinyChunksEnv) != "" {
		return stripe.TinyGeometry
	}
	return stripe.DefaultGeometry
}

// Close stops the router, and leaves Config.Journal to the next Store. It is idempotent.
func (s *Store) Close() {
	s.losses.Close(errors.Is(s.Err(), router.ErrRewound) || errors.Is(s.Err(), errs.RolledBack))
	s.Router.Close()
}

func (s *Store) onApply(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	for _, fn := range s.watchers {
		fn(sub, origin, at, op)
	}
	fn := s.applied.Load()
	if fn == nil {
		return
	}
	var steps []namespace.Step
	if sub == ids.Namespace && origin != s.cfg.Self {
		steps = namespace.StepsOf(op)
	}
	for _, step := range steps {
		(*fn)(sub, origin, at, step.Op)
	}
	if len(steps) == 0 {
		(*fn)(sub, origin, at, op)
	}
}

// Watch adds a callback like that of OnApply, for a component other than the mount. Call it before
// the router is in use.
func (s *Store) Watch(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	s.watchers = append(s.watchers, fn)
}

// OnApply sets the mount's callback for applied operations.
func (s *Store) OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	s.applied.Store(&fn)
}

// OnAcknowledge sets the mount's callback for operations that are about to be acknowledged.
func (s *Store) OnAcknowledge(fn func(sub ids.Subgroup, op []byte)) { s.acked.Store(&fn) }

// Scheduler implements state.Replica.
func (s *Store) Scheduler() *tasks.Scheduler { return s.cfg.Scheduler }

// Leases implements vfs.Store.
func (s *Store) Leases() vfs.Leases { return s.leases }

// Outbox implements vfs.Store.
func (s *Store) Outbox() vfs.Outbox { return s.outbox }

// WriteBack implements vfs.Store.
func (s *Store) WriteBack() vfs.WriteBack { return s.outbox.WriteBack() }

// Rights implements vfs.Store.
func (s *Store) Rights() vfs.Rights { return s.leases.Sharer() }

// LeaseStats describes the leases of the mount.
func (s *Store) LeaseStats() control.Leases {
	st := s.leases.Stats()
	queued := s.outbox.WriteBack().Stats()
	return control.Leases{
		Held: st.Leases, Intents: st.Intents, Recalls: st.Recalls, Revocations: st.Revocations, Requests: s.Requests(),
		Exclusive: st.Exclusive, Queued: queued.Queued, Drains: queued.Drains,
	}
}

// Self returns the ID of this node or client.
func (s *Store) Self() ids.NodeID { return s.cfg.Self }

// Incarnation returns the incarnation that owns the mount's locks.
func (s *Store) Incarnation() uint32 { return s.incarnation.Load() }

// SetIncarnation changes the result of Incarnation, before a new mount is made.
func (s *Store) SetIncarnation(incarnation uint32) {
	s.incarnation.Store(incarnation)
	s.SetMount(incarnation)
}

// Physical returns the physical time for timestamps.
func (s *Store) Physical() hlc.Timestamp { return s.cfg.Clock.Now() }

// Time implements history.Store.
func (s *Store) Time() time.Time { return s.cfg.Clock.Time() }

// CheckTime implements history.Store.
func (s *Store) CheckTime(t hlc.Timestamp, relative bool) error {
	return s.cfg.Clock.Check(t, relative)
}

// DataShard returns the subgroup that stores a file's contents.
func (s *Store) DataShard(ino ids.Ino) ids.Subgroup { return ids.ShardOf(ino, s.cfg.Shards) }

// DataShards returns the number of data shards.
func (s *Store) DataShards() int { return s.cfg.Shards }

// Before returns a subgroup's state just before t.
func (s *Store) Before(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) index.Reader {
	return s.At(ctx, sub, t-1)
}

// Retained returns the retained timestamps in the applied state.
func (s *Store) Retained(ctx index.Scope) retention.Retained {
	_, retained := retain.Retained(s.Applied(ctx, ids.Namespace))
	return retained
}

// bytesPerFile is the least that a new file adds to a log.
const bytesPerFile = 512

// Space returns the cluster's capacity and file count, for statfs(2).
func (s *Store) Space() state.Space {
	c := s.Capacity()
	freeFiles := uint64(c.FileFree) / bytesPerFile
	return state.Space{
		TotalBytes: uint64(c.Total), FreeBytes: uint64(c.Free),
		Files: s.countFiles() + freeFiles, FreeFiles: freeFiles,
	}
}

// countTimeout is how long Space waits for a remote namespace before it uses an earlier count.
const countTimeout = 500 * time.Millisecond

// countFiles returns the number of inodes. It reads with At, or the mount would hear of every later
// create.
func (s *Store) countFiles() uint64 {
	timeout := countTimeout
	if outage, _ := s.Outage(ids.Namespace); outage > 0 {
		timeout = 0
	}
	ctx, cancel := s.cfg.Scheduler.WithTimeout(context.Background(), timeout)
	defer cancel()
	count := func(ctx index.Scope) uint64 { return namespace.Count(s.At(ctx, ids.Namespace, hlc.Latest)) }
	if files, err := index.ReadValue(ctx, count); err == nil {
		s.files.Store(files)
	}
	return s.files.Load()
}
