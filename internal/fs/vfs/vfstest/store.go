package vfstest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/usage"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/sched"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

// Store is an in-memory, single-node Store. It runs the real state machines on the real index,
// with a slice as the log. A separate goroutine delivers operations, so writes are truly pipelined;
// Hold pauses it.
type Store struct {
	Holder Leases

	Faults Faults
	// Ledger is the result of Losses. It takes every operation for durable at once.
	Ledger *losses.Ledger

	Index    *index.Index
	Shards   int
	Restarts uint32 // number of earlier incarnations

	Mu        sync.Mutex
	changed   *sync.Cond
	Clock     hlc.Clock
	Queue     []*Call
	Held      bool
	closed    bool
	newest    hlc.Timestamp
	versions  map[ids.Version]hlc.Timestamp
	Refuse    func(sub ids.Subgroup, op []byte) errs.Kind // if set, can fail operations at delivery
	known     map[string]struct{}                         // every namespace key ever written
	applied   func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)
	delivered func(c *Call) // if set, called for each operation that succeeds
	acked     func(sub ids.Subgroup, op []byte)
	ReadLease time.Duration

	pending      [16]atomic.Int64 // undelivered operations per subgroup
	LocksReset   atomic.Bool      // the mount has submitted its initial ReleaseNode
	Syncs        atomic.Int64
	Log          atomic.Pointer[[][]byte]
	createdAt    hlc.Timestamp
	OnRead       atomic.Pointer[func()] // hook called by ReadFile
	ReplicasDown atomic.Bool            // makes ReadFile block until it is cancelled
	BlockedReads atomic.Int64           // number of ReadFile calls that have blocked
	OtherSilent  atomic.Bool            // reports Other as long unreachable
	NoQuorum     atomic.Bool            // makes submissions fail with EIO, as on a soft mount
	DiskFull     atomic.Bool            // makes submissions with data fail with ENOSPC
	Refused      atomic.Int64           // number of submissions rejected because of NoQuorum
	AlwaysReady  atomic.Bool            // claims that reads will not block even when they will
}

// Call is an operation that has been submitted to a Store. It implements vfs.Call.
type Call struct {
	sub     ids.Subgroup
	Op      []byte
	data    []byte
	origin  ids.NodeID
	done    chan struct{}
	result  vfs.Result
	changed []string // the keys that the operation wrote or deleted
}

// Ready implements vfs.Call.
func (c *Call) Ready() bool { return tasks.Closed(c.done) }

// Then implements vfs.Call.
func (c *Call) Then(fn func()) {
	if c.Ready() {
		fn()
		return
	}
	go func() {
		<-c.done
		fn()
	}()
}

// Wait implements vfs.Call.
func (c *Call) Wait(ctx context.Context) (vfs.Result, error) {
	select {
	case <-c.done:
		return c.result, nil
	case <-ctx.Done():
		return vfs.Result{}, errs.Wrap(errs.Interrupted, ctx.Err(), "waiting")
	}
}

// Self is the ID of the node that has the Store, and Other that of a peer.
const Self, Other ids.NodeID = 1, 2

// NewStore returns a Store with an empty filesystem. Call Close to stop it.
func NewStore() *Store {
	s := &Store{
		ReadLease: time.Hour,
		Index:     index.New(index.NewMem(), index.Config{}), Shards: 3, versions: map[ids.Version]hlc.Timestamp{},
		known: map[string]struct{}{},
	}
	s.Log.Store(&[][]byte{})
	s.changed = sync.NewCond(&s.Mu)
	s.createdAt = s.Clock.Now(s.Physical())
	s.Holder.store = s
	s.Ledger = losses.New(losses.Config{
		Checkpoint: func() func() bool { return func() bool { return true } }, SinceBoot: sched.SinceBoot, Time: time.Now,
		LastProcess: func() uint32 { return 0 },
	})
	go s.deliver()
	s.Must(ids.Namespace, namespace.Init{}.Encode())
	return s
}

// Losses implements vfs.Store.
func (s *Store) Losses() *losses.Ledger { return s.Ledger }

// Must applies an operation from this node and panics if it fails.
func (s *Store) Must(sub ids.Subgroup, op []byte, data ...[]byte) vfs.Result {
	return s.MustFrom(Self, sub, op, data...)
}

// MustFrom is like Must, for an operation from the node origin.
func (s *Store) MustFrom(origin ids.NodeID, sub ids.Subgroup, op []byte, data ...[]byte) vfs.Result {
	c := s.SubmitFrom(origin, sub, op, data...)
	res, err := c.Wait(context.Background())
	if err != nil || res.Kind != errs.OK {
		panic(fmt.Sprintf("%v: %v, %v", op, res.Kind, err))
	}
	return res
}

// SubmitFrom queues an operation from the node origin.
func (s *Store) SubmitFrom(origin ids.NodeID, sub ids.Subgroup, op []byte, data ...[]byte) *Call {
	c := &Call{
		sub: sub, Op: slices.Clone(op), data: slices.Concat(data...), origin: origin, done: make(chan struct{}),
	}
	if sub == ids.Namespace && origin != Self {
		defer s.Holder.recallFor(op)()
	}
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.Queue = append(s.Queue, c)
	s.pending[sub].Add(1)
	if s.acked != nil {
		s.acked(sub, c.Op)
	}
	if o, err := namespace.Decode(op); sub == ids.Namespace && err == nil {
		if _, first := o.(locks.ReleaseNode); first {
			s.LocksReset.Store(true)
		}
	}
	s.changed.Broadcast()
	return c
}

// Submit implements vfs.Writer.
func (s *Store) Submit(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts vfs.SubmitOptions,
) (vfs.Call, error) {
	if !opts.NoWait && !opts.Admitted && ctx.Err() != nil {
		return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "submit")
	}
	if s.DiskFull.Load() && len(data) > 0 && !opts.Admitted {
		return nil, errs.New(errs.NoSpace, "the disk is full")
	}
	if s.NoQuorum.Load() {
		s.Refused.Add(1)
		return nil, errs.New(errs.IO, "no quorum")
	}
	return s.SubmitFrom(Self, sub, op, data), nil
}

// Usage implements vfs.Store for usage.TopicCharged alone.
func (s *Store) Usage(_ context.Context, q usage.Query) (usage.Report, error) {
	if q.Topic != usage.TopicCharged {
		return usage.Report{}, errs.NotSupported
	}
	sum := usage.Quota{ID: q.Quota}
	tree := namespace.QuotaTrees(s.Rows(ids.Namespace))[q.Quota]
	for _, sub := range vfs.DataShards(s) {
		for _, bytes := range contents.ChargedEach(s.Rows(sub), tree) {
			sum.Bytes += uint64(bytes)
		}
	}
	return usage.Report{Quotas: []usage.Quota{sum}}, nil
}

// HasDiskSpace implements vfs.Writer.
func (s *Store) HasDiskSpace(ids.Subgroup) bool { return !s.DiskFull.Load() }

// Publish does nothing, because the Store corks no operation.
func (s *Store) Publish() {}

// SyncThen implements vfs.Writer.
func (s *Store) SyncThen(fn func(error), _ ...ids.Subgroup) bool {
	go func() { fn(s.Sync(context.Background())) }()
	return true
}

// HasQueued reports whether a Create or Unlink of name awaits delivery.
func (s *Store) HasQueued(name string) bool {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	return slices.ContainsFunc(s.Queue, func(c *Call) bool {
		o, err := namespace.Decode(c.Op)
		if c.sub != ids.Namespace || err != nil {
			return false
		}
		made, _ := o.(namespace.Create)
		removed, _ := o.(namespace.Unlink)
		return made.Name == name || removed.Name == name
	})
}

// deliver applies queued operations in batches until the store is closed.
func (s *Store) deliver() {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	for {
		for !s.closed && (s.Held || len(s.Queue) == 0) {
			s.changed.Wait()
		}
		if s.closed {
			return
		}
		batch := s.Queue
		s.Queue = nil
		tx := s.Index.Begin()
		for _, c := range batch {
			s.apply(tx, c)
		}
		if err := tx.Commit(); err != nil {
			panic(err)
		}
		for _, c := range batch {
			if s.applied != nil && c.result.Kind == errs.OK {
				s.applied(c.sub, c.origin, c.result.Timestamp, c.Op)
			}
			if s.delivered != nil && c.result.Kind == errs.OK {
				s.delivered(c)
			}
			close(c.done)
			s.pending[c.sub].Add(-1)
		}
		s.changed.Broadcast()
	}
}

func (s *Store) apply(tx *index.Tx, c *Call) {
	at := s.Clock.Now(s.Physical())
	c.result.Timestamp = at
	c.result.Version = ids.MakeVersion(1, uint64(len(s.versions)+1))
	s.versions[c.result.Version] = at
	if s.Refuse != nil {
		if k := s.Refuse(c.sub, c.Op); k != errs.OK {
			c.result.Kind = k
			return
		}
	}
	ref := contents.DataRef{Len: len(c.data)}
	if len(c.data) > 0 {
		log := append(*s.Log.Load(), c.data)
		ref.LSN = uint64(len(log) - 1)
		s.Log.Store(&log)
	}
	w := recorder{tx.Writer(c.sub, at), s, c}
	if c.sub == ids.Namespace {
		c.result.Kind, c.result.Body = namespace.Apply(w, at, c.Op)
	} else if source, ok := (fsmachine.Machine{}).Source(c.sub, c.Op); ok {
		var m fsmachine.Machine
		c.result.Kind, c.result.Body = m.Share(w, at, c.Op, source.In(tx, m), tx.Reader(ids.Namespace))
	} else {
		c.result.Kind, c.result.Body = contents.Apply(w, at, c.Op, ref)
	}
	s.newest = at
}

// recorder is an index.Writer that records an operation's keys, and namespace keys for HistoryKeys.
type recorder struct {
	index.Writer
	s *Store
	c *Call
}

func (r recorder) note(key []byte) []byte {
	r.c.changed = append(r.c.changed, string(key))
	return key
}

func (r recorder) Put(key, value []byte) {
	if r.c.sub == ids.Namespace {
		r.s.known[string(key)] = struct{}{}
	}
	r.Writer.Put(r.note(key), value)
}

func (r recorder) Delete(key []byte)                { r.Writer.Delete(r.note(key)) }
func (r recorder) PutUnversioned(key, value []byte) { r.Writer.PutUnversioned(r.note(key), value) }
func (r recorder) DeleteUnversioned(key []byte)     { r.Writer.DeleteUnversioned(r.note(key)) }

// FailWith installs a hook that can fail operations at delivery. Passing nil removes it.
func (s *Store) FailWith(fn func(sub ids.Subgroup, op []byte) errs.Kind) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.Refuse = fn
}

// Hold pauses or resumes delivery.
func (s *Store) Hold(held bool) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.Held = held
	s.changed.Broadcast()
}

// Close stops delivery.
func (s *Store) Close() {
	s.Ledger.Close(false)
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.closed = true
	s.changed.Broadcast()
}

// Undelivered returns the number of queued operations in subs, or in all subgroups if subs is
// empty.
func (s *Store) Undelivered(subs ...ids.Subgroup) (count int64) {
	for sub := range s.pending {
		if len(subs) == 0 || slices.Contains(subs, ids.Subgroup(sub)) {
			count += s.pending[sub].Load()
		}
	}
	return count
}

// Drain waits until Undelivered(subs...) is zero.
func (s *Store) Drain(ctx context.Context, subs ...ids.Subgroup) error {
	if s.Undelivered(subs...) == 0 {
		return nil
	}
	stop := context.AfterFunc(ctx, func() {
		s.Mu.Lock()
		defer s.Mu.Unlock()
		s.changed.Broadcast()
	})
	defer stop()
	s.Mu.Lock()
	defer s.Mu.Unlock()
	for s.Undelivered(subs...) > 0 {
		if ctx.Err() != nil {
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting")
		}
		s.changed.Wait()
	}
	return nil
}

// SyncOwner implements vfs.Writer.
func (s *Store) SyncOwner(ctx context.Context, sub ids.Subgroup, _ ids.Version) error {
	return s.Sync(ctx, sub)
}

// Sync counts the call in Syncs, and waits until every operation is delivered.
func (s *Store) Sync(ctx context.Context, _ ...ids.Subgroup) error {
	s.Syncs.Add(1)
	return s.Drain(ctx)
}

// ReadLatest implements vfs.Reader.
func (s *Store) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	if s.Undelivered(sub) > 0 {
		if err := ctx.Wait(func(ctx context.Context) error { return s.Drain(ctx, sub) }); err != nil {
			return nil, err
		}
	}
	return s.Faults.Reader(ctx, s.Index.At(sub, s.Index.Newest(sub))), nil
}

// Applied implements vfs.Replica.
func (s *Store) Applied(ctx index.Scope, sub ids.Subgroup) index.Reader {
	return s.Faults.Reader(ctx, s.Rows(sub))
}

// Rows returns the newest state of a subgroup, for a test to inspect.
func (s *Store) Rows(sub ids.Subgroup) index.Reader { return s.Index.At(sub, hlc.Latest) }

// DeliverEagerly is a no-op, because the fake never delays delivery.
func (s *Store) DeliverEagerly() (done func()) { return func() {} }

// CanReadLatest implements vfs.Reader.
func (s *Store) CanReadLatest(subs ...ids.Subgroup) bool {
	return s.Undelivered(subs...) == 0 || s.AlwaysReady.Load()
}

// Before implements vfs.Archive.
func (s *Store) Before(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) index.Reader {
	return s.Faults.Reader(ctx, s.Index.At(sub, t-1))
}

// ReadAt implements vfs.Reader.
func (s *Store) ReadAt(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) (index.Reader, error) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	switch {
	case s.Faults.due():
		return nil, ErrInjected
	case t > s.Physical() && t > s.newest:
		return nil, errs.New(errs.Future, "%v has not come yet", t)
	case t < s.createdAt:
		return nil, errs.New(errs.BeforeBeginning, "the filesystem began at %v", s.createdAt)
	}
	s.Clock.Observe(t)
	if sub == ids.Namespace {
		return s.Faults.Reader(ctx, retain.HistoricalReader(s.Index, t)), nil
	}
	return s.Faults.Reader(ctx, contents.HistoricalReader(s.Index, sub, t)), nil
}

// ReadFile implements vfs.Reader.
func (s *Store) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	return contents.Read(r, ino, off, p, func(ranges []contents.DataRange) error {
		for _, r := range ranges {
			if err := s.readData(ctx, r.LSN, r.Off, r.P); err != nil {
				return err
			}
		}
		return nil
	})
}

// Colocated is true, because there is one group.
func (s *Store) Colocated(ids.Subgroup) bool { return true }

// Outage reports none.
func (s *Store) Outage(ids.Subgroup) (time.Duration, error) { return 0, nil }

// Locate implements vfs.Replica.
func (s *Store) Locate(ids.Subgroup) (ids.Group, bool) { return 0, true }

// SpareShards implements vfs.Writer.
func (s *Store) SpareShards() [][]ids.Subgroup { return nil }

// PreferredShards implements vfs.Writer.
func (s *Store) PreferredShards() []ids.Subgroup { return nil }

func (s *Store) readData(ctx context.Context, lsn uint64, off int, p []byte) error {
	if s.ReplicasDown.Load() {
		s.BlockedReads.Add(1)
		<-ctx.Done()
		return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for data")
	}
	if read := s.OnRead.Load(); read != nil {
		(*read)()
	}
	copy(p, (*s.Log.Load())[lsn][off:])
	return nil
}

// History implements vfs.Archive.
func (s *Store) History(ctx index.Scope, sub ids.Subgroup, key []byte,
	fn func(since hlc.Timestamp, value []byte, deleted bool) bool) {
	if s.Faults.Allow(ctx) {
		s.Index.History(sub, key, fn)
	}
}

// ChangedKeys implements vfs.Archive.
func (s *Store) ChangedKeys(
	ctx index.Scope, sub ids.Subgroup, from, to []byte, after, until hlc.Timestamp, fn func([]byte) bool,
) {
	if s.Faults.Allow(ctx) {
		s.Index.ChangedKeys(sub, from, to, after, until, fn)
	}
}

// HistoryKeys implements vfs.Archive.
func (s *Store) HistoryKeys(ctx index.Scope, sub ids.Subgroup, from, to []byte, fn func(key []byte) bool) {
	s.Mu.Lock()
	keys := slices.Sorted(maps.Keys(s.known))
	s.Mu.Unlock()
	for _, k := range keys {
		if strings.Compare(k, string(from)) >= 0 && k < string(to) && (!s.Faults.Allow(ctx) || !fn([]byte(k))) {
			return
		}
	}
}

// Retained implements vfs.Archive.
func (s *Store) Retained(ctx index.Scope) retention.Retained {
	_, kept := retain.Retained(s.Applied(ctx, ids.Namespace))
	return kept
}

// DataShard implements vfs.Replica.
func (s *Store) DataShard(ino ids.Ino) ids.Subgroup {
	return ids.Subgroup(1 + uint64(ino)%uint64(s.Shards))
}

// TimeOf implements vfs.Archive.
func (s *Store) TimeOf(_ index.Scope, v ids.Version) (hlc.Timestamp, error) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	if at, ok := s.versions[v]; ok {
		return at, nil
	}
	return 0, errs.New(errs.NotFound, "no version %v", v)
}

// Time implements vfs.Clock.
func (s *Store) Time() time.Time { return time.Now() }

// CheckTime implements vfs.Clock.
func (s *Store) CheckTime(hlc.Timestamp, bool) error { return nil }

// Physical implements vfs.Clock.
func (s *Store) Physical() hlc.Timestamp { return hlc.FromTime(time.Now()) }

// OnApply implements vfs.Events.
func (s *Store) OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.applied = fn
}

// OnAcknowledge implements vfs.Events.
func (s *Store) OnAcknowledge(fn func(sub ids.Subgroup, op []byte)) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.acked = fn
}

// LeaseRemaining implements vfs.Reader.
func (s *Store) LeaseRemaining(ids.Subgroup) time.Duration {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	return s.ReadLease
}

// Silent implements vfs.Membership.
func (s *Store) Silent(n ids.NodeID) bool { return n == Other && s.OtherSilent.Load() }

// Self implements vfs.Membership.
func (s *Store) Self() ids.NodeID { return Self }

// Incarnation implements vfs.Membership.
func (s *Store) Incarnation() uint32 { return 1 + s.Restarts }

// Absent implements vfs.Membership.
func (s *Store) Absent() []ids.NodeID { return nil }

// Members implements vfs.Membership.
func (s *Store) Members() []ids.NodeID { return []ids.NodeID{Self} }

// DataShards implements vfs.Replica.
func (s *Store) DataShards() int { return s.Shards }

// Space implements vfs.Store.
func (s *Store) Space() vfs.Space {
	return vfs.Space{
		TotalBytes: 1 << 40, FreeBytes: 1 << 39, FileFreeBytes: 1 << 39, Files: 1000 + 1<<30, FreeFiles: 1 << 30,
	}
}
