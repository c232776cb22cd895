package fusefs

import (
	"context"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/retention"
)

// Store is what the mount needs of the node that it runs on: the replicated state machines, their past and
// the bytes of files. Package shards has it; all methods may be called by many goroutines at once.
type Store interface {
	// Submit copies the operation into the ring and returns; it blocks only for room there or for a view.
	// Operations submitted one after the other are delivered in that order. An error means that the operation
	// was not submitted.
	Submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (Call, error)
	// SubmitOwed is Submit of data that a program was promised to be written when HasRoom said that there is room for new data: it does not
	// fail because there is none any more.
	SubmitOwed(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (Call, error)
	HasRoom() bool
	// TrySubmit is Submit where it need not block. If it returns false, nothing was submitted.
	TrySubmit(sub ids.Subgroup, op []byte, data ...[]byte) (Call, bool)
	// Sync returns when everything submitted here before is on persistent storage at every replica.
	Sync(ctx context.Context) error
	// SyncThen has fn called when Sync would return, as Call.Then does. If it returns false, Sync would fail.
	SyncThen(fn func(error)) bool
	// Now returns the newest state of a subgroup, after everything of it that was acknowledged anywhere when it was called was delivered.
	Now(ctx context.Context, sub ids.Subgroup) (index.Reader, error)
	// NowReady says that Now would not wait for any of the subgroups; none are all.
	NowReady(subs ...ids.Subgroup) bool
	// Attend has what other nodes do applied here at once until done is called; otherwise that may wait for some milliseconds, or
	// for somebody who asks for Now.
	Attend() (done func())
	// Applied returns the newest state that this node has, at once. Others may show a newer one.
	Applied(sub ids.Subgroup) index.Reader
	// Before returns the state before what was applied at t, at once.
	Before(sub ids.Subgroup, t hlc.Timestamp) index.Reader
	// At returns the state as of t. Its errors are of kind Future or BeforeBeginning where t is.
	At(ctx context.Context, sub ids.Subgroup, t hlc.Timestamp) (index.Reader, error)
	// ReadData reads from the record at lsn, starting at off of its data. It waits while nodes are away that may have it.
	ReadData(ctx context.Context, lsn uint64, off int, p []byte) error
	// History calls fn with every value that a key ever had, newest first.
	History(sub ids.Subgroup, key []byte, fn func(since hlc.Timestamp, value []byte, deleted bool) bool)
	// HistoryKeys calls fn for the keys in [from, to) that were changed or deleted, in order, until fn returns false.
	HistoryKeys(sub ids.Subgroup, from, to []byte, fn func(key []byte) bool)
	// Kept returns which moments of the past are kept. What was read as of another one since it was let go may be anything.
	Kept() retention.Kept
	// DataShard returns the subgroup that holds a file's contents.
	DataShard(ino ids.Ino) ids.Subgroup
	// TimeOf returns the moment at which a version was delivered.
	TimeOf(v ids.Version) (hlc.Timestamp, error)
	// Physical is now.
	Physical() hlc.Timestamp
	// OnApply has fn called with each operation, and when that was, in the order of delivery: when the state shows what it did, and before
	// Now answers anybody who must see it. fn must not block.
	OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte))
	// OnAcknowledge has fn called with each operation before this node acknowledges or publishes it, and so before any
	// node shows what it did; and with no operation whenever it is not known what may have changed. What Now shows after fn
	// began is with the operation. fn may hold the node up for some milliseconds.
	OnAcknowledge(fn func(sub ids.Subgroup, op []byte))
	// OnSweep has fn asked for this node's pins before discarded history is deleted here. urgent
	// means that the local disk is nearly full.
	OnSweep(fn func(urgent bool) retention.Pins)
	// Vouched returns for how long what Now shows is the present though nothing more is heard of the other nodes, but
	// for what OnAcknowledge tells.
	Vouched() time.Duration
	// Self is the node's own number, as in origin. Members are all nodes whose programs may have files open, by number: not those
	// that have been missing in the views for very long.
	Self() ids.NodeID
	Members() []ids.NodeID
	// Silent says that a node has been missing in the views for so long that others may have its locks.
	Silent(node ids.NodeID) bool
	// Incarnation tells the lives of the node apart: it is greater in each than in those before.
	Incarnation() uint32
	// DataShards is how many data shards there are: they are numbered from 1.
	DataShards() int
	// Space tells how much room there is.
	Space() Space
}

// Call is the future result of a submitted operation.
type Call interface {
	// Ready reports whether Wait would return immediately.
	Ready() bool
	// Wait returns the operation's result once every member has received it. If ctx ends first the error is of
	// kind Interrupted and the operation may still happen.
	Wait(ctx context.Context) (Result, error)
	// Then calls fn once the call is ready: immediately, or later on the engine's event loop. fn
	// must not block.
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
	FileFreeBytes         uint64 // the part of FreeBytes that any single file can use
	Files, FreeFiles      uint64
}
