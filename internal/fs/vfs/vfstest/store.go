package vfstest

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/capacity"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/versionlog"
)

// Self is the ID of the node that has the Store, and Other is the ID of a peer.
const Self, Other ids.NodeID = 1, 2

// peer is the node of NewPeer. The nodes of remote groups follow it.
const peer ids.NodeID = 3

// maxShards is the default and the limit of Config.Shards.
const maxShards = 3

// Config describes the cluster behind a Store. By default, Self has the replica of the only group.
type Config struct {
	// Format is the cluster's format at first; default dataformat.Current.
	Format dataformat.Format
	Shards int // number of data shards, at most and by default 3
	// Remote puts each subgroup into a group of its own on another node. A gateway reports changes
	// that are not urgent as late as it may: only with its next response, or after ReportAll.
	Remote bool
	// Striped makes the mount stripe even small files over all shards.
	Striped bool
	// BesideNames, with Remote, leaves data shard 1 in the namespace's group. The mounts prefer
	// shard 2.
	BesideNames bool
	// SyncOnRequest keeps the replicas from syncing in the background, so that LogSyncs does not
	// depend on time.
	SyncOnRequest bool
	// NoLeases and WriteBack are those of fsstore.Config.
	NoLeases, WriteBack bool
	// Members and Absent are the results of the Store's methods. Members defaults to Self.
	Members, Absent []ids.NodeID
}

// A Store is an fsstore.Store with hooks. It is safe for concurrent use.
type Store struct {
	*fsstore.Store

	// A test sets these to inject faults.
	Faults       Faults
	OnRead       atomic.Pointer[func()]      // is called before a replica reads data from its log
	OnSubmit     atomic.Pointer[SubmitHook]  // is called before the mount passes an operation to a lane
	ReplicasDown atomic.Bool                 // makes ReadFile block until it is cancelled
	OtherSilent  atomic.Bool                 // reports Other as long unreachable
	NoQuorum     atomic.Bool                 // makes Submit fail with errs.IO, as on a soft mount
	NoReadLease  atomic.Bool                 // makes ReadLeaseRemaining return 0
	LowOnSpace   atomic.Bool                 // makes the cluster report 512 MiB of free space
	AlwaysReady  atomic.Bool                 // makes CanReadLatest true even if a read would block
	Soft         atomic.Bool                 // makes the next outage exceed router.Config.Timeout
	FailIn       [1 + maxShards]atomic.Int32 // counts the reads of rows down; at 0, the subgroup is Cut

	// These record what the mount has done.
	LocksReset   atomic.Bool                 // it has submitted its initial ReleaseNode
	Syncs        atomic.Int64                // calls of Sync, SyncThen and SyncOwner
	BlockedReads atomic.Int64                // calls of ReadFile that ReplicasDown has blocked
	Refused      atomic.Int64                // calls of Submit that NoQuorum has failed
	StoredBytes  atomic.Int64                // data that operations of any node have added to the logs
	Accesses     [1 + maxShards]atomic.Int64 // reads and submissions, by subgroup

	t        testing.TB
	cfg      Config
	cluster  *routertest.Cluster
	other    *lease.Holder // of Other
	intents  intentCounter
	delivery delivery
	diskFull sync.Map // has the ids.NodeID of each node whose disk is full
	logs     sync.Map // *versionlog.Log by ids.Group

	leaseClock   stopwatch // of the lease.Holder of Self
	routerClock  stopwatch // of the router of Self
	gatewayClock stopwatch // of the routers that have remote replicas

	linksMu sync.Mutex
	cut     []ids.Subgroup // guarded by linksMu
}

// NewStore is New with the default Config.
func NewStore(t testing.TB) *Store { return New(t, Config{}) }

// New returns a Store with an empty filesystem. The test's cleanup stops the cluster.
func New(t testing.TB, cfg Config) *Store {
	cfg.Shards = cmp.Or(cfg.Shards, maxShards)
	if cfg.Members == nil {
		cfg.Members = []ids.NodeID{Self}
	}
	s := &Store{t: t, cfg: cfg}
	s.startCluster()
	s.leaseClock.advance(time.Hour) // to a Holder, the time 0 means long ago
	s.Store = s.open(Self, hookedLane{s.cluster.Router(Self).Foreground(), s})
	s.intents.Leases = s.Store.Leases()
	other := s.cluster.Router(Other)
	s.other = lease.New(lease.Config{
		Router: other, Self: namespace.Holder{Node: Other, Incarnation: other.Incarnation()}, Shards: cfg.Shards,
		Monotonic: new(stopwatch).now, // Other never loses its patience with a recall
	})
	s.cluster.SetBorn(s.Must(ids.Namespace, namespace.Init{}.Encode()).Timestamp)
	// A lane sends its first operation on a subgroup alone, to learn whether the route is right. During
	// a Hold, later operations would then not reach the engine.
	for sub := range s.subgroups() {
		_, err := s.Foreground().Submit(context.Background(), sub, noOp(sub), nil, router.SubmitOptions{})
		s.check(err)
	}
	s.check(s.Store.Sync(context.Background()))
	return s
}

// NewPeer returns the Store of one more node, for a second mount. That Store has no hooks, and shares
// the clock of the leases. Call NewPeer at most once.
func (s *Store) NewPeer() *fsstore.Store { return s.open(peer, nil) }

func (s *Store) open(node ids.NodeID, lane outbox.Lane) *fsstore.Store {
	var geometry stripe.Geometry
	if s.cfg.Striped {
		geometry = stripe.TinyGeometry
	}
	s.cluster.Router(node).UseFormat(cmp.Or(s.cfg.Format, dataformat.Current))
	store := fsstore.New(fsstore.Config{
		Router: s.cluster.Router(node), Cluster: peers{s}, Self: node, Incarnation: 1, Shards: s.cfg.Shards,
		Clock: clock.New(clock.Machine(time.Now), clock.State{}), Monotonic: s.leaseClock.now,
		NoLeases: s.cfg.NoLeases, WriteBack: s.cfg.WriteBack, Geometry: geometry, Lane: lane,
	})
	s.t.Cleanup(store.Close)
	return store
}

func (s *Store) startCluster() {
	s.routerClock.start()
	s.gatewayClock.start()
	s.cluster = routertest.New(s.t, routertest.Config{
		App: machine{store: s}, Shards: s.cfg.Shards, Groups: int(s.groupOf(ids.Subgroup(s.cfg.Shards))),
		Node: s.nodeOf, Router: router.Config{Query: s.query},
		AdjustEngine: func(cfg *shards.Config) {
			cfg.Disk = func() shards.Disk { return s.disk(cfg.Self.Node) }
			cfg.HoldDelivery = s.delivery.holds
			if !s.cfg.SyncOnRequest {
				cfg.SyncAfter = 0 // the default
			}
			cfg.LeaseFor = time.Hour
		},
		AdjustRouter: func(cfg *router.Config) {
			if cfg.Self == Self {
				cfg.Monotonic = s.routerClock.now
				cfg.Timeout = softTimeout
			} else if cfg.Self > peer {
				cfg.Monotonic = s.gatewayClock.now
			}
		},
		OnStart: func(_ *router.Router, r *group.Replica, log *versionlog.Log) {
			r.Engine.OnDeliver(s.onDeliver)
			s.logs.Store(r.ID, log)
		},
	})
	for sub := range s.subgroups() {
		s.check(s.replica(sub).Engine.Sync(context.Background())) // waits for the first view
		if g := s.groupOf(sub); g != group.First {
			s.cluster.Move(g, sub)
		}
	}
	s.gatewayClock.stop() // a gateway pushes changes after a delay, which now never ends
}

// check panics if a step of the harness has failed. Its caller need not be the test's goroutine.
func (s *Store) check(err error) {
	if err != nil {
		panic(s.t.Name() + ": " + err.Error())
	}
}

// subgroups returns the number of subgroups.
func (s *Store) subgroups() ids.Subgroup { return ids.Subgroup(1 + s.cfg.Shards) }

func (s *Store) groupOf(sub ids.Subgroup) ids.Group {
	if s.cfg.Remote && !(s.cfg.BesideNames && sub == 1) {
		return group.First + ids.Group(sub)
	}
	return group.First
}

func (s *Store) nodeOf(g ids.Group) ids.NodeID {
	if s.cfg.Remote {
		return peer + ids.NodeID(g)
	}
	return Self
}

func (s *Store) replica(sub ids.Subgroup) *group.Replica { return s.cluster.Replica(s.groupOf(sub)) }

// Index returns the index of the replica that has a subgroup, for a test to inspect.
func (s *Store) Index(sub ids.Subgroup) *index.Index { return s.replica(sub).Index }

// Rows returns the newest state of a subgroup, for a test to inspect.
func (s *Store) Rows(sub ids.Subgroup) index.Reader { return s.Index(sub).At(sub, hlc.Latest) }

// LogSyncs returns how often the replicas together have synced their logs.
func (s *Store) LogSyncs() (syncs uint64) {
	for _, log := range s.logs.Range {
		syncs += log.(*versionlog.Log).Syncs()
	}
	return syncs
}

// FillDisk makes all disks full, and returns once the Store knows.
func (s *Store) FillDisk() {
	for sub := range s.subgroups() {
		s.FillDiskOf(sub)
	}
}

// FillDiskOf is FillDisk for the node that has a subgroup.
func (s *Store) FillDiskOf(sub ids.Subgroup) {
	s.diskFull.Store(s.nodeOf(s.groupOf(sub)), true)
	s.stepEngines()
	s.await("the disk is full", func() bool { return !s.HasDiskSpace(sub) })
}

func (s *Store) disk(node ids.NodeID) shards.Disk {
	if _, isFull := s.diskFull.Load(node); isFull {
		return shards.Disk{Total: capacity.Unlimited.Total}
	}
	return capacity.Unlimited
}

// await polls for a state of which the production code gives no notice.
func (s *Store) await(what string, done func() bool) {
	for began := time.Now(); !done(); time.Sleep(100 * time.Microsecond) {
		if time.Since(began) > time.Minute {
			panic(s.t.Name() + ": timed out waiting until " + what)
		}
	}
}

// peers is the fsstore.Cluster of a Store.
type peers struct{ s *Store }

func (p peers) Members() []ids.NodeID       { return p.s.cfg.Members }
func (p peers) Absent() []ids.NodeID        { return p.s.cfg.Absent }
func (p peers) Silent(node ids.NodeID) bool { return node == Other && p.s.OtherSilent.Load() }

func (p peers) NamespaceShards() []ids.Subgroup { return p.ifBesideNames(1) }
func (p peers) PreferredShards() []ids.Subgroup { return p.ifBesideNames(2) }

func (p peers) ifBesideNames(sub ids.Subgroup) []ids.Subgroup {
	if !p.s.cfg.BesideNames {
		return nil
	}
	return []ids.Subgroup{sub}
}

func (p peers) RoomyShards() (shards [][]ids.Subgroup) {
	for sub := 1; sub <= p.s.cfg.Shards && p.s.cfg.Striped; sub++ {
		shards = append(shards, []ids.Subgroup{ids.Subgroup(sub)})
	}
	return shards
}

func (p peers) Capacity() shards.Capacity {
	free := int64(1 << 39)
	if p.s.LowOnSpace.Load() {
		free = 1 << 29
	}
	return shards.Capacity{Total: 1 << 40, Free: free, FileFree: free}
}

func (p peers) Fence(ctx context.Context, node ids.NodeID, incarnation uint32) error {
	return p.s.cluster.Fence(ctx, Self, node, incarnation)
}
