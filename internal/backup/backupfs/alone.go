package backupfs

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// self is the node that owns the locks and pins of the mount.
const self ids.NodeID = 1

// alone has the methods of a vfs.Store that are trivial for a node that has no peers and stores nothing.
type alone struct{}

func (alone) Leases() vfs.Leases       { return allLeases{} }
func (alone) Rights() vfs.Rights       { return vfs.SoleRights{} }
func (alone) Outbox() vfs.Outbox       { return noOutbox{} }
func (alone) WriteBack() vfs.WriteBack { return noWriteBack{} }

func (alone) Self() ids.NodeID       { return self }
func (alone) Incarnation() uint32    { return 1 }
func (alone) Members() []ids.NodeID  { return nil } // so the reaper changes nothing
func (alone) Absent() []ids.NodeID   { return nil }
func (alone) Silent(ids.NodeID) bool { return false }

func (alone) Colocated(ids.Subgroup) bool                   { return true }
func (alone) Locate(ids.Subgroup) (ids.Group, bool)         { return 1, true }
func (alone) Outage(ids.Subgroup) (time.Duration, error)    { return 0, nil }
func (alone) CanReadLatest(...ids.Subgroup) bool            { return true }
func (alone) ReadLeaseRemaining(ids.Subgroup) time.Duration { return time.Hour }
func (alone) OnAcknowledge(func(ids.Subgroup, []byte))      {}
func (alone) DeliverEagerly() func()                        { return func() {} }

func (alone) PrepareClone(context.Context, index.Reader, contents.Clone, contents.Source) ([]contents.ChunkCopy, error) {
	return nil, errs.ReadOnly
}

func (alone) Publish()                                                   {}
func (alone) HasDiskSpace(ids.Subgroup) bool                             { return true }
func (alone) HasRoomForChunks() bool                                     { return false }
func (alone) NamespaceShards() []ids.Subgroup                            { return nil }
func (alone) PreferredShards() []ids.Subgroup                            { return nil }
func (alone) Sync(context.Context, ...ids.Subgroup) error                { return nil }
func (alone) SyncOwner(context.Context, ids.Subgroup, ids.Version) error { return nil }
func (alone) SyncThen(func(error), ...ids.Subgroup) bool                 { return false }

// allLeases is the vfs.Leases of a mount whose files nobody changes. It has every lease, and queues nothing.
type allLeases struct{}

func (allLeases) Observe(lease.Observer)                                     {}
func (allLeases) Remaining(namespace.Claim) time.Duration                    { return time.Hour }
func (allLeases) Missed(index.Scope, namespace.Claim, ids.Ino)               {}
func (allLeases) SmallFile(index.Scope, namespace.Claim) ([]byte, bool)      { return nil, false }
func (allLeases) Want(namespace.Claim, time.Duration)                        {}
func (allLeases) Intend(context.Context, ...namespace.Claim) error           { return nil }
func (allLeases) Recall(context.Context, ...namespace.Claim) error           { return nil }
func (allLeases) TryIntend(...namespace.Claim) bool                          { return true }
func (allLeases) Release(...namespace.Claim)                                 {}
func (allLeases) ReturnAll(context.Context) error                            { return nil }
func (allLeases) Settle(index.Scope, namespace.Claim) (hlc.Timestamp, error) { return 0, nil }

func (allLeases) WritesBack() bool               { return false }
func (allLeases) Draft(index.Scope) index.Reader { return nil }
func (allLeases) Drain(context.Context) error    { return nil }
func (allLeases) IsDrained() bool                { return true }

// noOutbox is the vfs.Outbox of a mount that takes no write.
type noOutbox struct{}

func (noOutbox) Reserve(context.Context, *outbox.File, ids.Ino, uint32, int) (outbox.Reservation, error) {
	return outbox.Reservation{}, errs.ReadOnly
}

func (noOutbox) Write(context.Context, outbox.Write) (state.Call, error) { return nil, errs.ReadOnly }
func (noOutbox) MayBuffer(ids.Ino, int) bool                             { return false }
func (noOutbox) Pass(context.Context) error                              { return nil }
func (noOutbox) Deliver(context.Context) error                           { return nil }
func (noOutbox) ReportClose(ids.Ino, any)                                {}
func (noOutbox) SendCloses(context.Context)                              {}

// noWriteBack is the vfs.WriteBack of a mount that queues nothing.
type noWriteBack struct{}

func (noWriteBack) Write(ids.Ino, int64, []byte) bool                   { return false }
func (noWriteBack) SetTimes(ids.Ino, contents.Time, contents.Time) bool { return false }
func (noWriteBack) Close(ids.Ino) bool                                  { return false }
func (noWriteBack) QueuedAttr(ids.Ino) (contents.Attr, bool)            { return contents.Attr{}, false }
func (noWriteBack) AwaitCreated(context.Context, ids.Ino) error         { return nil }

func (noWriteBack) Queue(index.Scope, outbox.Step) (outbox.Outcome, bool, error) {
	return outbox.Outcome{}, false, nil
}
