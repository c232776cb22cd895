package backupfs

import (
	"context"
	"time"

	"dfs/internal/backup/archive"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/fs/usage"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/sched"
	"dfs/namespace"
)

// A Store is a vfs.Store whose present is one moment of a backup. Its mount must be read-only and standalone. The
// interfaces of package vfs document the methods.
type Store struct {
	alone
	*local
	view   *archive.View
	ledger *losses.Ledger
	space  state.Space
}

var (
	_ vfs.Store    = (*Store)(nil)
	_ state.Backup = (*Store)(nil)
)

// New returns the Store of a view. The caller must close the Store, and then the view.
func New(view *archive.View) (*Store, error) {
	names := view.Index.At(ids.Namespace, view.At)
	local, err := newLocal(names, view.At, view.Snapshots)
	if err != nil {
		return nil, err
	}
	s := &Store{local: local, view: view, space: state.Space{Files: namespace.Count(names)}}
	for _, sub := range state.DataShards(s) {
		s.space.TotalBytes += uint64(contents.Usage(view.Index.At(sub, view.At)))
	}
	s.ledger = losses.New(losses.Config{
		Checkpoint:  func() func() bool { return func() bool { return true } },
		LastProcess: func() uint32 { return 0 },
		SinceBoot:   sched.SinceBoot,
		Time:        time.Now,
	})
	return s, nil
}

// Close frees the Store.
func (s *Store) Close() { s.ledger.Close(false) }

// Losses returns a ledger of lost writes, which stays empty because the mount writes nothing.
func (s *Store) Losses() *losses.Ledger { return s.ledger }

// Space returns the size of the files, and no free space.
func (s *Store) Space() state.Space { return s.space }

// Usage lists snapshots. It refuses the other topics, because a backup has no disks and enforces no limits.
func (s *Store) Usage(_ context.Context, q usage.Query) (usage.Report, error) {
	if q.Topic != usage.TopicSnapshots || q.Sizes {
		return usage.Report{}, errs.New(errs.NotSupported, "the mount of a backup does not show space, quotas or retention")
	}
	finder, err := usage.NewFinder(s.local.names, q)
	if err != nil {
		return usage.Report{}, err
	}
	return usage.Report{Snapshots: finder.Snapshots()}, s.local.names.Err()
}

// Format implements vfs.Store.
func (s *Store) Format() dataformat.Format { return dataformat.Current }

// DataShard implements state.Replica.
func (s *Store) DataShard(ino ids.Ino) ids.Subgroup { return ids.ShardOf(ino, s.view.Shards) }

// DataShards implements state.Replica.
func (s *Store) DataShards() int { return s.view.Shards }

// Applied returns the state at the moment of the view.
func (s *Store) Applied(_ index.Scope, sub ids.Subgroup) index.Reader {
	if sub == ids.Namespace {
		return s.local.names
	}
	return s.view.ReadAt(sub, s.view.At)
}

// ReadLatest is the same as Applied.
func (s *Store) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	return s.Applied(ctx, sub), nil
}

// ReadLatestWith is the same as Applied.
func (s *Store) ReadLatestWith(ctx index.Scope, sub ids.Subgroup, _ []byte) (index.Reader, error) {
	return s.Applied(ctx, sub), nil
}

// IsCached is true, because no subgroup is remote.
func (s *Store) IsCached(ids.Subgroup, []byte) bool { return true }

// ReadAt implements state.Source.
func (s *Store) ReadAt(_ index.Scope, sub ids.Subgroup, t hlc.Timestamp) (index.Reader, error) {
	switch {
	case t > s.view.At:
		return nil, errs.New(errs.Future, "the mount of the backup ends at %v", s.view.At)
	case t < s.view.Born:
		return nil, errs.New(errs.BeforeBeginning, "the filesystem was created at %v", s.view.Born)
	}
	return s.view.ReadAt(sub, t), nil
}

// ReadFile implements state.Source.
func (s *Store) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	// Tell the mount that this request may block, so that a target which hangs does not delay the
	// requests for names.
	state.WillWait(ctx)
	return s.view.ReadFile(ctx, ino, index.TimestampOf(r), off, p)
}

// MissingRanges implements state.Source.
func (s *Store) MissingRanges(_ index.Scope, r index.Reader, ino ids.Ino, off int64) ([]contents.Part, int64, error) {
	return s.view.MissingRanges(ino, index.TimestampOf(r), off)
}

// Before implements state.Archive.
func (s *Store) Before(_ index.Scope, sub ids.Subgroup, t hlc.Timestamp) index.Reader {
	return s.view.Index.At(sub, min(t-1, s.view.At))
}

// History implements state.Archive. The index has the whole round that contains the view's moment.
// History leaves out the versions after that moment, which are in the mount's future.
func (s *Store) History(_ index.Scope, sub ids.Subgroup, key []byte, fn func(hlc.Timestamp, []byte, bool) bool) {
	s.view.Index.History(sub, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
		return since > s.view.At || fn(since, value, deleted)
	})
}

// HistoryKeys implements state.Archive.
func (s *Store) HistoryKeys(_ index.Scope, sub ids.Subgroup, from, to []byte, fn func(key []byte) bool) {
	s.view.Index.HistoryKeys(sub, from, to, fn)
}

// ChangedKeys implements state.Archive.
func (s *Store) ChangedKeys(
	_ index.Scope, sub ids.Subgroup, from, to []byte, after, until hlc.Timestamp, fn func(key []byte) bool,
) {
	s.view.Index.ChangedKeys(sub, from, to, after, min(until, s.view.At), fn)
}

// Retained implements state.Archive.
func (s *Store) Retained(index.Scope) retention.Retained { return s.view.Retained }

// RulesAt implements state.Backup.
func (s *Store) RulesAt(at hlc.Timestamp) index.Reader { return s.view.RulesAt(at) }

// RetainedForEntry implements state.Backup.
func (s *Store) RetainedForEntry(k retention.Retained, dir, ino ids.Ino, until hlc.Timestamp) retention.Retained {
	return s.view.RetainedForEntry(k, dir, ino, until)
}

// TimeOf fails, because versions are positions in the logs of a cluster.
func (s *Store) TimeOf(_ index.Scope, v ids.Version) (hlc.Timestamp, error) {
	return 0, errs.New(errs.NotFound, "a backup does not know versions such as %v", v)
}

// Physical returns the moment of the view, which commands such as dfs diff take for the present.
func (s *Store) Physical() hlc.Timestamp { return s.view.At }

// Scheduler returns nil, the Go runtime.
func (s *Store) Scheduler() *tasks.Scheduler { return nil }

// Time returns the system clock, so that @t=-3d means the same as --at -3d.
func (s *Store) Time() time.Time { return time.Now() }

// CheckTime implements history.Store with archive.View.CheckChain.
func (s *Store) CheckTime(t hlc.Timestamp, _ bool) error { return s.view.CheckChain(t) }
