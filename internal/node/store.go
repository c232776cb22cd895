package node

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"dfs/fusefs"
	"dfs/internal/budget"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/node/datadir"
	"dfs/internal/node/maintenance"
	"dfs/internal/objects"
	"dfs/internal/retention"
	"dfs/namespace"
	"dfs/shards"
)

// store adapts the engine to fusefs.Store.
type store struct {
	*shards.Node
	index       *index.Index
	history     maintenance.HistoryGauge
	incarnation uint32 // the incarnation that created the mount
	missingFor  func(node ids.NodeID, d time.Duration) bool
	orphanGrace time.Duration // see orphanGracePeriod
	applied     atomic.Pointer[func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)]
	acked       atomic.Pointer[func(sub ids.Subgroup, op []byte)]
	pins        atomic.Pointer[func(urgent bool) retention.Pins]
}

// call adapts an operation in flight to fusefs.Call.
type call struct{ *shards.Call }

// Wait returns the result of the operation.
func (c call) Wait(ctx context.Context) (fusefs.Result, error) {
	r, err := c.Call.Wait(ctx)
	return fusefs.Result(r), err
}

// newStore wraps the engine. It registers callbacks, so the engine must not have started.
func newStore(engine *shards.Node, x *index.Index, disk *datadir.DiskMonitor, incarnation uint32) *store {
	s := &store{Node: engine, index: x, incarnation: incarnation}
	engine.OnApply(func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
		if fn := s.applied.Load(); fn != nil {
			(*fn)(sub, origin, at, op)
		}
	})
	engine.OnAcknowledge(func(sub ids.Subgroup, op []byte) {
		if fn := s.acked.Load(); fn != nil {
			(*fn)(sub, op)
		}
	})
	engine.SetPinSource(func() retention.Pins {
		if fn := s.pins.Load(); fn != nil {
			return (*fn)(disk.NearlyFull())
		}
		return nil
	})
	return s
}

// Before returns a reader of the local state just before t.
func (s *store) Before(sub ids.Subgroup, t hlc.Timestamp) index.Reader { return s.index.At(sub, t-1) }

// OnApply sets the mount's callback for applied operations. Unlike the engine's method, it may be
// called while the engine runs.
func (s *store) OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	s.applied.Store(&fn)
}

// OnAcknowledge sets the mount's callback for operations that are about to be acknowledged.
func (s *store) OnAcknowledge(fn func(sub ids.Subgroup, op []byte)) { s.acked.Store(&fn) }

// SetPinSource sets the callback through which garbage collection gets the mount's pins.
func (s *store) SetPinSource(fn func(urgent bool) retention.Pins) { s.pins.Store(&fn) }

// Submit submits an operation, subject to admission control and the history throttle.
func (s *store) Submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (fusefs.Call, error) {
	if sub == ids.Namespace && namespace.Bulky(op) {
		if err := s.admitBulky(ctx, op); err != nil {
			return nil, err
		}
	}
	s.history.Wait(op, data)
	c, err := s.Node.Submit(ctx, sub, op, data...)
	if err != nil {
		return nil, err
	}
	return call{c}, nil
}

// SubmitAdmitted is like Submit for data that has already passed the disk space check.
func (s *store) SubmitAdmitted(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (fusefs.Call, error) {
	s.history.Wait(op, data)
	c, err := s.Node.SubmitAdmitted(ctx, sub, op, data...)
	if err != nil {
		return nil, err
	}
	return call{c}, nil
}

// TrySubmit is like Submit, but returns false instead of blocking.
func (s *store) TrySubmit(sub ids.Subgroup, op []byte, data ...[]byte) (fusefs.Call, bool) {
	if delay, _ := s.history.Delay(op, data); delay > 0 || sub == ids.Namespace && namespace.Bulky(op) {
		return nil, false
	}
	c, blocked, err := s.Node.TrySubmit(sub, op, data...)
	return call{c}, blocked == nil && err == nil
}

// Local reports that this node has all subgroups in one group.
func (s *store) Local() bool { return true }

// Locate returns the only group, of which this node is a member.
func (s *store) Locate(ids.Subgroup) (group ids.Group, local bool) { return 0, true }

// PreferredShards returns nil, because every shard is acceptable.
func (s *store) PreferredShards() []ids.Subgroup { return nil }

// HasDiskSpace reports whether there is disk space for new data.
func (s *store) HasDiskSpace(ids.Subgroup) bool { return s.Node.HasDiskSpace() }

// LeaseRemaining returns the time left on the node's read lease.
func (s *store) LeaseRemaining(ids.Subgroup) time.Duration { return s.Node.LeaseRemaining() }

// ReadFile reads a file's contents as r shows them.
func (s *store) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	return objects.Read(r, ino, off, p, func(lsn uint64, off int, p []byte) error {
		return s.ReadData(ctx, lsn, off, p)
	})
}

// Sync waits until all earlier operations are durable on all members.
func (s *store) Sync(ctx context.Context, _ ...ids.Subgroup) error { return s.Node.Sync(ctx) }

// SyncThen calls fn once all earlier operations are durable on all members. It returns false if the
// sync could not be started.
func (s *store) SyncThen(fn func(error), _ ...ids.Subgroup) bool {
	p, err := s.SyncAsync()
	if err != nil {
		return false
	}
	p.Then(fn)
	return true
}

// Incarnation returns the incarnation that owns the mount's locks.
func (s *store) Incarnation() uint32 { return s.incarnation }

// Silent reports whether a node has been missing for long enough to revoke its locks.
func (s *store) Silent(node ids.NodeID) bool { return s.missingFor(node, lockGracePeriod) }

// Members returns the configured nodes, except those that are stranded or have been missing for
// longer than the orphan grace period.
func (s *store) Members() []ids.NodeID {
	return slices.DeleteFunc(s.Node.Members(), func(node ids.NodeID) bool {
		return s.missingFor(node, s.orphanGrace) || s.Stranded(node)
	})
}

// Space returns the cluster's capacity and file count, for statfs(2).
func (s *store) Space() fusefs.Space {
	c := s.Capacity()
	free := uint64(c.Free)
	files := namespace.Count(s.index.At(ids.Namespace, hlc.Latest))
	// Each new file costs at least a record in the log of every node.
	const perFile = 512
	freeFiles := uint64(c.FileFree) / perFile
	return fusefs.Space{
		TotalBytes: uint64(c.Total), FreeBytes: free, FileFreeBytes: uint64(c.FileFree),
		Files: files + freeFiles, FreeFiles: freeFiles,
	}
}

// admitBulky keeps a namespace.Bulky operation out of the log if it would fail. It also refuses
// very large ones before the disks are full, because their space is slow to come back.
func (s *store) admitBulky(ctx context.Context, op []byte) error {
	if len(op) > 2*namespace.MaxTarget && s.Capacity().FileFree < budget.ScarceBytes {
		return errs.New(errs.NoSpace, "too little space is left for large extended attributes")
	}
	r, err := s.ReadLatest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	if kind := namespace.Try(r, s.Physical(), op); kind != errs.OK {
		return kind
	}
	return nil
}
