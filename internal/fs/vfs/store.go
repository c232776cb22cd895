package vfs

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/usage"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// Store is the mount's interface to the cluster, in production package fsstore. All methods must be
// safe for concurrent use.
//
// A subgroup is remote if this node has no replica of it. Any index.Reader of a remote subgroup,
// and the methods of Archive, may block on the network. Get is cached; Scan and Last seldom are.
// Such a read waits through its index.Scope. If the Scope or the Store gives up, the read finds no
// rows and records the error in the Scope.
type Store interface {
	Writer
	Reader
	Replica
	Archive
	Events
	Membership
	Clock

	// Leases returns the leases and intents of this node.
	Leases() Leases
	// Rights returns the rights of this node to the contents of files.
	Rights() Rights
	// Losses returns the record of the changes that may be lost, which outlasts the Store.
	Losses() *losses.Ledger
	// Space returns the capacity of the cluster as this node knows it, without blocking.
	Space() Space
	// Usage asks a replica of the namespace about the space below a directory. It waits for all groups.
	Usage(ctx context.Context, q usage.Query) (usage.Report, error)
}

// Leases is the part of a *lease.Holder that a mount uses. See lease.Holder for the methods.
type Leases interface {
	Observe(lease.Observer)
	Remaining(namespace.Claim) time.Duration
	Missed(ctx index.Scope, c namespace.Claim, parent ids.Ino)
	SmallFile(index.Scope, namespace.Claim) (data []byte, ok bool)
	Want(c namespace.Claim, keep time.Duration)
	Intend(context.Context, ...namespace.Claim) error
	Recall(context.Context, ...namespace.Claim) error
	TryIntend(...namespace.Claim) bool
	Release(...namespace.Claim)
	ReturnAll(context.Context) error
	Settle(index.Scope, namespace.Claim) (since hlc.Timestamp, _ error)
	Queue
}

// Rights is a *lease.Sharer, which documents the methods.
type Rights interface {
	Observe(lease.FileObserver)
	Open(f namespace.FileRef, reads bool) (closed func())
	Creator() uint32
	Created(*namespace.CreateResult)
	CloseAll()
	AnnouncePause()
	Remaining(namespace.FileRef, namespace.Rights) time.Duration
	AloneUntil(namespace.FileRef) hlc.Timestamp
	Congested() bool
	Tenure(namespace.FileRef) uint64
	Settle(ctx index.Scope, f namespace.FileRef, current bool) error
	SettleAll(index.Scope) error
	Cache(index.Scope, namespace.FileRef) error
	Losses() uint64
	Fetched(f namespace.FileRef, losses uint64, took time.Duration) (valid bool)
	BeforeChange(index.Scope, namespace.FileRef) error
	AfterChange(ctx index.Scope, f namespace.FileRef, resized bool) error
	AfterTruncate(index.Scope, namespace.FileRef) error
}

// Queue is the part of Leases for write-back.
type Queue interface {
	WritesBack() bool
	Queue(index.Scope, lease.Change) (_ lease.Outcome, ok bool, _ error)
	Write(ino ids.Ino, off int64, data []byte) bool
	SetTimes(ino ids.Ino, atime, mtime contents.Time) bool
	Close(ids.Ino) (reported bool)
	Draft(index.Scope) index.Reader // only if WritesBack
	QueuedAttr(ids.Ino) (_ contents.Attr, queued bool)
	AwaitCreated(context.Context, ids.Ino) error
	Drain(context.Context) error
	IsDrained() bool
}

// Writer submits operations to the replicated state machines. Operations and syncs first wait until the
// Queue has been applied, except for background operations and contents.Closed.
type Writer interface {
	// Submit copies an operation and its data, and sends them to the subgroup's group. It blocks
	// only while too much is in flight or the group is unavailable. On error, nothing was
	// submitted.
	//
	// Operations that are submitted in sequence are delivered in that order; see IsBackground for
	// the exception. If the group of a contents.Closed goes down, that report's Call fails, so that
	// later operations need not wait.
	Submit(ctx context.Context, sub ids.Subgroup, op, data []byte, opts SubmitOptions) (Call, error)
	// PrepareClone returns the Copies for a Clone of remote extents; see stripe.Writer.PrepareClone.
	PrepareClone(
		ctx context.Context, rows index.Reader, op contents.Clone, past contents.Source,
	) ([]contents.ChunkCopy, error)
	// Publish sends the corked operations, without blocking.
	Publish()
	// HasDiskSpace reports whether the group of a subgroup has disk space for new data. If not, a
	// write may still succeed, because its data can go to a chunk in another group.
	HasDiskSpace(sub ids.Subgroup) bool
	// HasRoomForChunks reports whether some group can take the data of a write whose own group is full.
	HasRoomForChunks() bool
	// NamespaceShards is like PreferredShards for single small files. It returns the data shards of
	// the namespace's group, or nil if that group should get no more than its share of files.
	NamespaceShards() []ids.Subgroup
	// PreferredShards returns, without blocking, the data shards in which new regular files should
	// be created, or nil for any shard. The caller must not modify the result.
	PreferredShards() []ids.Subgroup
	// Sync waits until everything that this mount has submitted or read, and every operation on
	// subs that has completed on any node, is durable on every replica.
	Sync(ctx context.Context, subs ...ids.Subgroup) error
	// SyncOwner waits until the operation on sub that got version v is durable, and fails if a
	// crash has undone the operation. Unlike Sync, SyncOwner needs only the group of sub.
	SyncOwner(ctx context.Context, sub ids.Subgroup, v ids.Version) error
	// SyncThen is the non-blocking form of Sync: it calls fn with the result, as Call.Then does. It
	// returns false if the caller must use Sync instead.
	SyncThen(fn func(error), subs ...ids.Subgroup) bool
}

// SubmitOptions modify Writer.Submit.
type SubmitOptions struct {
	// NoWait makes Submit fail with errs.Busy instead of blocking, and ignore its context. The Store
	// may cork the operation for a few milliseconds, so that it shares a round with later
	// operations. Publish, Sync, Call.Wait and a Submit without NoWait send a corked operation at
	// once; Call.Then does not.
	NoWait bool
	// Admitted skips the check for disk space. It is for data that the mount accepted while
	// HasDiskSpace was true.
	Admitted bool
	// Off is where a write begins in its file. For an append, an estimate will do. The Store decides by
	// Off and Buffered whether the data goes to another group than the file's; see package stripe.
	Off int64
	// Buffered says that write(2) returns before the write is delivered.
	Buffered bool
}

// Reader provides consistent reads, which may wait for other nodes.
type Reader interface {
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
	// LeaseRemaining returns the time left on the node's read lease for a subgroup. Until then, the
	// subgroup does not change on any node without an OnAcknowledge callback here. It is 0 for
	// remote subgroups.
	LeaseRemaining(sub ids.Subgroup) time.Duration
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

// Events lets the mount observe the engine.
type Events interface {
	// OnApply registers fn to be called with each operation in delivery order, after it is applied
	// and before any ReadLatest that must include it returns. fn must not block or read state, and
	// may run concurrently for different subgroups. A nil op means that anything in the subgroup
	// may have changed. Another mount's namespace.Batch is reported step by step.
	//
	// For a remote subgroup, fn gets only this mount's operations and those that changed a key that
	// the mount has read with Get from a ReadLatest or Applied reader. They may be late, and are
	// repeated or out of order if the key changes during such a read. So code that waits for a
	// change must first read the key, or fn will not hear of the change (U28).
	OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte))
	// OnAcknowledge registers fn to be called with each operation before this node acknowledges or
	// publishes it, and thus before it is visible on any node. A nil op means that anything may
	// have changed. A ReadLatest that starts after fn does includes the operation. fn must not block
	// or read state. For a remote subgroup, fn gets only this mount's operations, and ReadLatest may lack them.
	OnAcknowledge(fn func(sub ids.Subgroup, op []byte))
	// DeliverEagerly disables delayed delivery until done is called. Otherwise a remote operation
	// may be applied only after a few milliseconds or at the next ReadLatest.
	DeliverEagerly() (done func())
}

// Membership describes this node and its peers.
type Membership interface {
	// Self returns this node's ID.
	Self() ids.NodeID
	// Incarnation returns a number that increases with each start of this node.
	Incarnation() uint32
	// Members returns, in ascending order, the nodes that may have files open. It omits nodes that
	// have been absent from the views for very long. A backup has no members.
	Members() []ids.NodeID
	// Absent returns the nodes and clients that Members omits, but that may return with their files
	// still open. Call Absent after Members, so that a node that drops out between the calls is not
	// missed. The two results may overlap.
	Absent() []ids.NodeID
	// Silent reports whether a node has been absent for so long that its locks may be revoked.
	Silent(node ids.NodeID) bool
}

// Clock provides the time.
type Clock interface {
	// Physical returns the physical time for timestamps. It is ahead of Time after a clock was ahead.
	Physical() hlc.Timestamp
	// Time returns the system clock, without the jumps that the node has not followed.
	Time() time.Time
	// CheckTime fails if a clock was wrong, so that the state at timestamp t may not be the one at the
	// time that a user means by it. relative means that t was counted back from Time.
	CheckTime(t hlc.Timestamp, relative bool) error
}

// Call is the future result of a submitted operation.
type Call interface {
	// Ready reports whether Wait would return immediately.
	Ready() bool
	// Wait returns the operation's result once every member has received it. If ctx ends first the
	// error is of kind Interrupted and the operation may still happen.
	Wait(ctx context.Context) (Result, error)
	// Then calls fn once the call is ready: immediately, or later on the engine's event loop. fn
	// must not block, but may read state: if a read could block, fn runs on its own goroutine.
	Then(fn func())
}

// Result is the outcome of applying an operation.
type Result struct {
	Kind      errs.Kind // OK, or why the operation changed nothing
	Body      []byte    // the state machine's encoded result
	Timestamp hlc.Timestamp
	Version   ids.Version
}

// Space is the total and free capacity, as statfs(2) reports it.
type Space struct {
	TotalBytes, FreeBytes uint64
	UnavailableBytes      uint64 // neither used nor free: the part of a quota for which there is no room around it
	Files, FreeFiles      uint64
}
