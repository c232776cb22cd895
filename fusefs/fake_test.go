package fusefs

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
	"dfs/internal/fs/usage"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// fakeStore is an in-memory, single-node Store. It runs the real state machines on the real index,
// with a slice as the log. A separate goroutine delivers operations, so writes are truly pipelined;
// hold pauses it.
type fakeStore struct {
	index    *index.Index
	shards   int
	restarts uint32 // number of earlier incarnations

	mu        sync.Mutex
	changed   *sync.Cond
	clock     hlc.Clock
	queue     []*fakeCall
	held      bool
	closed    bool
	newest    hlc.Timestamp
	versions  map[ids.Version]hlc.Timestamp
	refuse    func(sub ids.Subgroup, op []byte) errs.Kind // if set, can fail operations at delivery
	known     map[string]struct{}                         // every namespace key ever written
	applied   func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)
	delivered func(c *fakeCall) // if set, called for each operation that succeeds
	acked     func(sub ids.Subgroup, op []byte)
	inUse     func(urgent bool) retention.Pins
	readLease time.Duration

	pending      [16]atomic.Int64 // undelivered operations per subgroup
	locksReset   atomic.Bool      // the mount has submitted its initial ReleaseNode
	syncs        atomic.Int64
	data         atomic.Pointer[[][]byte]
	createdAt    hlc.Timestamp
	onRead       atomic.Pointer[func()] // hook called by ReadFile
	replicasDown atomic.Bool            // makes ReadFile block until it is cancelled
	blockedReads atomic.Int64           // number of ReadFile calls that have blocked
	silent       atomic.Bool            // reports fakeOther as long unreachable
	noQuorum     atomic.Bool            // makes submissions fail with EIO, as on a soft mount
	diskFull     atomic.Bool            // makes submissions with data fail with ENOSPC
	refused      atomic.Int64           // number of submissions rejected because of noQuorum
	alwaysReady  atomic.Bool            // claims that reads will not block even when they will
}

type fakeCall struct {
	sub     ids.Subgroup
	op      []byte
	data    []byte
	origin  ids.NodeID
	done    chan struct{}
	result  Result
	changed []string // the keys that the operation wrote or deleted
}

func (c *fakeCall) Ready() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

func (c *fakeCall) Then(fn func()) {
	if c.Ready() {
		fn()
		return
	}
	go func() {
		<-c.done
		fn()
	}()
}

func (c *fakeCall) Wait(ctx context.Context) (Result, error) {
	select {
	case <-c.done:
		return c.result, nil
	case <-ctx.Done():
		return Result{}, errs.Wrap(errs.Interrupted, ctx.Err(), "waiting")
	}
}

const fakeSelf, fakeOther ids.NodeID = 1, 2

func newFakeStore() *fakeStore {
	s := &fakeStore{
		readLease: time.Hour,
		index:     index.New(index.NewMem(), index.Config{}), shards: 3, versions: map[ids.Version]hlc.Timestamp{},
		known: map[string]struct{}{},
	}
	s.data.Store(&[][]byte{})
	s.changed = sync.NewCond(&s.mu)
	s.createdAt = s.clock.Now(s.Physical())
	go s.deliver()
	s.must(ids.Namespace, namespace.Init{}.Encode())
	return s
}

// must applies an operation from this node and panics if it fails.
func (s *fakeStore) must(sub ids.Subgroup, op []byte, data ...[]byte) Result {
	return s.mustFrom(fakeSelf, sub, op, data...)
}

// mustFrom is like must, for an operation from the node origin.
func (s *fakeStore) mustFrom(origin ids.NodeID, sub ids.Subgroup, op []byte, data ...[]byte) Result {
	c := s.submit(origin, sub, op, data...)
	res, err := c.Wait(context.Background())
	if err != nil || res.Kind != errs.OK {
		panic(fmt.Sprintf("%v: %v, %v", op, res.Kind, err))
	}
	return res
}

func (s *fakeStore) submit(origin ids.NodeID, sub ids.Subgroup, op []byte, data ...[]byte) *fakeCall {
	c := &fakeCall{
		sub: sub, op: slices.Clone(op), data: slices.Concat(data...), origin: origin, done: make(chan struct{}),
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queue = append(s.queue, c)
	s.pending[sub].Add(1)
	if s.acked != nil {
		s.acked(sub, c.op)
	}
	if o, err := namespace.Decode(op); sub == ids.Namespace && err == nil {
		if _, first := o.(namespace.ReleaseNode); first {
			s.locksReset.Store(true)
		}
	}
	s.changed.Broadcast()
	return c
}

func (s *fakeStore) Submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (Call, error) {
	if ctx.Err() != nil {
		return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "submit")
	}
	if s.diskFull.Load() && len(data) > 0 {
		return nil, errs.New(errs.NoSpace, "the disk is full")
	}
	return s.SubmitAdmitted(ctx, sub, op, data...)
}

func (s *fakeStore) Usage(context.Context, usage.Query) (usage.Report, error) {
	return usage.Report{}, errs.NotSupported
}

func (s *fakeStore) HasDiskSpace(ids.Subgroup) bool { return !s.diskFull.Load() }

func (s *fakeStore) SubmitAdmitted(_ context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (Call, error) {
	if s.noQuorum.Load() {
		s.refused.Add(1)
		return nil, errs.New(errs.IO, "no quorum")
	}
	return s.submit(fakeSelf, sub, op, data...), nil
}

func (s *fakeStore) TrySubmit(sub ids.Subgroup, op []byte, data ...[]byte) (Call, bool) {
	c, err := s.Submit(context.Background(), sub, op, data...)
	return c, err == nil
}

func (s *fakeStore) Publish() {}

func (s *fakeStore) SyncThen(fn func(error), _ ...ids.Subgroup) bool {
	go func() { fn(s.Sync(context.Background())) }()
	return true
}

// hasQueued reports whether a Create or Unlink of name awaits delivery.
func (s *fakeStore) hasQueued(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.queue, func(c *fakeCall) bool {
		o, err := namespace.Decode(c.op)
		if c.sub != ids.Namespace || err != nil {
			return false
		}
		made, _ := o.(namespace.Create)
		removed, _ := o.(namespace.Unlink)
		return made.Name == name || removed.Name == name
	})
}

// deliver applies queued operations in batches until the store is closed.
func (s *fakeStore) deliver() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		for !s.closed && (s.held || len(s.queue) == 0) {
			s.changed.Wait()
		}
		if s.closed {
			return
		}
		batch := s.queue
		s.queue = nil
		tx := s.index.Begin()
		for _, c := range batch {
			s.apply(tx, c)
		}
		if err := tx.Commit(); err != nil {
			panic(err)
		}
		for _, c := range batch {
			if s.applied != nil && c.result.Kind == errs.OK {
				s.applied(c.sub, c.origin, c.result.Timestamp, c.op)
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

func (s *fakeStore) apply(tx *index.Tx, c *fakeCall) {
	at := s.clock.Now(s.Physical())
	c.result.Timestamp = at
	c.result.Version = ids.MakeVersion(1, uint64(len(s.versions)+1))
	s.versions[c.result.Version] = at
	if s.refuse != nil {
		if k := s.refuse(c.sub, c.op); k != errs.OK {
			c.result.Kind = k
			return
		}
	}
	ref := contents.DataRef{Len: len(c.data)}
	if len(c.data) > 0 {
		log := append(*s.data.Load(), c.data)
		ref.LSN = uint64(len(log) - 1)
		s.data.Store(&log)
	}
	w := recorder{tx.Writer(c.sub, at), s, c}
	if c.sub == ids.Namespace {
		c.result.Kind, c.result.Body = namespace.Apply(w, at, c.op)
	} else if source, ok := (fsmachine.Machine{}).Source(c.sub, c.op); ok {
		var m fsmachine.Machine
		c.result.Kind, c.result.Body = m.Share(w, at, c.op, source.In(tx, m), tx.Reader(ids.Namespace))
	} else {
		c.result.Kind, c.result.Body = contents.Apply(w, at, c.op, ref)
	}
	s.newest = at
}

// recorder is an index.Writer that records an operation's keys, and namespace keys for HistoryKeys.
type recorder struct {
	index.Writer
	s *fakeStore
	c *fakeCall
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

// failWith installs a hook that can fail operations at delivery. Passing nil removes it.
func (s *fakeStore) failWith(fn func(sub ids.Subgroup, op []byte) errs.Kind) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refuse = fn
}

// hold pauses or resumes delivery.
func (s *fakeStore) hold(held bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = held
	s.changed.Broadcast()
}

func (s *fakeStore) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	s.changed.Broadcast()
}

// undelivered returns the number of queued operations in subs, or in all subgroups if subs is
// empty.
func (s *fakeStore) undelivered(subs ...ids.Subgroup) (count int64) {
	for sub := range s.pending {
		if len(subs) == 0 || slices.Contains(subs, ids.Subgroup(sub)) {
			count += s.pending[sub].Load()
		}
	}
	return count
}

// drain waits until undelivered(subs...) is zero.
func (s *fakeStore) drain(ctx context.Context, subs ...ids.Subgroup) error {
	if s.undelivered(subs...) == 0 {
		return nil
	}
	stop := context.AfterFunc(ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.changed.Broadcast()
	})
	defer stop()
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.undelivered(subs...) > 0 {
		if ctx.Err() != nil {
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting")
		}
		s.changed.Wait()
	}
	return nil
}

func (s *fakeStore) SyncOwner(ctx context.Context, sub ids.Subgroup, _ ids.Version) error {
	return s.Sync(ctx, sub)
}

func (s *fakeStore) Sync(ctx context.Context, _ ...ids.Subgroup) error {
	s.syncs.Add(1)
	return s.drain(ctx)
}

func (s *fakeStore) ReadLatest(ctx context.Context, sub ids.Subgroup) (index.Reader, error) {
	if err := s.drain(ctx, sub); err != nil {
		return nil, err
	}
	return s.index.At(sub, s.index.Newest(sub)), nil
}

func (s *fakeStore) Applied(sub ids.Subgroup) index.Reader { return s.index.At(sub, hlc.Latest) }

// DeliverEagerly is a no-op, because the fake never delays delivery.
func (s *fakeStore) DeliverEagerly() (done func()) { return func() {} }

func (s *fakeStore) CanReadLatest(subs ...ids.Subgroup) bool {
	return s.undelivered(subs...) == 0 || s.alwaysReady.Load()
}

func (s *fakeStore) Before(sub ids.Subgroup, t hlc.Timestamp) index.Reader {
	return s.index.At(sub, t-1)
}

func (s *fakeStore) ReadAt(ctx context.Context, sub ids.Subgroup, t hlc.Timestamp) (index.Reader, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case t > s.Physical() && t > s.newest:
		return nil, errs.New(errs.Future, "%v has not come yet", t)
	case t < s.createdAt:
		return nil, errs.New(errs.BeforeBeginning, "the filesystem began at %v", s.createdAt)
	}
	s.clock.Observe(t)
	if sub == ids.Namespace {
		return namespace.HistoricalReader(s.index, t), nil
	}
	return contents.HistoricalReader(s.index, sub, t), nil
}

func (s *fakeStore) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	return contents.Read(r, ino, off, p, func(ranges []contents.DataRange) error {
		for _, r := range ranges {
			if err := s.readData(ctx, r.LSN, r.Off, r.P); err != nil {
				return err
			}
		}
		return nil
	})
}

func (s *fakeStore) Local() bool                                { return true }
func (s *fakeStore) Outage(ids.Subgroup) (time.Duration, error) { return 0, nil }

func (s *fakeStore) Locate(ids.Subgroup) (ids.Group, bool) { return 0, true }
func (s *fakeStore) PreferredShards() []ids.Subgroup       { return nil }

func (s *fakeStore) readData(ctx context.Context, lsn uint64, off int, p []byte) error {
	if s.replicasDown.Load() {
		s.blockedReads.Add(1)
		<-ctx.Done()
		return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for data")
	}
	if read := s.onRead.Load(); read != nil {
		(*read)()
	}
	copy(p, (*s.data.Load())[lsn][off:])
	return nil
}

func (s *fakeStore) History(sub ids.Subgroup, key []byte,
	fn func(since hlc.Timestamp, value []byte, deleted bool) bool) {
	s.index.History(sub, key, fn)
}

func (s *fakeStore) ChangedKeys(sub ids.Subgroup, from, to []byte, after, until hlc.Timestamp, fn func([]byte) bool) {
	s.index.ChangedKeys(sub, from, to, after, until, fn)
}

func (s *fakeStore) HistoryKeys(sub ids.Subgroup, from, to []byte, fn func(key []byte) bool) {
	s.mu.Lock()
	keys := slices.Sorted(maps.Keys(s.known))
	s.mu.Unlock()
	for _, k := range keys {
		if strings.Compare(k, string(from)) >= 0 && k < string(to) && !fn([]byte(k)) {
			return
		}
	}
}

func (s *fakeStore) Retained() retention.Retained {
	_, kept := namespace.Retained(s.index.At(ids.Namespace, hlc.Latest))
	return kept
}

func (s *fakeStore) DataShard(ino ids.Ino) ids.Subgroup {
	return ids.Subgroup(1 + uint64(ino)%uint64(s.shards))
}

func (s *fakeStore) TimeOf(v ids.Version) (hlc.Timestamp, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if at, ok := s.versions[v]; ok {
		return at, nil
	}
	return 0, errs.New(errs.NotFound, "no version %v", v)
}

func (s *fakeStore) Time() time.Time { return time.Now() }

func (s *fakeStore) CheckTime(hlc.Timestamp, bool) error { return nil }

func (s *fakeStore) Physical() hlc.Timestamp { return hlc.FromTime(time.Now()) }

func (s *fakeStore) OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.applied = fn
}

func (s *fakeStore) OnAcknowledge(fn func(sub ids.Subgroup, op []byte)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.acked = fn
}

func (s *fakeStore) SetPinSource(fn func(urgent bool) retention.Pins) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inUse = fn
}

func (s *fakeStore) LeaseRemaining(ids.Subgroup) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.readLease
}

func (s *fakeStore) Silent(n ids.NodeID) bool { return n == fakeOther && s.silent.Load() }
func (s *fakeStore) Self() ids.NodeID         { return fakeSelf }
func (s *fakeStore) Incarnation() uint32      { return 1 + s.restarts }
func (s *fakeStore) Absent() []ids.NodeID     { return nil }
func (s *fakeStore) Members() []ids.NodeID    { return []ids.NodeID{fakeSelf} }
func (s *fakeStore) DataShards() int          { return s.shards }
func (s *fakeStore) Space() Space {
	return Space{
		TotalBytes: 1 << 40, FreeBytes: 1 << 39, FileFreeBytes: 1 << 39, Files: 1000 + 1<<30, FreeFiles: 1 << 30,
	}
}
