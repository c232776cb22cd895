package vfstest

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/statemachine"
)

// delivery is the state of the hooks on the way of an operation.
type delivery struct {
	held   atomic.Bool
	refuse atomic.Pointer[func(sub ids.Subgroup, op []byte) errs.Kind]
	edits  [1 + maxShards]atomic.Pointer[func(hlc.Timestamp)] // see Store.edit

	mu        sync.Mutex
	submitted []Submission // includes all that have no result yet
}

// A Submission is an operation of the mount or of the test.
type Submission struct {
	Sub       ids.Subgroup
	Op        []byte
	DataBytes int

	call interface{ Ready() bool }
}

func (d *delivery) track(s Submission) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for len(d.submitted) > 0 && d.submitted[0].call.Ready() {
		d.submitted = d.submitted[1:]
	}
	d.submitted = append(d.submitted, s)
}

func isLeaseOp(sub ids.Subgroup, op []byte) bool {
	return sub == ids.Namespace && namespace.IsLeaseOp(op)
}

// holds is shards.Config.HoldDelivery.
func (d *delivery) holds(sub ids.Subgroup, envelope []byte) bool {
	op, _, _ := group.Unwrap(envelope)
	return d.held.Load() && !isLeaseOp(sub, op)
}

// Hold pauses or resumes delivery. An engine pauses at the first operation that is not about leases,
// so the mount can still get the intent and the rights for that operation.
func (s *Store) Hold(held bool) {
	s.delivery.held.Store(held)
	if !held {
		s.stepEngines()
	}
}

// AwaitHeld waits until an operation on sub is held, so that a current read of sub would block.
func (s *Store) AwaitHeld(sub ids.Subgroup) {
	s.Publish()
	s.await("an operation is held", func() bool { return !s.replica(sub).Engine.CanReadLatest(sub) })
}

func (s *Store) stepEngines() {
	for sub := range s.subgroups() {
		done := s.replica(sub).Engine.DeliverEagerly()
		done()
	}
}

// Queued returns the operations that have no result yet, in the order of their submission. If subs
// is not empty, it selects subgroups. It leaves out the operations on leases, those of write-back, and
// the writes that the outbox has not sent.
func (s *Store) Queued(subs ...ids.Subgroup) []Submission {
	s.delivery.mu.Lock()
	defer s.delivery.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.delivery.submitted), func(q Submission) bool {
		return q.call.Ready() || len(subs) > 0 && !slices.Contains(subs, q.Sub)
	})
}

// Undelivered returns the length of Queued.
func (s *Store) Undelivered(subs ...ids.Subgroup) int { return len(s.Queued(subs...)) }

// Drain waits until Undelivered(subs...) is zero, and the replicas have published the results to readers.
func (s *Store) Drain(subs ...ids.Subgroup) {
	s.Publish()
	s.await("all operations are delivered", func() bool { return s.Undelivered(subs...) == 0 })
	for sub := range s.subgroups() {
		if len(subs) == 0 || slices.Contains(subs, sub) {
			_, err := s.replica(sub).Engine.ReadLatest(context.Background(), sub)
			s.check(err)
		}
	}
}

// Submit implements vfs.Writer. It has the hooks for the operations that bypass the outbox.
func (s *Store) Submit(ctx context.Context, sub ids.Subgroup, op []byte, opts state.SubmitOptions) (state.Call, error) {
	if opts.NoWait || !state.IsBackground(ctx) && !(sub == ids.Namespace && locks.IsLockNote(op)) {
		return s.Store.Submit(ctx, sub, op, opts)
	}
	if err := s.beforeSubmission(ctx, sub, op); err != nil {
		return nil, err
	}
	call, err := s.Store.Submit(ctx, sub, op, opts)
	if err == nil {
		s.afterSubmission(Submission{sub, slices.Clone(op), 0, call})
	}
	return call, err
}

// A hookedLane is the lane of the mount's outbox.
type hookedLane struct {
	*router.Lane
	store *Store
}

func (l hookedLane) Submit(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts router.SubmitOptions,
) (*router.Call, error) {
	if opts.Deferred { // write-back
		return l.Lane.Submit(ctx, sub, op, data, opts)
	}
	if err := l.store.beforeSubmission(ctx, sub, op); err != nil {
		return nil, err
	}
	call, err := l.Lane.Submit(ctx, sub, op, data, opts)
	if err == nil {
		l.store.afterSubmission(Submission{sub, slices.Clone(op), len(data), call})
	}
	return call, err
}

// A SubmitHook may delay an operation, or fail its submission.
type SubmitHook func(ctx context.Context, op []byte) error

func (s *Store) beforeSubmission(ctx context.Context, sub ids.Subgroup, op []byte) error {
	s.Accesses[sub].Add(1)
	if hook := s.OnSubmit.Load(); hook != nil {
		if err := (*hook)(ctx, op); err != nil {
			return err
		}
	}
	if !s.NoQuorum.Load() {
		return nil
	}
	s.Refused.Add(1)
	if ctx.Err() != nil {
		return tasks.Interrupted(ctx)
	}
	return errs.New(errs.IO, "no quorum")
}

func (s *Store) afterSubmission(q Submission) {
	s.delivery.track(q)
	if q.Sub == ids.Namespace && locks.ReleasesNode(q.Op) {
		s.LocksReset.Store(true)
	}
}

// SubmitFrom submits an operation past the mount, from Self or Other, and does not wait for its
// result. During a Hold, it returns once a current read of sub would have to wait.
func (s *Store) SubmitFrom(origin ids.NodeID, sub ids.Subgroup, op []byte, data ...[]byte) *router.Call {
	joined := slices.Concat(data...)
	lane := s.cluster.Router(origin).Programs()
	call, err := lane.Submit(context.Background(), sub, op, joined, router.SubmitOptions{Admitted: true})
	s.check(err)
	s.delivery.track(Submission{sub, op, len(joined), call})
	s.await("the engine has the operation", func() bool {
		return !s.delivery.held.Load() || call.Ready() || !s.replica(sub).Engine.CanReadLatest(sub)
	})
	return call
}

// DoFrom is like SubmitFrom, and returns the result. It waits for the operations on sub that the
// mount has submitted, and recalls the leases that refuse the operation.
//
// DoFrom ignores the mount's rights to a file, like a writer that has revoked them. So the mount
// learns of a write only from the shard's report.
func (s *Store) DoFrom(origin ids.NodeID, sub ids.Subgroup, op []byte, data ...[]byte) state.Result {
	for _, earlier := range s.Queued(sub) {
		s.Publish()
		s.await("the earlier operations are delivered", func() bool {
			outage, _ := s.Outage(sub)
			return earlier.call.Ready() || outage > 0
		})
	}
	ctx := context.Background()
	res, err := s.SubmitFrom(origin, sub, op, data...).Wait(ctx)
	s.check(err)
	if res.Kind != errs.Leased {
		return res
	}
	claims, err := namespace.DecodeConflicts(res.Body)
	s.check(err)
	s.check(s.other.Recall(ctx, claims...))
	result := s.DoFrom(origin, sub, op, data...)
	s.other.Release(claims...)
	s.check(s.other.ReturnAll(ctx))
	return result
}

// MustFrom is like DoFrom, and panics if the operation fails.
func (s *Store) MustFrom(origin ids.NodeID, sub ids.Subgroup, op []byte, data ...[]byte) state.Result {
	res := s.DoFrom(origin, sub, op, data...)
	if res.Kind != errs.OK {
		s.check(errs.Wrap(res.Kind, res.Kind, "operation %x on subgroup %d", op, sub))
	}
	return res
}

// Must is MustFrom for Self. With Config.Remote it is for Other, whose links are never cut.
func (s *Store) Must(sub ids.Subgroup, op []byte, data ...[]byte) state.Result {
	if s.cfg.Remote {
		return s.MustFrom(Other, sub, op, data...)
	}
	return s.MustFrom(Self, sub, op, data...)
}

// edit lets fn change the index of the replica that has sub. Only the event loop may do that, so fn
// runs there, after an operation that changes nothing.
func (s *Store) edit(sub ids.Subgroup, fn func(tx *index.Tx, at hlc.Timestamp)) {
	s.delivery.edits[sub].Store(new(func(at hlc.Timestamp) {
		tx := s.Index(sub).Begin()
		fn(tx, at)
		s.check(tx.Commit())
	}))
	s.Must(sub, noOp(sub))
}

// unusedIno is a number that no test gives to a file.
const unusedIno ids.Ino = 1 << 40

// noOp returns an operation that succeeds and changes nothing.
func noOp(sub ids.Subgroup) []byte {
	if sub == ids.Namespace {
		return locks.NoOp()
	}
	return contents.Write{Ino: unusedIno}.Encode()
}

func (s *Store) onDeliver(d shards.Delivery) {
	edit := s.delivery.edits[d.Sub].Swap(nil)
	if edit != nil {
		(*edit)(s.replica(d.Sub).Engine.Progress().Time)
	}
}

// FailWith installs a hook that can fail operations at delivery, except those about leases. The hook
// runs on the event loop. Passing nil removes it.
func (s *Store) FailWith(fn func(sub ids.Subgroup, op []byte) errs.Kind) {
	s.delivery.refuse.Store(&fn)
}

func (d *delivery) refusal(sub ids.Subgroup, op []byte) errs.Kind {
	if fn := d.refuse.Load(); fn != nil && *fn != nil && !isLeaseOp(sub, op) {
		return (*fn)(sub, op)
	}
	return errs.OK
}

// machine is the filesystem's state machine with the hook of FailWith.
type machine struct {
	fsmachine.Machine
	store *Store
}

func (m machine) Apply(
	f dataformat.Format, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (errs.Kind, []byte) {
	if kind := m.store.delivery.refusal(sub, op); kind != errs.OK {
		return kind, nil
	}
	m.store.StoredBytes.Add(int64(data.Len))
	return m.Machine.Apply(f, w, sub, at, op, data)
}

func (m machine) Share(f dataformat.Format, w index.Writer, at hlc.Timestamp, op []byte, source, names index.Reader) (errs.Kind, []byte) {
	clone, _ := contents.Decode(op)
	if kind := m.store.delivery.refusal(m.store.DataShard(clone.Footprint().Written), op); kind != errs.OK {
		return kind, nil
	}
	return m.Machine.Share(f, w, at, op, source, names)
}

// Sync implements vfs.Writer.
func (s *Store) Sync(ctx context.Context, subs ...ids.Subgroup) error {
	s.Syncs.Add(1)
	return s.Store.Sync(ctx, subs...)
}

// SyncThen implements vfs.Writer.
func (s *Store) SyncThen(fn func(error), subs ...ids.Subgroup) bool {
	s.Syncs.Add(1)
	return s.Store.SyncThen(fn, subs...)
}

// SyncOwner implements vfs.Writer.
func (s *Store) SyncOwner(ctx context.Context, sub ids.Subgroup, v ids.Version) error {
	s.Syncs.Add(1)
	return s.Store.SyncOwner(ctx, sub, v)
}
