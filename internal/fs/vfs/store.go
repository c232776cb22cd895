package vfs

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/rights"
	"dfs/internal/fs/state"
	"dfs/internal/fs/usage"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Store is the mount's interface to the cluster, in production package fsstore. All methods must be
// safe for concurrent use.
type Store interface {
	state.Store
	Writer
	Events
	Membership

	// Format returns the data format that this mount may use.
	Format() dataformat.Format
	// Leases returns the leases and intents of this node.
	Leases() Leases
	// Rights returns the rights of this node to the contents of files.
	Rights() Rights
	// Outbox returns the list of the changes that the mount has answered, and WriteBack its stage for bursts.
	Outbox() Outbox
	WriteBack() WriteBack
	// Losses returns the record of the changes that may be lost, which outlasts the Store.
	Losses() *losses.Ledger
	// Space returns the capacity of the cluster as this node knows it, without blocking.
	Space() state.Space
	// Usage asks a replica of the namespace about the space below a directory. It waits for all groups.
	Usage(ctx context.Context, q usage.Query) (usage.Report, error)
}

// Leases is the part of a *lease.Holder that a mount uses. See lease.Holder for the methods.
type Leases interface {
	state.Leases
	Observe(lease.Observer)
	SmallFile(index.Scope, namespace.Claim) (data []byte, ok bool)
	Want(c namespace.Claim, keep time.Duration)
	Intend(context.Context, ...namespace.Claim) error
	Recall(context.Context, ...namespace.Claim) error
	TryIntend(...namespace.Claim) bool
	Release(...namespace.Claim)
	ReturnAll(context.Context) error
}

// Rights is a *rights.Sharer, which documents the methods.
type Rights interface {
	Observe(rights.Observer)
	Open(f namespace.FileRef, reads bool) (closed func())
	Creator() uint32
	Created(*namespace.CreateResult)
	CloseAll()
	AnnouncePause()
	Remaining(namespace.FileRef, namespace.Rights) time.Duration
	AloneUntil(namespace.FileRef) hlc.Timestamp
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

// Outbox is the part of an *outbox.Outbox that a mount uses without the Writer. See there for the methods.
type Outbox interface {
	MayBuffer(ino ids.Ino, bytes int) bool
	Reserve(ctx context.Context, f *outbox.File, ino ids.Ino, process uint32, bytes int) (outbox.Reservation, error)
	Write(context.Context, outbox.Write) (state.Call, error)
	Pass(context.Context) error
	Deliver(context.Context) error
	ReportClose(ino ids.Ino, handle any)
	SendCloses(context.Context)
}

// WriteBack is an *outbox.WriteBack, which documents the methods.
type WriteBack interface {
	Queue(index.Scope, outbox.Step) (_ outbox.Outcome, ok bool, _ error)
	Write(ino ids.Ino, off int64, data []byte) bool
	SetTimes(ino ids.Ino, atime, mtime contents.Time) bool
	Close(ids.Ino) (reported bool)
	QueuedAttr(ids.Ino) (_ contents.Attr, queued bool)
	AwaitCreated(context.Context, ids.Ino) error
}

// Writer submits operations to the replicated state machines. Operations and syncs follow the entries of
// the Outbox, except for background operations.
type Writer interface {
	// Submit copies an operation, and sends it to the subgroup's group. It blocks
	// only while too much is in flight or the group is unavailable. On error, nothing was
	// submitted.
	//
	// Operations that are submitted in sequence are delivered in that order; see IsBackground for
	// the exception.
	Submit(ctx context.Context, sub ids.Subgroup, op []byte, opts state.SubmitOptions) (state.Call, error)
	// PrepareClone returns the Copies for a Clone of remote extents; see stripe.Writer.PrepareClone.
	PrepareClone(
		ctx context.Context, rows index.Reader, op contents.Clone, past contents.Source,
	) ([]contents.ChunkCopy, error)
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
