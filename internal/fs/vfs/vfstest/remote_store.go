package vfstest

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// RemoteStore makes a Store look like a cluster in which each subgroup is remote and a group of
// its own. It grants no leases, caches rows, and reports only the mount's own operations and those
// that change keys that the mount has read or written. Reports wait for the subgroup's next ReadLatest or for
// ReportAll. A callback that reads state deadlocks.
type RemoteStore struct {
	*Store
	MemberIDs []ids.NodeID
	AbsentIDs []ids.NodeID
	Down      atomic.Int32     // 1 + the subgroup that is unavailable, or 0
	Soft      atomic.Bool      // Outage reports a timeout
	FailIn    [16]atomic.Int32 // counts down with each read of rows; at 0, the subgroup goes down
	Closed    chan struct{}    // ends the reads that wait for it
	Submits   [16]atomic.Int64
	Accesses  [16]atomic.Int64 // reads of any kind

	CacheMu  sync.Mutex // held during callbacks
	Cache    map[subKey][]byte
	callback func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)

	eventsMu sync.Mutex
	interest map[subKey]bool
	events   map[ids.Subgroup][]*Call
}

type subKey struct {
	sub ids.Subgroup
	Key string
}

// NewRemoteStore returns a RemoteStore in front of fake.
func NewRemoteStore(fake *Store) *RemoteStore {
	s := &RemoteStore{
		Store: fake, MemberIDs: []ids.NodeID{Self}, Closed: make(chan struct{}), Cache: map[subKey][]byte{},
		interest: map[subKey]bool{}, events: map[ids.Subgroup][]*Call{},
	}
	fake.Mu.Lock()
	defer fake.Mu.Unlock()
	fake.delivered = s.filter
	return s
}

func (s *RemoteStore) filter(c *Call) {
	s.eventsMu.Lock()
	defer s.eventsMu.Unlock()
	wanted := c.origin == Self
	for _, key := range c.changed {
		wanted = wanted || s.interest[subKey{c.sub, key}]
		if c.origin == Self && (fsmachine.Machine{}).Echoes(c.sub, []byte(key)) {
			s.interest[subKey{c.sub, key}] = true
		}
	}
	if wanted {
		s.events[c.sub] = append(s.events[c.sub], c)
	}
}

// report passes a subgroup's queued operations to the mount.
func (s *RemoteStore) report(sub ids.Subgroup) {
	s.CacheMu.Lock()
	defer s.CacheMu.Unlock()
	s.eventsMu.Lock()
	events := s.events[sub]
	delete(s.events, sub)
	s.eventsMu.Unlock()
	for _, c := range events {
		for _, key := range c.changed {
			delete(s.Cache, subKey{sub, key})
		}
		s.callback(sub, c.origin, c.result.Timestamp, c.Op)
	}
}

// ReportAll is report for every subgroup.
func (s *RemoteStore) ReportAll() {
	for sub := range s.Shards + 1 {
		s.report(ids.Subgroup(sub))
	}
}

// FailOver forgets what the mount has read, calls meanwhile, and reports that anything may have
// changed.
func (s *RemoteStore) FailOver(meanwhile func()) {
	s.CacheMu.Lock()
	defer s.CacheMu.Unlock()
	s.eventsMu.Lock()
	clear(s.interest)
	clear(s.events)
	s.eventsMu.Unlock()
	clear(s.Cache)
	meanwhile()
	for sub := range s.Shards + 1 {
		s.callback(ids.Subgroup(sub), 0, 0, nil)
	}
}

// Reach blocks while a subgroup is unavailable.
func (s *RemoteStore) Reach(ctx context.Context, sub ids.Subgroup) error {
	for s.Down.Load() == int32(sub)+1 {
		if s.Soft.Load() {
			return errs.IO
		}
		select {
		case <-ctx.Done():
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for a group")
		case <-s.Closed:
			return errs.Unavailable
		case <-time.After(time.Millisecond):
		}
	}
	return nil
}

func (s *RemoteStore) reachIn(ctx index.Scope, sub ids.Subgroup) error {
	return ctx.Wait(func(ctx context.Context) error { return s.Reach(ctx, sub) })
}

// Outage reports an hour for the subgroup that is Down.
func (s *RemoteStore) Outage(sub ids.Subgroup) (time.Duration, error) {
	switch {
	case s.Down.Load() != int32(sub)+1:
		return 0, nil
	case s.Soft.Load():
		return time.Hour, errs.IO
	}
	return time.Hour, nil
}

// Submit waits while the subgroup is Down.
func (s *RemoteStore) Submit(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts vfs.SubmitOptions,
) (vfs.Call, error) {
	if opts.NoWait && s.Down.Load() == int32(sub)+1 {
		return nil, errs.Busy
	}
	s.Submits[sub].Add(1)
	if err := s.Reach(ctx, sub); err != nil {
		return nil, err
	}
	return s.Store.Submit(ctx, sub, op, data, opts)
}

// ReadLatest waits while the subgroup is Down, and then reports its queued operations.
func (s *RemoteStore) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	s.Accesses[sub].Add(1)
	if err := s.reachIn(ctx, sub); err != nil {
		return nil, err
	}
	r, err := s.Store.ReadLatest(ctx, sub)
	if err != nil {
		return nil, err
	}
	s.report(sub)
	return remoteReader{r, s, sub, ctx}, nil
}

// Applied implements vfs.Replica.
func (s *RemoteStore) Applied(ctx index.Scope, sub ids.Subgroup) index.Reader {
	return remoteReader{s.Store.Applied(ctx, sub), s, sub, ctx}
}

// OnApply implements vfs.Events.
func (s *RemoteStore) OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	s.CacheMu.Lock()
	defer s.CacheMu.Unlock()
	s.callback = fn
}

// OnAcknowledge does nothing, as for any remote subgroup.
func (s *RemoteStore) OnAcknowledge(func(ids.Subgroup, []byte)) {}

// Colocated is always false.
func (s *RemoteStore) Colocated(ids.Subgroup) bool { return false }

// Locate puts each subgroup in a remote group of its own.
func (s *RemoteStore) Locate(sub ids.Subgroup) (ids.Group, bool) { return ids.Group(sub + 1), false }

// CanReadLatest is always false.
func (s *RemoteStore) CanReadLatest(...ids.Subgroup) bool { return false }

// LeaseRemaining is always 0.
func (s *RemoteStore) LeaseRemaining(ids.Subgroup) time.Duration { return 0 }

// Absent returns AbsentIDs.
func (s *RemoteStore) Absent() []ids.NodeID { return s.AbsentIDs }

// Members returns MemberIDs.
func (s *RemoteStore) Members() []ids.NodeID { return s.MemberIDs }

// remoteReader is a current reader of a RemoteStore.
type remoteReader struct {
	index.Reader
	s   *RemoteStore
	sub ids.Subgroup
	ctx index.Scope
}

func (r remoteReader) Bind(ctx index.Scope) index.Reader {
	return remoteReader{index.Bind(ctx, r.Reader), r.s, r.sub, ctx}
}

func (r remoteReader) Timestamp() hlc.Timestamp { return index.TimestampOf(r.Reader) }

// count records a read of rows, and reports whether it may go on. If the subgroup fails at this one, the
// rows are not cached.
func (r remoteReader) count() bool {
	r.s.Accesses[r.sub].Add(1)
	if r.s.FailIn[r.sub].Add(-1) != 0 {
		return true
	}
	r.s.Down.Store(int32(r.sub) + 1)
	return r.reach()
}

func (r remoteReader) reach() bool {
	err := r.s.reachIn(r.ctx, r.sub)
	if err != nil {
		r.ctx.Fail(err)
	}
	return err == nil
}

func (r remoteReader) Get(key []byte) ([]byte, bool) {
	s, k := r.s, subKey{r.sub, string(key)}
	if !r.count() {
		return nil, false
	}
	s.CacheMu.Lock()
	value, cached := s.Cache[k]
	s.CacheMu.Unlock()
	newest := r.Timestamp() == hlc.Latest
	if cached && newest {
		return value, value != nil
	}
	if !cached && !r.reach() {
		return nil, false
	}
	s.CacheMu.Lock()
	defer s.CacheMu.Unlock()
	s.eventsMu.Lock()
	s.interest[k] = true
	s.eventsMu.Unlock()
	value, ok := r.Reader.Get(key)
	if newest {
		s.Cache[k] = value
	}
	return value, ok
}

func (r remoteReader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	if r.count() && r.reach() {
		r.Reader.Scan(from, to, fn)
	}
}

// TakeDown makes the group of a file unavailable until the test ends.
func (s *RemoteStore) TakeDown(t testing.TB, name string) {
	s.Down.Store(int32(s.DataShard(s.InoAt(t, name))) + 1)
	t.Cleanup(func() { s.Down.Store(0) })
}
