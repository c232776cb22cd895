package node

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"dfs/fusefs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/retention"
	"dfs/namespace"
	"dfs/shards"
)

// store is the engine as the mount sees it.
type store struct {
	*shards.Node
	index   *index.Index
	history historyGauge
	life    uint32 // the node's incarnation
	silent  func(node ids.NodeID, long time.Duration) bool
	patient time.Duration // for so long files without a name are kept for silent nodes
	applied atomic.Pointer[func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)]
	acked   atomic.Pointer[func(sub ids.Subgroup, op []byte)]
	used    atomic.Pointer[func(urgent bool) retention.Pins]
}

// call is an operation under way as the mount sees it.
type call struct{ *shards.Call }

// Wait returns the result of the operation.
func (c call) Wait(ctx context.Context) (fusefs.Result, error) {
	r, err := c.Call.Wait(ctx)
	return fusefs.Result(r), err
}

// newStore must be called before the engine starts.
func newStore(engine *shards.Node, x *index.Index, room *space, incarnation uint32) *store {
	s := &store{Node: engine, index: x, life: incarnation}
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
	engine.OnSweep(func() retention.Pins {
		if fn := s.used.Load(); fn != nil {
			return (*fn)(room.nearlyFull())
		}
		return nil
	})
	return s
}

// Before returns what this node has from before t.
func (s *store) Before(sub ids.Subgroup, t hlc.Timestamp) index.Reader { return s.index.At(sub, t-1) }

// OnApply tells the mount, which comes after the engine has started, what is applied.
func (s *store) OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	s.applied.Store(&fn)
}

// OnAcknowledge tells the mount what is about to be acknowledged.
func (s *store) OnAcknowledge(fn func(sub ids.Subgroup, op []byte)) { s.acked.Store(&fn) }

// OnSweep asks the mount for its pins.
func (s *store) OnSweep(fn func(urgent bool) retention.Pins) { s.used.Store(&fn) }

// Submit passes an operation to the engine.
func (s *store) Submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (fusefs.Call, error) {
	if sub == ids.Namespace && namespace.Bulky(op) {
		if err := s.admitBulky(ctx, op); err != nil {
			return nil, err
		}
	}
	s.history.wait(op, data)
	c, err := s.Node.Submit(ctx, sub, op, data...)
	if err != nil {
		return nil, err
	}
	return call{c}, nil
}

// SubmitOwed passes an operation to the engine with data that was promised.
func (s *store) SubmitOwed(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (fusefs.Call, error) {
	s.history.wait(op, data)
	c, err := s.Node.SubmitOwed(ctx, sub, op, data...)
	if err != nil {
		return nil, err
	}
	return call{c}, nil
}

// TrySubmit passes an operation to the engine if that need not wait.
func (s *store) TrySubmit(sub ids.Subgroup, op []byte, data ...[]byte) (fusefs.Call, bool) {
	if delay, _ := s.history.delay(op, data); delay > 0 || sub == ids.Namespace && namespace.Bulky(op) {
		return nil, false
	}
	c, room, err := s.Node.TrySubmit(sub, op, data...)
	return call{c}, room == nil && err == nil
}

// SyncThen has fn called when everything submitted before is persistent everywhere.
func (s *store) SyncThen(fn func(error)) bool {
	p, err := s.AskSync()
	if err != nil {
		return false
	}
	p.Then(fn)
	return true
}

// Incarnation tells the lives of this node apart.
func (s *store) Incarnation() uint32 { return s.life }

// Silent says that a node has been missing for long.
func (s *store) Silent(node ids.NodeID) bool { return s.silent(node, lockPatience) }

// Members returns the configured nodes but for those that have been missing for too long or are stranded.
func (s *store) Members() []ids.NodeID {
	return slices.DeleteFunc(s.Node.Members(), func(node ids.NodeID) bool {
		return s.silent(node, s.patient) || s.Stranded(node)
	})
}

// Space is what statfs(2) shows: the capacity of the cluster, and how many files there are.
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
