package fsstore

import (
	"context"
	"time"

	"dfs/internal/fs/budget"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
	"dfs/shards/router"
)

// GroupOutages returns Router.Outage for each group that owns a subgroup.
func (s *Store) GroupOutages() map[ids.Group]time.Duration {
	outages := map[ids.Group]time.Duration{}
	_, subs := s.Owners()
	for g, owned := range subs {
		outages[g], _ = s.Outage(owned[0])
	}
	return outages
}

// Submit implements vfs.Writer. The operation is subject to admission control and the history
// throttle.
func (s *Store) Submit(ctx context.Context, sub ids.Subgroup, op []byte, opts state.SubmitOptions) (state.Call, error) {
	background := !opts.NoWait && state.IsBackground(ctx)
	prepared := sub == ids.Namespace && s.needsPreparation(op)
	isLockNote := sub == ids.Namespace && locks.IsLockNote(op)
	if prepared && opts.NoWait {
		return nil, errs.Busy
	}
	if (prepared || isLockNote && !opts.NoWait) && !background {
		if err := s.outbox.Pass(ctx); err != nil {
			return nil, err
		}
	}
	if prepared {
		if err := s.prepare(ctx, op); err != nil {
			return nil, err
		}
	}
	var call state.Call
	var err error
	switch {
	case isLockNote && !opts.NoWait:
		call, err = s.bypassOutbox(ctx, s.Router.Leases(), sub, op, router.SubmitOptions{Optional: true})
	case background:
		call, err = s.bypassOutbox(ctx, s.Background(), sub, op, router.SubmitOptions{Optional: sub != ids.Namespace})
	default:
		call, err = s.outbox.Submit(ctx, outbox.Change{Maker: opts.Maker, Sub: sub, Op: op, NoWait: opts.NoWait})
	}
	if err == nil && prepared && s.spansGroups(op) {
		s.settleSnapshot(ctx, call)
	}
	return call, err
}

// bypassOutbox submits an operation that no program's later calls must follow.
func (s *Store) bypassOutbox(
	ctx context.Context, lane *router.Lane, sub ids.Subgroup, op []byte, opts router.SubmitOptions,
) (state.Call, error) {
	s.outbox.Throttle(ctx, sub, op)
	call, err := lane.Submit(ctx, sub, op, nil, opts)
	if err != nil {
		return nil, err
	}
	return call, nil
}

// needsPreparation reports whether prepare has anything to do for a namespace operation.
func (s *Store) needsPreparation(op []byte) bool {
	_, _, fences := s.mustFence(op)
	return fences || namespace.Bulky(op) || s.spansGroups(op)
}

// PrepareClone implements vfs.Writer.
func (s *Store) PrepareClone(
	ctx context.Context, rows index.Reader, op contents.Clone, past contents.Source,
) ([]contents.ChunkCopy, error) {
	if err := s.leases.Drain(ctx); err != nil { // a gateway must know the destination's inode
		return nil, err
	}
	return s.writer.PrepareClone(ctx, rows, op, past)
}

// Sync implements vfs.Writer.
func (s *Store) Sync(ctx context.Context, subs ...ids.Subgroup) error {
	err := s.outbox.Sync(ctx, subs...)
	s.losses.Sweep() // the router of a node that is stopping may be closed before the next sweep
	return err
}

// SyncThen implements vfs.Writer.
func (s *Store) SyncThen(fn func(error), subs ...ids.Subgroup) bool {
	return s.outbox.SyncThen(fn, subs...)
}

// HasRoomForChunks implements restore.Store.
func (s *Store) HasRoomForChunks() bool { return s.writer.HasRoom() }

// scarceSpace is the free space below which the disks may fill up while a change is in the outbox. The
// mounts hear of the free space a few seconds late.
const scarceSpace = 1 << 30

// isSpaceScarce is outbox.Config.IsSpaceScarce.
func (s *Store) isSpaceScarce() bool { return s.Capacity().Free < scarceSpace }

// prepare does what must precede a namespace operation.
func (s *Store) prepare(ctx context.Context, op []byte) error {
	if holder, incarnation, ok := s.mustFence(op); ok {
		return s.fenceHolder(ctx, holder, incarnation)
	}
	if s.spansGroups(op) { // the snapshot is stamped later than all that these reads see
		s.eachGroup(ctx, func(ctx context.Context, sub ids.Subgroup) {
			if s.Sync(ctx, sub) == nil {
				_ = s.AwaitLatest(ctx, sub)
			}
		})
	}
	if namespace.Bulky(op) {
		return index.Read(ctx, func(ctx index.Scope) error { return s.admitBulky(ctx, op) })
	}
	return nil
}

// mustFence reports whether op takes the locks of other mounts that may still write.
func (s *Store) mustFence(op []byte) (holder ids.NodeID, incarnation uint32, ok bool) {
	holder, incarnation, ok = locks.RevokesLocks(op, 0)
	if !ok {
		return 0, 0, false
	}
	if holder == s.cfg.Self {
		incarnation = min(incarnation, s.Incarnation()-1)
		return holder, incarnation, locks.ReleasesNode(op)
	}
	return holder, incarnation, true
}

// fenceHolder fences a mount unless it has no lock, in which case no group has to be available.
func (s *Store) fenceHolder(ctx context.Context, holder ids.NodeID, incarnation uint32) error {
	if err := s.AwaitLatest(ctx, ids.Namespace); err != nil {
		return err
	}
	holds, err := index.ReadValue(ctx, func(ctx index.Scope) bool {
		return locks.HoldsLocks(s.Applied(ctx, ids.Namespace), holder, incarnation)
	})
	if !holds {
		return err
	}
	return s.Cluster.Fence(ctx, holder, incarnation)
}

// spansGroups reports whether op is a snapshot whose timestamp other groups must agree with.
// Their clocks may differ from that of the namespace.
func (s *Store) spansGroups(op []byte) bool {
	if !retain.IsSnapshot(op) {
		return false
	}
	groups, _ := s.Owners()
	return len(groups) > 1
}

// settleSnapshot makes all groups stamp their later operations after a snapshot.
func (s *Store) settleSnapshot(ctx context.Context, c state.Call) {
	if res, err := c.Wait(ctx); err == nil && res.Kind == errs.OK {
		s.eachGroup(ctx, func(ctx context.Context, sub ids.Subgroup) { _ = s.AwaitAt(ctx, sub, res.Timestamp) })
	}
}

// eachGroup calls fn concurrently with one subgroup of each group, unless that has been down for
// namespace.SnapshotPatience already.
func (s *Store) eachGroup(ctx context.Context, fn func(context.Context, ids.Subgroup)) {
	ctx, cancel := s.cfg.Scheduler.WithTimeout(ctx, namespace.SnapshotPatience)
	defer cancel()
	wg := tasks.Group{Scheduler: s.cfg.Scheduler}
	groups, subs := s.Owners()
	for _, g := range groups {
		if outage, _ := s.Outage(subs[g][0]); outage < namespace.SnapshotPatience {
			wg.Go(func() { fn(ctx, subs[g][0]) })
		}
	}
	wg.Wait()
}

// admitBulky keeps a namespace.Bulky operation out of the log if it would fail. It also refuses
// very large ones before the disks are full, because their space is slow to come back.
func (s *Store) admitBulky(ctx index.Scope, op []byte) error {
	if len(op) > 2*namespace.MaxTarget && s.Capacity().FileFree < budget.ScarceBytes {
		return errs.New(errs.NoSpace, "too little space is left for large extended attributes")
	}
	r, err := s.ReadLatest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	if kind := namespace.Try(s.Router.Format(), r, s.Physical(), op); kind != errs.OK {
		return kind
	}
	return nil
}

// NamespaceShards implements vfs.Writer. Before the format Striping, a file that turns out to be
// large would put all of its bytes into the namespace's group.
func (s *Store) NamespaceShards() []ids.Subgroup {
	if s.Router.Format() < dataformat.Striping {
		return nil
	}
	return s.Cluster.NamespaceShards()
}
