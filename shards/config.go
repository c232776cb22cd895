package shards

import (
	"cmp"
	"log/slog"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/leaf/tasks"
	"dfs/multicast"
	"dfs/shards/arbiter"
	"dfs/shards/capacity"
	"dfs/shards/repair"
	"dfs/shards/statemachine"
	"dfs/shards/transfer"
	"dfs/versionlog"
	"dfs/views"
)

// StateMachine is the application that a Node replicates.
type StateMachine = statemachine.Machine

// Relay selects whether the receivers of a large message forward its data to each other.
type Relay = multicast.Relay

// Disk describes the disk of one node.
type Disk = capacity.Disk

// Capacity describes the space of a group or a cluster.
type Capacity = capacity.Space

// A DataRange asks for len(P) bytes at offset Off in the data of the record at LSN.
type DataRange = versionlog.DataRange

// DefaultRingBytes is the default of Config.RingBytes.
const DefaultRingBytes = 16 << 20

// Config configures a Node. The caller opens and closes the log and the index.
type Config struct {
	Self  views.Member
	Nodes []views.Peer // the configured nodes; a persisted view takes precedence

	// These must be the same on all nodes for the lifetime of the cluster.
	Machine StateMachine
	Shards  int // number of data shards, at least 1

	// Imports means that the machine imports history from elsewhere, so ReadAt accepts timestamps
	// before the first operation.
	Imports bool

	Log       Log
	Index     *index.Index
	ViewState views.PersistentState // the last value passed to SaveState
	Floor     hlc.Timestamp         // the last value passed to SaveFloor
	// Landmark is a value that an earlier run has passed to OnLandmark, or zero. The later it is, the more
	// operations G21 protects.
	Landmark landmark.Landmark
	// LogLost means that the log that went with ViewState is lost. The caller must set it on every
	// start until the node has installed a view again.
	LogLost bool
	// NoOpenFiles promises that no application has a file open on this node before it enters a
	// view.
	NoOpenFiles bool

	// SaveState must persist the view state before it returns.
	SaveState func(views.PersistentState) error
	// SaveFloor, if set, must persist a timestamp before it returns. Operations after a restart get
	// later timestamps, whatever the wall clock says. The node was in the group's current view at that
	// time. SaveFloor runs in the background, one call at a time.
	SaveFloor func(hlc.Timestamp) error
	// OnView, if set, is called on the event loop when a view is installed. It must not block.
	OnView func(views.View)
	// OnLandmark, if set, is like OnView for each new result of Node.Landmark.
	OnLandmark func(landmark.Landmark)
	// OnNodes is like OnView, but reports the configured nodes of a view that excludes this node.
	OnNodes func([]views.Peer)
	// OnStanding, if set, makes the engine arbitrated (package arbiter): a view opens only after
	// Arbitration.Confirm, its trim is logged only after ConfirmTrim, and a read lease needs all
	// members. It is called like OnView, after every change and also in between. All replicas of a
	// group must agree on whether it is set.
	OnStanding func(arbiter.Standing)
	// FirstEpoch promises that no replica has ever taken this arbitrated group over. A view with one member
	// then need not wait for the leases of an earlier epoch.
	FirstEpoch bool
	// OnAhead, if set, is called on the event loop while an open view uses a timestamp that is far
	// ahead of Physical. The owner should advance Physical to it; see clock.Clock.Reach.
	OnAhead func(hlc.Timestamp)
	// Join means that the group exists already, so that this node must not form a first view.
	Join bool
	// Recovered means that ViewState was changed by force; see views.Config.Recovered.
	Recovered bool

	Physical  func() hlc.Timestamp // the wall clock
	Monotonic func() time.Duration // the monotonic clock; default the Go runtime's
	Work      func(fn func())      // runs fn in the background; default a goroutine pool
	Scheduler *tasks.Scheduler     // is told when a read, a Sync or a request to the event loop blocks; may be nil
	Sync      func()               // schedules Log.Sync, then Node.Synced; by default Run does
	Disk      func() Disk          // must be fast and safe for concurrent use; default unlimited
	Logger    *slog.Logger

	// HoldDelivery is for tests. While it returns true for a stable operation, the node delivers
	// neither that operation nor a later one, as if a peer were slow to acknowledge. The node asks
	// again in each step, on the event loop.
	HoldDelivery func(sub ids.Subgroup, op []byte) bool

	// OtherDisks, if set, is like Disk for the further disks of the node that work. The engine only passes
	// their space on to its peers.
	OtherDisks func() map[ids.Disk]Disk
	// Isolated keeps the event loop on the goroutine of Run. Otherwise the goroutines of the links and of
	// callers run it too, which is faster, but a disk that hangs would then block the other groups with them.
	Isolated bool

	Relay     Relay // by default the faster mode is chosen by measurement
	RelayFrom int   // bytes of data that make a message large; default 128 KiB
	RingBytes int   // a power of two: the size of a ring with up to 5 members; default 16 MiB

	Heartbeat    time.Duration // longest interval between pushes of the row; default 250 ms
	SyncAfter    time.Duration // delay of a sync that no caller waits for; default 50 ms
	SuspectAfter time.Duration // failure detection timeout; default 2 s
	// LeaseFor is the duration of the read lease, counted from a heartbeat that the peers have
	// echoed. The default is a quarter of SuspectAfter, and at least two heartbeats.
	LeaseFor      time.Duration
	QuorumTimeout time.Duration // calls fail after this long without an open view; 0 means that they wait
	RepairTimeout time.Duration // limits the wait for a good copy on an absent replica; 0 means no limit
	Grace         time.Duration // how long a start waits for nodes beyond a quorum; default 1 s
	MaxSkew       time.Duration // largest difference between two nodes' clocks; default 500 ms

	// Repairs counts corruption and repairs. Engines may share it. It may be nil.
	Repairs *repair.Counters

	// KeepSlow keeps members in the view that are far slower than their peers. Status still names
	// them.
	KeepSlow bool

	// CompareEvery is the shortest interval at which the members compare their states in the
	// background; default 1 minute. It grows with the size of the state.
	CompareEvery time.Duration

	// CatchUp is how long the log keeps all operations for absent nodes; default one week. A node
	// that returns later needs a state transfer.
	CatchUp time.Duration
	// Staging is the storage into which the replica receives a state transfer.
	Staging transfer.Staging
	// Checkpoint makes a durable copy of the index, which can no longer be rebuilt from the log
	// alone once compaction drops records. install makes that copy, which has no operation after
	// upTo, replace the previous one. install is nil if no copy can be made now. Both run in the
	// background.
	Checkpoint func() (install func(upTo ids.Version) error, err error)
}

func (c Config) withDefaults() Config {
	c.RingBytes = cmp.Or(c.RingBytes, DefaultRingBytes)
	c.Heartbeat = cmp.Or(c.Heartbeat, 250*time.Millisecond)
	c.SyncAfter = cmp.Or(c.SyncAfter, 50*time.Millisecond)
	c.SuspectAfter = cmp.Or(c.SuspectAfter, 2*time.Second)
	c.LeaseFor = cmp.Or(c.LeaseFor, max(c.SuspectAfter/4, 2*c.Heartbeat))
	c.Repairs = cmp.Or(c.Repairs, new(repair.Counters))
	c.Grace = cmp.Or(c.Grace, time.Second)
	c.MaxSkew = cmp.Or(c.MaxSkew, 500*time.Millisecond)
	c.CatchUp = cmp.Or(c.CatchUp, 7*24*time.Hour)
	c.CompareEvery = cmp.Or(c.CompareEvery, time.Minute)
	if c.Monotonic == nil {
		start := time.Now()
		c.Monotonic = func() time.Duration { return time.Since(start) }
	}
	if c.OnView == nil {
		c.OnView = func(views.View) {}
	}
	if c.OnNodes == nil {
		c.OnNodes = func([]views.Peer) {}
	}
	if c.SaveFloor == nil {
		c.SaveFloor = func(hlc.Timestamp) error { return nil }
	}
	if c.Disk == nil {
		c.Disk = func() Disk { return capacity.Unlimited }
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// subgroups returns the number of subgroups: the root and the data shards.
func (c *Config) subgroups() int { return c.Shards + 1 }

// checkSubgroup fails with errs.Invalid unless sub exists.
func (c *Config) checkSubgroup(sub ids.Subgroup) error {
	if int(sub) >= c.subgroups() {
		return errs.New(errs.Invalid, "no subgroup %d", sub)
	}
	return nil
}
