package fsstore

import (
	"context"
	"time"

	"dfs/internal/fs/budget"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/stripe"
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

// call adapts an operation in flight to state.Call.
type call struct{ stripe.Call }

// Wait returns the result of the operation.
func (c call) Wait(ctx context.Context) (state.Result, error) {
	r, err := c.Call.Wait(ctx)
	return state.Result(r), err
}

func wrap(c stripe.Call, err error) (state.Call, error) {
	if err != nil {
		return nil, err
	}
	return call{c}, nil
}

// Submit implements vfs.Writer. The operation is subject to admission control and the history
// throttle.
func (s *Store) Submit(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts state.SubmitOptions,
) (state.Call, error) {
	if opts.NoWait {
		return s.submitNow(ctx, sub, op, data, opts)
	}
	// Admitted data comes from writes that have returned. It keeps its place in the order of the
	// mount even if housekeeping happens to flush it.
	background := !opts.Admitted && state.IsBackground(ctx)
	reportsClose := sub != ids.Namespace && contents.IsClosed(op)
	if !background && !reportsClose {
		if err := s.leases.BeginDirect(ctx); err != nil {
			return nil, err
		}
		defer s.leases.EndDirect()
	}
	if sub == ids.Namespace {
		if err := s.prepare(ctx, op); err != nil {
			return nil, err
		}
	}
	s.throttle(sub, op, data)
	routing := router.SubmitOptions{Admitted: opts.Admitted}
	lane := s.Foreground()
	if background {
		lane = s.Background()
	}
	switch {
	case reportsClose || background && sub != ids.Namespace:
		routing.Optional = true
	case sub == ids.Namespace && locks.IsLockNote(op):
		lane = s.Router.Leases()
		routing.Optional = true
	}
	var c stripe.Call
	var err error
	if lane == s.Foreground() {
		c, err = s.submitForeground(ctx, sub, op, data, opts, routing)
	} else {
		c, err = lane.Submit(ctx, sub, op, data, routing)
	}
	if err == nil && sub == ids.Namespace && s.spansGroups(op) {
		s.settleSnapshot(ctx, c)
	}
	return wrap(c, err)
}

// submitForeground submits an operation to the foreground lane, through the stripe.Writer. For an
// operation with data, the caller must be between BeginDirect and EndDirect.
func (s *Store) submitForeground(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts state.SubmitOptions, routing router.SubmitOptions,
) (stripe.Call, error) {
	striping := stripe.Options{SubmitOptions: routing, Off: opts.Off, Buffered: opts.Buffered}
	c, queued, err := s.writer.Submit(ctx, sub, op, data, striping)
	if queued { // write-back sends its changes past the Writer, so it must not begin before this write is delivered
		c.Then(s.leases.ExtendDirect())
	}
	return c, err
}

// submitNow implements state.SubmitOptions.NoWait. It refuses each operation for which Submit would
// have to do more than pass it to the router.
func (s *Store) submitNow(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts state.SubmitOptions,
) (state.Call, error) {
	if sub == ids.Namespace {
		if _, _, fences := s.mustFence(op); fences || namespace.Bulky(op) || s.spansGroups(op) {
			return nil, errs.Busy
		}
	}
	if d, _ := s.delay(sub, op, data); d > 0 || !s.leases.TryBeginDirect() {
		return nil, errs.Busy
	}
	defer s.leases.EndDirect()
	routing := router.SubmitOptions{NoWait: true, Corked: true, Admitted: opts.Admitted}
	return wrap(s.submitForeground(ctx, sub, op, data, opts, routing))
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
	if err := s.leases.Drain(ctx); err != nil {
		return err
	}
	s.writer.EndRuns(subs)
	if err := s.writer.Drain(ctx); err != nil {
		return err
	}
	err := s.Router.Sync(ctx, subs...)
	s.losses.Sweep() // the router of a node that is stopping may be closed before the next sweep
	return err
}

// SyncThen implements vfs.Writer.
func (s *Store) SyncThen(fn func(error), subs ...ids.Subgroup) bool {
	s.writer.EndRuns(subs)
	return s.leases.IsDrained() && s.writer.IsDrained() && s.Router.SyncThen(fn, subs...)
}

// HasRoomForChunks implements vfs.Writer.
func (s *Store) HasRoomForChunks() bool { return s.writer.HasRoom() }

// delay returns how long the history throttle delays an operation, unless released is closed first.
func (s *Store) delay(sub ids.Subgroup, op, data []byte) (d time.Duration, released <-chan struct{}) {
	engaged, released := s.Throttled(sub)
	if !engaged {
		return 0, nil
	}
	return budget.Delay(budget.MetadataWeight*len(op) + len(data)), released
}

// throttle delays an operation while the throttle is engaged. The wait is short and cannot be
// interrupted: an application that receives many signals would otherwise escape it, or never finish
// it.
func (s *Store) throttle(sub ids.Subgroup, op, data []byte) {
	if d, released := s.delay(sub, op, data); d > 0 {
		s.cfg.Scheduler.Select(context.Background(), d, released, nil, nil)
	}
}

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
func (s *Store) settleSnapshot(ctx context.Context, c stripe.Call) {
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
