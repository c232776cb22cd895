package router

import (
	"cmp"
	"log/slog"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/leaf/tasks"
	"dfs/shards/gateway"
	"dfs/shards/group"
)

// Config configures a Router. Self, Incarnation, Shards and Send are required.
type Config struct {
	Self        ids.NodeID
	Incarnation uint32 // at least 1, and higher with each router of this node or client
	Shards      int    // number of data shards

	// MustClaim says that the node has chosen Incarnation itself. The lanes then wait for Router.Claim.
	MustClaim bool

	// Send sends a message of at most wire.MaxMessage bytes to a node, in order, or drops the message if
	// there is no link. Send owns msg, but must not modify its bytes. It must be safe for concurrent
	// use, and must neither block nor call the router.
	Send func(to ids.NodeID, msg *buffers.Ref)
	// Dial, if set, asks for a link to a node. It is called repeatedly, under the rules of Send.
	Dial func(to ids.NodeID)
	// OnFenced is called once if the router stops because its mount was fenced, or because a group
	// has lost operations that the router had seen. The error is errs.RolledBack if the group has
	// lost a landmark without the operator's consent. OnFenced must not block.
	OnFenced func(error)
	// Query answers Router.Query on a replica. It fills p, which is not zeroed, and returns the
	// number of bytes used. request comes unchecked from the network. Query may block.
	Query func(r index.Reader, readData gateway.ReadData, request, p []byte) (int, error)
	// Translator is for a node whose clients may be of an earlier release. It may be nil.
	Translator Translator
	// Fences is required on a node. A gateway finds there the fences that its group has missed
	// while the group was unavailable.
	Fences gateway.FenceRegistry
	// Seen, if set, has the landmarks that earlier routers of this node or client have seen. The
	// router checks that the groups still have those landmarks, and records newer landmarks in Seen
	// (RT11).
	Seen *landmark.Set
	// GivenUp returns when the operator last accepted a loss of durable operations, or 0. On a node
	// it is registry.Client.GivenUp. It must not block.
	GivenUp func() hlc.Timestamp

	// Formats are the data formats of this binary; default dataformat.Supported.
	Formats dataformat.Range
	// Promised returns the newest format that the node has recorded in its identity; default
	// Formats.Newest. The gateway serves no request of a newer format (RT12). Promised must not block.
	Promised func() dataformat.Format

	// Timeout makes calls and reads fail with errs.IO after their group has been unavailable for
	// this long. With 0, they wait without limit.
	Timeout time.Duration
	Logger  *slog.Logger

	// SpreadBytes is the size from which Router.Query may use another replica than the gateway; default
	// 512 KiB. Such a query takes three round trips instead of one.
	SpreadBytes int

	// A simulator sets these.
	Monotonic func() time.Duration // default the Go runtime's clock
	Scheduler *tasks.Scheduler     // starts goroutines and blocks them; nil for the Go runtime
}

func (c Config) withDefaults() Config {
	c.SpreadBytes = cmp.Or(c.SpreadBytes, 512<<10)
	c.Formats = cmp.Or(c.Formats, dataformat.Supported())
	if c.Promised == nil {
		c.Promised = func() dataformat.Format { return c.Formats.Newest }
	}
	if c.Dial == nil {
		c.Dial = func(ids.NodeID) {}
	}
	if c.OnFenced == nil {
		c.OnFenced = func(error) {}
	}
	if c.Seen == nil {
		c.Seen = landmark.NewSet()
	}
	if c.GivenUp == nil {
		c.GivenUp = func() hlc.Timestamp { return 0 }
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Monotonic == nil {
		start := time.Now()
		c.Monotonic = func() time.Duration { return time.Since(start) }
	}
	return c
}

// Routes says where the subgroups are. Routes may lag behind the groups, but must never be older
// than the previous Routes of the router.
type Routes struct {
	Owner []ids.Group                // by subgroup; nil if group.First owns all
	Nodes map[ids.Group][]ids.NodeID // the replicas of each group that exists
	Full  map[ids.Group]bool         // groups without space for new data
	Born  hlc.Timestamp              // the beginning of history, or 0 if it is not known yet
	// Fenced is the highest mount incarnation of this node or client that was fenced. Fenced must
	// be as recent as the other fields. Fence reaches only the groups that exist at that time, so a
	// router must not learn of a newer group without learning of its own fence.
	Fenced uint32
	// Undone has a value for each group. The value changes when a move to the group is reverted,
	// and the source continues without the operations that the group had accepted. A router that
	// has used the group may have seen those operations, so it stops with errs.Fenced.
	Undone map[ids.Group]uint64
}

func (t *Routes) owner(sub ids.Subgroup) ids.Group {
	if int(sub) >= len(t.Owner) {
		return group.First
	}
	return t.Owner[sub]
}
