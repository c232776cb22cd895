package vfstest

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/state"
	"dfs/internal/fs/usage"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/gateway"
)

// The methods in this file put the hooks of a Store in front of its reads.

// hooked makes a reader of sub count its Accesses, and obey Faults and FailIn.
func (s *Store) hooked(ctx index.Scope, sub ids.Subgroup, r index.Reader) index.Reader {
	return &faultyReader{rows: r, scope: ctx, faults: &s.Faults, onRead: func() { s.countRead(sub) }}
}

func (s *Store) countRead(sub ids.Subgroup) {
	s.Accesses[sub].Add(1)
	if s.FailIn[sub].Add(-1) == 0 {
		s.Cut(sub)
	}
}

// ReadLatest implements state.Source.
func (s *Store) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	s.Accesses[sub].Add(1)
	r, err := s.Store.ReadLatest(ctx, sub)
	if err != nil {
		return nil, err
	}
	return s.hooked(ctx, sub, r), nil
}

// ReadLatestWith implements state.Source.
func (s *Store) ReadLatestWith(ctx index.Scope, sub ids.Subgroup, key []byte) (index.Reader, error) {
	s.Accesses[sub].Add(1)
	r, err := s.Store.ReadLatestWith(ctx, sub, key)
	if err != nil {
		return nil, err
	}
	return s.hooked(ctx, sub, r), nil
}

// ReadAt implements state.Source.
func (s *Store) ReadAt(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) (index.Reader, error) {
	if s.Faults.due() {
		return nil, ErrInjected
	}
	r, err := s.Store.ReadAt(ctx, sub, t)
	if err != nil {
		return nil, err
	}
	return s.hooked(ctx, sub, r), nil
}

// Applied implements state.Replica.
func (s *Store) Applied(ctx index.Scope, sub ids.Subgroup) index.Reader {
	return s.hooked(ctx, sub, s.Store.Applied(ctx, sub))
}

// Before implements state.Archive.
func (s *Store) Before(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) index.Reader {
	return s.hooked(ctx, sub, s.Store.Before(ctx, sub, t))
}

// CanReadLatest implements state.Source.
func (s *Store) CanReadLatest(subs ...ids.Subgroup) bool {
	return s.AlwaysReady.Load() || s.Store.CanReadLatest(subs...)
}

// ReadLeaseRemaining implements state.Source.
func (s *Store) ReadLeaseRemaining(sub ids.Subgroup) time.Duration {
	if s.NoReadLease.Load() {
		return 0
	}
	return s.Store.ReadLeaseRemaining(sub)
}

// ReadFile implements state.Source.
func (s *Store) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	if s.ReplicasDown.Load() {
		s.BlockedReads.Add(1)
		<-ctx.Done()
		return 0, tasks.Interrupted(ctx)
	}
	hooked := r.(*faultyReader)
	if !hooked.allow() { // one read, because the replica looks up the extents
		return 0, ErrInjected
	}
	return s.Store.ReadFile(ctx, hooked.rows, ino, off, p)
}

// query is the replica's side of ReadFile.
func (s *Store) query(r index.Reader, readData gateway.ReadData, request, p []byte) (int, error) {
	return fsstore.Query(r, func(ranges []shards.DataRange) error {
		if hook := s.OnRead.Load(); hook != nil && len(ranges) > 0 {
			(*hook)()
		}
		return readData(ranges)
	}, request, p)
}

// History implements state.Archive.
func (s *Store) History(ctx index.Scope, sub ids.Subgroup, key []byte, fn func(hlc.Timestamp, []byte, bool) bool) {
	if s.Faults.Allow(ctx) {
		s.Store.History(ctx, sub, key, fn)
	}
}

// ChangedKeys implements state.Archive.
func (s *Store) ChangedKeys(
	ctx index.Scope, sub ids.Subgroup, from, to []byte, after, until hlc.Timestamp, fn func([]byte) bool,
) {
	if s.Faults.Allow(ctx) {
		s.Store.ChangedKeys(ctx, sub, from, to, after, until, fn)
	}
}

// HistoryKeys implements state.Archive.
func (s *Store) HistoryKeys(ctx index.Scope, sub ids.Subgroup, from, to []byte, fn func(key []byte) bool) {
	s.Store.HistoryKeys(ctx, sub, from, to, func(key []byte) bool { return s.Faults.Allow(ctx) && fn(key) })
}

// Retained implements state.Archive.
func (s *Store) Retained(ctx index.Scope) retention.Retained {
	s.countRead(ids.Namespace)
	if !s.Faults.Allow(ctx) {
		return retention.Retained{}
	}
	return s.Store.Retained(ctx)
}

// Usage answers usage.TopicCharged in place of the maintenance of a node, which does not run here.
func (s *Store) Usage(_ context.Context, q usage.Query) (usage.Report, error) {
	if q.Topic != usage.TopicCharged {
		return usage.Report{}, errs.NotSupported
	}
	sum := usage.Quota{ID: q.Quota}
	tree := namespace.QuotaTrees(s.Rows(ids.Namespace))[q.Quota]
	for _, sub := range state.DataShards(s) {
		for _, bytes := range contents.ChargedEach(s.Rows(sub), tree) {
			sum.Bytes += uint64(bytes)
		}
	}
	return usage.Report{Quotas: []usage.Quota{sum}}, nil
}
