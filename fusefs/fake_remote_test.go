package fusefs

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// remoteStore makes a fakeStore look like a cluster in which each subgroup is remote and a group of
// its own. It grants no leases, caches rows, and reports only the mount's own operations and those
// that change keys that the mount has read. Reports wait for the subgroup's next ReadLatest or for
// report. A callback that reads state deadlocks.
type remoteStore struct {
	*fakeStore
	members  []ids.NodeID
	absent   []ids.NodeID
	down     atomic.Int32     // 1 + the subgroup that is unavailable, or 0
	soft     atomic.Bool      // Outage reports a timeout
	failIn   [16]atomic.Int32 // counts down with each read of rows; at 0, the subgroup goes down
	closed   chan struct{}    // ends the reads that wait for it
	submits  [16]atomic.Int64
	accesses [16]atomic.Int64 // reads of any kind

	cacheMu  sync.Mutex // held during callbacks
	cache    map[subKey][]byte
	callback func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)

	eventsMu sync.Mutex
	interest map[subKey]bool
	events   map[ids.Subgroup][]*fakeCall
}

type subKey struct {
	sub ids.Subgroup
	key string
}

func newRemoteStore(fake *fakeStore) *remoteStore {
	s := &remoteStore{
		fakeStore: fake, members: []ids.NodeID{fakeSelf}, closed: make(chan struct{}), cache: map[subKey][]byte{},
		interest: map[subKey]bool{}, events: map[ids.Subgroup][]*fakeCall{},
	}
	fake.mu.Lock()
	defer fake.mu.Unlock()
	fake.delivered = s.filter
	return s
}

// mountRemote mounts a new remoteStore for the duration of the test.
func mountRemote(t testing.TB, change ...func(*Config)) (m *testMount, s *remoteStore) {
	t.Helper()
	m = mount(t, append([]func(*Config){func(cfg *Config) {
		s = newRemoteStore(cfg.Store.(*fakeStore))
		cfg.Store = s
	}}, change...)...)
	t.Cleanup(func() { close(s.closed) })
	return m, s
}

func (s *remoteStore) filter(c *fakeCall) {
	s.eventsMu.Lock()
	defer s.eventsMu.Unlock()
	wanted := c.origin == fakeSelf
	for _, key := range c.changed {
		wanted = wanted || s.interest[subKey{c.sub, key}]
	}
	if wanted {
		s.events[c.sub] = append(s.events[c.sub], c)
	}
}

// report passes a subgroup's queued operations to the mount.
func (s *remoteStore) report(sub ids.Subgroup) {
	s.cacheMu.Lock()
	defer s.cacheMu.Unlock()
	s.eventsMu.Lock()
	events := s.events[sub]
	delete(s.events, sub)
	s.eventsMu.Unlock()
	for _, c := range events {
		for _, key := range c.changed {
			delete(s.cache, subKey{sub, key})
		}
		s.callback(sub, c.origin, c.result.Timestamp, c.op)
	}
}

// reportAll is report for every subgroup.
func (s *remoteStore) reportAll() {
	for sub := range s.shards + 1 {
		s.report(ids.Subgroup(sub))
	}
}

// failOver forgets what the mount has read, calls meanwhile, and reports that anything may have
// changed.
func (s *remoteStore) failOver(meanwhile func()) {
	s.cacheMu.Lock()
	defer s.cacheMu.Unlock()
	s.eventsMu.Lock()
	clear(s.interest)
	clear(s.events)
	s.eventsMu.Unlock()
	clear(s.cache)
	meanwhile()
	for sub := range s.shards + 1 {
		s.callback(ids.Subgroup(sub), 0, 0, nil)
	}
}

// reach blocks while a subgroup is unavailable.
func (s *remoteStore) reach(ctx context.Context, sub ids.Subgroup) error {
	for s.down.Load() == int32(sub)+1 {
		if s.soft.Load() && ctx != context.Background() { // an index.Reader cannot fail
			return errs.IO
		}
		select {
		case <-ctx.Done():
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for a group")
		case <-s.closed:
			return errs.Unavailable
		case <-time.After(time.Millisecond):
		}
	}
	return nil
}

func (s *remoteStore) Outage(sub ids.Subgroup) (time.Duration, error) {
	switch {
	case s.down.Load() != int32(sub)+1:
		return 0, nil
	case s.soft.Load():
		return time.Hour, errs.IO
	}
	return time.Hour, nil
}

func (s *remoteStore) Submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (Call, error) {
	s.submits[sub].Add(1)
	if err := s.reach(ctx, sub); err != nil {
		return nil, err
	}
	return s.fakeStore.Submit(ctx, sub, op, data...)
}

func (s *remoteStore) TrySubmit(sub ids.Subgroup, op []byte, data ...[]byte) (Call, bool) {
	if s.down.Load() == int32(sub)+1 {
		return nil, false
	}
	return s.fakeStore.TrySubmit(sub, op, data...)
}

func (s *remoteStore) ReadLatest(ctx context.Context, sub ids.Subgroup) (index.Reader, error) {
	s.accesses[sub].Add(1)
	if err := s.reach(ctx, sub); err != nil {
		return nil, err
	}
	r, err := s.fakeStore.ReadLatest(ctx, sub)
	if err != nil {
		return nil, err
	}
	s.report(sub)
	return remoteReader{r, s, sub}, nil
}

func (s *remoteStore) Applied(sub ids.Subgroup) index.Reader {
	return remoteReader{s.fakeStore.Applied(sub), s, sub}
}

func (s *remoteStore) OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	s.cacheMu.Lock()
	defer s.cacheMu.Unlock()
	s.callback = fn
}

func (s *remoteStore) OnAcknowledge(func(ids.Subgroup, []byte))  {}
func (s *remoteStore) Local() bool                               { return false }
func (s *remoteStore) Locate(sub ids.Subgroup) (ids.Group, bool) { return ids.Group(sub + 1), false }
func (s *remoteStore) CanReadLatest(...ids.Subgroup) bool        { return false }
func (s *remoteStore) LeaseRemaining(ids.Subgroup) time.Duration { return 0 }
func (s *remoteStore) Absent() []ids.NodeID                      { return s.absent }
func (s *remoteStore) Members() []ids.NodeID                     { return s.members }

// remoteReader is a current reader of a remoteStore.
type remoteReader struct {
	index.Reader
	s   *remoteStore
	sub ids.Subgroup
}

func (r remoteReader) Timestamp() hlc.Timestamp { return index.TimestampOf(r.Reader) }

// count records a read of rows. If the subgroup fails at this one, the rows are not cached.
func (r remoteReader) count() {
	r.s.accesses[r.sub].Add(1)
	if r.s.failIn[r.sub].Add(-1) == 0 {
		r.s.down.Store(int32(r.sub) + 1)
		_ = r.s.reach(context.Background(), r.sub)
	}
}

func (r remoteReader) Get(key []byte) ([]byte, bool) {
	s, k := r.s, subKey{r.sub, string(key)}
	r.count()
	s.cacheMu.Lock()
	value, cached := s.cache[k]
	s.cacheMu.Unlock()
	newest := r.Timestamp() == hlc.Latest
	if cached && newest {
		return value, value != nil
	}
	if !cached && s.reach(context.Background(), r.sub) != nil {
		return nil, false
	}
	s.cacheMu.Lock()
	defer s.cacheMu.Unlock()
	s.eventsMu.Lock()
	s.interest[k] = true
	s.eventsMu.Unlock()
	value, ok := r.Reader.Get(key)
	if newest {
		s.cache[k] = value
	}
	return value, ok
}

func (r remoteReader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	r.count()
	if r.s.reach(context.Background(), r.sub) == nil {
		r.Reader.Scan(from, to, fn)
	}
}
