package state

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// Store is what a Reader and a Caller need of the cluster, in production package fsstore. All
// methods must be safe for concurrent use.
//
// A subgroup is remote if this node has no replica of it. Any index.Reader of a remote subgroup,
// and the methods of Archive, may block on the network. Get is cached; Scan and Last seldom are.
// Such a read waits through its index.Scope. If the Scope or the Store gives up, the read finds no
// rows and records the error in the Scope.
type Store interface {
	Source
	Replica
	// Self returns this node's ID.
	Self() ids.NodeID
	// Physical returns the physical time for timestamps. It is ahead of the system clock after
	// a clock was ahead.
	Physical() hlc.Timestamp
}

// Leases is the part of a *lease.Holder that a Reader uses. See lease.Holder for the methods.
type Leases interface {
	Remaining(namespace.Claim) time.Duration
	Missed(ctx index.Scope, c namespace.Claim, parent ids.Ino)
	Settle(index.Scope, namespace.Claim) (since hlc.Timestamp, _ error)
	WritesBack() bool
	Draft(index.Scope) index.Reader // only if WritesBack
	Drain(context.Context) error
	IsDrained() bool
}

// Source provides consistent reads, which may wait for other nodes.
type Source interface {
	// ReadLatest is a linearizable read: the state includes every operation of the subgroup that
	// was acknowledged on any node before the call.
	ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error)
	// ReadLatestWith is ReadLatest for a caller that goes on to read the row with a key. For a remote
	// subgroup, the two reads take one round trip.
	ReadLatestWith(ctx index.Scope, sub ids.Subgroup, key []byte) (index.Reader, error)
	// CanReadLatest reports whether ReadLatest would return immediately for the given subgroups, or
	// for all subgroups if none is given. It is false for remote subgroups, and without
	// arguments if the cluster has several groups.
	CanReadLatest(subs ...ids.Subgroup) bool
	// ReadAt returns a subgroup's state at t. It fails with errs.Future or errs.BeforeBeginning if
	// t is out of range.
	ReadAt(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) (index.Reader, error)
	// ReadFile fills p with a file's contents from offset off, as r shows them, and returns the
	// number of bytes, which is less than len(p) only at the end of the file. r must be a reader of
	// the file's shard from this Store. ReadFile blocks while the replicas that may have the data
	// are unreachable. It fails with errs.Lost if another group lacks a part of the data, which is
	// also the case if r is no longer retained.
	ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (n int, err error)
	// MissingRanges returns where ReadFile fails with errs.Lost; see stripe.Reader.Missing.
	MissingRanges(ctx index.Scope, r index.Reader, ino ids.Ino, off int64) (_ []contents.Part, next int64, _ error)
	// ReadLeaseRemaining returns the time left on the node's read lease for a subgroup. Until then, the
	// subgroup does not change on any node without an OnAcknowledge callback here. It is 0 for
	// remote subgroups.
	ReadLeaseRemaining(sub ids.Subgroup) time.Duration
}

// Replica gives access to this node's copy or cache of the state, without waiting for a quorum.
type Replica interface {
	// Colocated reports whether one replica on this node serves both sub and the namespace. The two
	// subgroups then have one order of operations, and fail together. Use the result only for
	// shortcuts: it may change at any time, and is always false on a client.
	Colocated(sub ids.Subgroup) bool
	// Locate returns a subgroup's group, and whether this node has a replica of it.
	Locate(sub ids.Subgroup) (group ids.Group, local bool)
	// Outage returns for how long a subgroup's group has been unavailable, or 0. It fails with errs.IO
	// if calls should no longer wait for that group.
	Outage(sub ids.Subgroup) (time.Duration, error)
	// Scheduler runs the goroutines, waits and timers of the mount. It is nil except in a simulator.
	Scheduler() *tasks.Scheduler
	// Applied returns the newest local state of a subgroup, which may lag behind other nodes.
	Applied(ctx index.Scope, sub ids.Subgroup) index.Reader
	// IsCached reports whether Applied can read the row with a key of a remote subgroup without a request.
	IsCached(sub ids.Subgroup, key []byte) bool
	// DataShard returns the subgroup that stores a file's contents.
	DataShard(ino ids.Ino) ids.Subgroup
	// DataShards returns the number of data shards. They are numbered from 1.
	DataShards() int
}

// Archive gives access to this node's copy of the history.
type Archive interface {
	// Before returns a subgroup's state just before timestamp t.
	Before(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) index.Reader
	// History calls fn with each stored value of a key, newest first, until fn returns false.
	History(ctx index.Scope, sub ids.Subgroup, key []byte, fn func(since hlc.Timestamp, value []byte, deleted bool) bool)
	// HistoryKeys calls fn with each key in [from, to) that was overwritten or deleted, in order,
	// until fn returns false.
	HistoryKeys(ctx index.Scope, sub ids.Subgroup, from, to []byte, fn func(key []byte) bool)
	// ChangedKeys calls fn with each key in [from, to) that was set or deleted in (after, until], in
	// order, until fn returns false. Call ReadAt for until first. On the mount of a subdirectory, the
	// keys must belong to one inode, which was below the root at until.
	ChangedKeys(ctx index.Scope, sub ids.Subgroup, from, to []byte, after, until hlc.Timestamp, fn func(key []byte) bool)
	// Retained returns the timestamps that retention preserves. A read at a timestamp that has been
	// discarded may return anything. Like Applied, it may lag behind other nodes.
	Retained(ctx index.Scope) retention.Retained
	// TimeOf returns the timestamp at which a version was delivered.
	TimeOf(ctx index.Scope, v ids.Version) (hlc.Timestamp, error)
}

// A Backup is a Store that has received its history in incremental uploads, called rounds. It keeps
// history that the cluster has discarded since.
//
// In a cluster, the newest state of the namespace says which timestamps are still readable. That
// rule would be wrong for a backup. For example, a backup has every minute of last month, although
// its newest state says that only one timestamp a day is left. So a backup judges each timestamp by
// the state at the end of the round that has uploaded the timestamp.
type Backup interface {
	// RulesAt returns the state of the namespace that judges a timestamp.
	RulesAt(at hlc.Timestamp) index.Reader
	// RetainedForEntry is retain.Rules.RetainedForEntry by the rules of all rounds.
	RetainedForEntry(retained retention.Retained, dir, ino ids.Ino, until hlc.Timestamp) retention.Retained
}

// RulesAt returns the rules that judge a timestamp; see Backup.
func RulesAt(ctx index.Scope, store Replica, at hlc.Timestamp) retain.Rules {
	if backup, ok := store.(Backup); ok {
		return retain.RulesOf(backup.RulesAt(at))
	}
	return retain.RulesOf(store.Applied(ctx, ids.Namespace))
}

// Space is the total and free capacity, as statfs(2) reports it.
type Space struct {
	TotalBytes, FreeBytes uint64
	UnavailableBytes      uint64 // neither used nor free: the part of a quota for which there is no room around it
	Files, FreeFiles      uint64
}
