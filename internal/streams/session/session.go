package session

import (
	"context"

	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
)

const (
	// MaxCall is the longest request or response of Session.Call, in bytes.
	MaxCall = streams.MaxData - 4096
	// VolatileBytes is how much of a volatile stream the nodes keep for its readers, in the unit of
	// streams.Entry.Size.
	VolatileBytes = 64 << 20
)

// A Dialer opens a session. It fails with errs.Unavailable while the node is down or starting.
// handler serves the calls of other sessions, and may be nil.
type Dialer func(ctx context.Context, handler Handler) (Session, error)

// A Handler answers Session.Call. It runs on a goroutine of its own and may block until ctx ends.
// The caller receives the kind and the text of its error.
type Handler func(ctx context.Context, request []byte) ([]byte, error)

// A Session gives access to all streams, wherever they are stored. It ends when it is closed or its
// node stops or restarts, and the cluster then removes it from the streams that it has joined. The
// cluster also does so while the node is cut off, which the session sees in a later view.
//
// The methods are safe for concurrent use. They wait while the stream's group is unavailable. They
// fail with errs.Interrupted if ctx ends first, with errs.Unavailable only if the session has ended,
// and with errs.NotFound if the stream does not exist. The caller must not modify their results.
//
// An operation has a later timestamp than all that the node's mount and sessions had completed or
// read before, and survives a crash only with all that its sessions had. So the streams and the
// files at one timestamp are a consistent cut.
type Session interface {
	// Self returns the ID under which the session joins streams.
	Self() streams.MemberID
	// Done returns a channel that is closed when the session has ended.
	Done() <-chan struct{}
	// Close ends the session. It is idempotent.
	Close()

	// Submit sends an operation. Those whose Submit calls do not overlap take effect in that order.
	// It blocks only while too much is in flight, and no longer uses op and data once it returns.
	// Unless it fails, done is called once, possibly before Submit returns, and must not block. A
	// rejection, including errs.NoSpace, is an error of that kind from either. Only after
	// errs.Unavailable in done is the outcome unknown.
	Submit(ctx context.Context, op *streams.Op, data []byte, done func(streams.Result, error)) error

	// Read waits for entries after a position, and returns the next ones: at least one, and a few MiB
	// at most. Every replica of the group has received them. It fails with errs.Stale if they were
	// trimmed or are no longer in memory, or if a crash has lost the position itself.
	//
	// The entries that other nodes submitted may be some milliseconds late, which saves work. They
	// are not if eager is set, or once Head has returned them.
	Read(ctx context.Context, id streams.ID, after streams.Position, eager bool) ([]streams.Entry, error)
	// Head returns the position of the last entry, linearizably. Unless settled is 0, Head first
	// waits until no entry at or before that time can be added or lost, and fails like
	// shards.Node.ReadAt.
	Head(ctx context.Context, id streams.ID, settled hlc.Timestamp) (streams.Position, error)
	// CheckTime fails with errs.Invalid if a clock was wrong, so that the entries with timestamps up to
	// t may not be those that existed at the time t.
	CheckTime(ctx context.Context, t hlc.Timestamp) error
	// State returns the state of a stream, linearizably.
	State(ctx context.Context, id streams.ID) (streams.State, error)
	// Section returns a part of the snapshot at a time. It fails with errs.Stale if that was trimmed.
	Section(ctx context.Context, id streams.ID, snapshot hlc.Timestamp, i uint32) ([]byte, error)
	// Sync waits until a persistent stream is durable up to a position on all replicas of its group.
	// It fails with errs.Stale if a crash has lost that position. It cannot tell that for one that
	// is trimmed and that the session has not seen; streams.Confirm can.
	Sync(ctx context.Context, id streams.ID, upTo streams.Position) error
	// Local reports, for each stream, whether the node is a replica of the group that stores it.
	Local(ctx context.Context, all []streams.ID) ([]bool, error)

	// Call runs the Handler of another session, at most once. It fails with errs.Moved if that
	// session has ended or its node is unreachable, or becomes so.
	Call(ctx context.Context, to streams.MemberID, request []byte) ([]byte, error)
}
