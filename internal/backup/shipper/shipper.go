package shipper

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"dfs/internal/api/control"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/shards/router"
)

// Config configures a Shipper. All fields but the last three are required.
type Config struct {
	Self     ids.NodeID
	Shards   int // number of data shards
	Registry *registry.Client
	Router   *router.Router
	Logger   *slog.Logger

	Cluster  func() format.Descriptor           // without an ID
	IsLeader func() bool                        // reports whether this node leads the root group
	Nodes    func() (all, running []ids.NodeID) // ascending
	// Promised returns the format in the node's identity. No group has a newer format, even if the node has
	// not heard yet that the promised format is active.
	Promised func() dataformat.Format
	// Stored returns the bytes in the log of one replica of each group that is known.
	Stored func() map[ids.Group]int64

	Now func() hlc.Timestamp
	// Expiry returns the time by which chains age. Unlike Now, it does not jump ahead after a
	// reboot, so a wrong clock does not expire the older chains at once; see clock.Clock.Expiry.
	Expiry func() hlc.Timestamp

	// Activity returns a number that changes when the node applies an operation on files or streams. If it is nil,
	// a full backup does not yield to writers.
	Activity func() uint64

	Open func(store.Location) (store.Store, error) // default store.Open
	// PartBytes is about how much memory the rows of a part take; default 2 MiB.
	PartBytes int
}

// A Shipper is a node's part in the backup. It is safe for concurrent use.
type Shipper struct {
	cfg     Config
	writers writers

	witnesses sync.Map // a witness for each witnessKey

	mu     sync.Mutex
	latest *view
	store  store.Store // the store that was opened last
}

// New returns the shipper of a node, and registers its methods with the router. The caller must call Run, and
// Serve for each replica.
func New(cfg Config) *Shipper {
	if cfg.Open == nil {
		cfg.Open = store.Open
	}
	cfg.PartBytes = cmp.Or(cfg.PartBytes, 2<<20)
	discardedMethod.Handle(cfg.Router, serveDiscarded)
	purgedMethod.Handle(cfg.Router, servePurged)
	erasedMethod.Handle(cfg.Router, serveErased)
	excludedMethod.Handle(cfg.Router, serveExcluded)
	s := &Shipper{cfg: cfg, writers: newWriters()}
	scopeMethod.Handle(cfg.Router, s.serveScope)
	return s
}

// Run does the work that belongs to no replica, until ctx ends.
func (s *Shipper) Run(ctx context.Context) {
	var loops sync.WaitGroup
	loops.Go(func() { s.coordinate(ctx, s.schedule) })
	loops.Go(func() { s.coordinate(ctx, s.deleteLeftovers) })
	loops.Go(func() { s.coordinate(ctx, s.check) })
	loops.Go(func() { s.expire(ctx) })
	s.watchAccess(ctx)
	loops.Wait()
}

// Status returns the state of the backup, or nil if there is none. It does not block.
func (s *Shipper) Status() *control.Backup {
	v := s.view()
	if v.state == nil {
		return nil
	}
	nodes, _ := s.cfg.Nodes()
	stored, _ := v.stored()
	return v.state.Status(s.now(), nodes, stored)
}

// now returns a time that is not before any timestamp that the node has seen.
func (s *Shipper) now() hlc.Timestamp { return max(s.cfg.Now(), s.cfg.Router.Clock()) }

// patience is the store.Policy.Patience of a node. It is short, so that the status shows an outage soon.
// A failed attempt costs little, because the next attempt resumes the upload.
const patience = 10 * time.Second

// open returns the store of a target.
func (s *Shipper) open(settings control.BackupSettings) (store.Store, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := store.Location{Target: settings.Target, Endpoint: settings.Endpoint}
	if s.store == nil || s.store.Location() != l {
		opened, err := s.cfg.Open(l)
		if err != nil {
			return nil, err
		}
		s.store = store.WithPolicy(opened, store.Policy{Patience: patience})
	}
	return s.store, nil
}

// target returns the store of a backup for writing. A directory accepts an object only if it has
// the backup's descriptor. Otherwise a node whose NFS share is not mounted would upload to its
// local disk, and report success.
func (s *Shipper) target(state *State) (store.Store, error) {
	target, err := s.open(state.BackupSettings)
	if err != nil {
		return nil, err
	}
	marker := store.Marker{Names: format.Copies(format.DescriptorName), Contents: state.Descriptor.Encode()}
	return target.Require(marker), nil
}

// A view is what one snapshot of the registry says about the backup. It must not be modified.
type view struct {
	state   *State // nil if there is no backup
	layout  placement.Layout
	sizes   func() map[ids.Group]int64
	changed <-chan struct{} // closed when there is a later snapshot
}

func (s *Shipper) view() *view {
	s.mu.Lock()
	defer s.mu.Unlock()
	if snapshot, changed := s.cfg.Registry.Snapshot(); s.latest == nil || s.latest.changed != changed {
		s.latest = &view{sizes: s.cfg.Stored, changed: changed}
		s.latest.state, _ = registry.Get[*State](snapshot, Key)
		if s.latest.state != nil {
			s.latest.layout, _ = registry.Get[placement.Layout](snapshot, placement.LayoutKey)
		}
	}
	return s.latest
}

// wait returns when v is out of date, when ctx ends, or after a timeout unless that is 0.
func (s *Shipper) wait(ctx context.Context, v *view, timeout time.Duration) {
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	select {
	case <-v.changed:
	case <-ctx.Done():
	}
}

func (v *view) chains() []*Chain {
	if v.state == nil {
		return nil
	}
	return v.state.Chains
}

// stored estimates the size of a full backup before compression. known is false if the estimate
// lacks some groups. Such an estimate is too low, and would make the chain look like garbage to
// ShouldRenew.
func (v *view) stored() (bytes int64, known bool) {
	sizes := v.sizes()
	known = v.layout.Planned()
	for _, g := range v.layout.Groups {
		size, ok := sizes[g.ID]
		bytes += size
		known = known && ok
	}
	return bytes, known
}

// limitPerRun divides the cluster's bandwidth limit, in bytes per second, among the runs that have
// work left.
func (v *view) limitPerRun() rate.Limit {
	if v.state.Limit == 0 {
		return rate.Inf
	}
	runs := 0
	for _, c := range v.state.Chains {
		for _, g := range v.layout.Groups {
			if len(c.Remaining(v.layout.Owned(g.ID))) > 0 {
				runs++
			}
		}
	}
	return rate.Limit(v.state.Limit) / rate.Limit(max(runs, 1))
}

// update changes the state atomically. fn may be called several times. update fails with
// errSuperseded if there is no backup, or if created is neither 0 nor State.Created. So a delayed
// step cannot change a new backup after dfs backup stop and dfs backup init.
func (s *Shipper) update(ctx context.Context, created hlc.Timestamp, fn func(*State) error) error {
	return registry.Update(ctx, s.cfg.Registry, Key, func(state *State) (*State, error) {
		if state == nil || created != 0 && state.Created != created {
			return nil, errSuperseded
		}
		return state, fn(state)
	})
}

// updateChain is update for a chain that is still being written.
func (s *Shipper) updateChain(ctx context.Context, id format.Chain, fn func(*State, *Chain) error) error {
	return s.update(ctx, 0, func(state *State) error {
		if c := state.Chain(id); c != nil {
			return fn(state, c)
		}
		return errSuperseded
	})
}
