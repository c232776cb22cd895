package control

import (
	"time"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
)

// Phase is the lifecycle state of a node.
type Phase string

// The phases, in order.
const (
	Starting Phase = "starting" // replaying the log
	Waiting  Phase = "waiting"  // no active view; see Status.Reason
	Serving  Phase = "serving"
	Stopping Phase = "stopping"
	Failed   Phase = "failed" // see Status.Reason; the process is about to end
)

// Status is the state of a node, as printed by dfs status --json. Fields are only ever added.
type Status struct {
	Health Health `json:"health"`

	Node        ids.NodeID       `json:"node"`
	Cluster     string           `json:"cluster"`
	Phase       Phase            `json:"phase"`
	PhaseSince  time.Time        `json:"phase_since,omitzero"`
	Reason      string           `json:"reason,omitempty"`
	PID         int              `json:"pid"`
	Program     string           `json:"program"` // version of the binary
	Build       dataformat.Build `json:"build"`
	Incarnation uint32           `json:"incarnation"`
	Started     time.Time        `json:"started"`
	Now         time.Time        `json:"now"`
	Clock       clock.Status     `json:"clock"`
	Mount       string           `json:"mount,omitempty"`
	Data        string           `json:"data"`
	Listen      string           `json:"listen,omitempty"`
	Links       string           `json:"links,omitempty"`       // LinksTLS or LinksPlain; empty if standalone
	Certificate *time.Time       `json:"certificate,omitempty"` // expiry of the node's certificate, if any
	Keys        *Keys            `json:"keys,omitempty"`        // nil without a certificate authority

	// Upgrade is nil while the node is starting. A client has the public part, and its own Installed.
	Upgrade   *Upgrade  `json:"upgrade,omitempty"`
	Installed Installed `json:"installed,omitzero"`

	// MountProblem says why a node that serves has no working mount at Mount, and what to do. It keeps trying.
	MountProblem string `json:"mount_problem,omitempty"`
	// MountHides says that the mount hides files on the local disk, and how to reach them.
	MountHides string `json:"mount_hides,omitempty"`
	// Limits lists the guarantees that do not hold on the mount, mostly because its kernel is old.
	Limits []Limit `json:"limits,omitempty"`

	// Reassembling says that, as far as the node knows, a recovery from disks is still collecting the disks.
	Reassembling bool `json:"reassembling,omitempty"`
	// OtherCluster says that a mounted client has no home, and that the node it tried last has another authority.
	OtherCluster bool `json:"other_cluster,omitempty"`

	Damaged []ids.Group  `json:"damaged,omitempty"` // groups whose replica on this node awaits a rebuild
	Scrub   *ScrubStatus `json:"scrub,omitempty"`   // nil while the node is starting

	View      ids.ViewID `json:"view"`
	Members   []Member   `json:"members"`
	Nodes     []Node     `json:"nodes"` // all configured nodes, in the view or not
	Subgroups []Subgroup `json:"subgroups"`
	Groups    []Group    `json:"groups"`
	Log       Log        `json:"log"`
	Retention *Retention `json:"retention,omitempty"` // nil while the node is starting
	Memory    Memory     `json:"memory"`
	Leases    Leases     `json:"leases"`
	Losses    Losses     `json:"losses,omitzero"`

	Replicas    int          `json:"replicas"`              // wanted copies of data; 0 while the node is starting
	Rebalancing *Rebalancing `json:"rebalancing,omitempty"` // nil once the layout has settled

	Backup    *Backup `json:"backup,omitempty"`    // nil unless dfs backup init has configured one
	Restoring bool    `json:"restoring,omitempty"` // dfs backup restore has begun and not finished; all files wait

	Programs           []Program `json:"programs,omitempty"`            // services and objects, by name
	ProgramsIncomplete bool      `json:"programs_incomplete,omitempty"` // a group is down, or there are too many

	Clients []Client `json:"clients,omitempty"` // the cluster's clients that are mounted or expired
	Client  *Client  `json:"client,omitempty"`  // set if this process is a client mount; Node is then 0
}

// ScrubStatus describes the scrubs of a node's running replicas, and the damage that the node has found.
type ScrubStatus struct {
	Every     time.Duration `json:"every"`             // the pause between scheduled scrubs in ns; 0 if there are none
	Finished  time.Time     `json:"finished,omitzero"` // every replica has completed a scrub since then
	Due       time.Time     `json:"due,omitzero"`      // when the next scheduled scrub begins, or the present one began
	Running   bool          `json:"running"`
	Remaining int64         `json:"remaining_bytes"` // of the logs; at most so much has to be read

	Unrepaired int `json:"unrepaired_records"`

	// These start at 0 with each incarnation.
	Corrupt  uint64 `json:"corrupt_records"`
	Repaired uint64 `json:"repaired_records"`
	Rebuilds uint64 `json:"rebuilds"` // replicas that were damaged beyond single records
}

// Leases describes the directory leases of a mount. The counters start at 0 with each incarnation.
type Leases struct {
	Held        int    `json:"held"`        // directories that the mount may cache
	Intents     int    `json:"intents"`     // directories in which it keeps others from caching, because it writes there
	Recalls     uint64 `json:"recalls"`     // leases that it has returned to a writer
	Revocations uint64 `json:"revocations"` // calls that have waited for a holder which did not answer
	Requests    uint64 `json:"requests"`    // requests of any kind that it has sent to other nodes; leases save them

	Exclusive int    `json:"exclusive"` // directories in which it may queue changes
	Queued    uint64 `json:"queued"`    // changes of names and attributes that have returned before they were applied
	Drains    uint64 `json:"drains"`    // calls that have waited for those, such as fsync
}

// Losses describes the occasions on which calls that had returned on a mount may have been lost. It covers the time
// since the mount's machine has started.
type Losses struct {
	Count  uint64    `json:"count"`
	Latest time.Time `json:"latest"` // when the mount noticed the latest loss
	Cause  string    `json:"cause"`  // of the latest loss
	Errors uint64    `json:"errors"` // calls that have failed so that their programs learn of a loss
}

// The values of Status.Links.
const (
	LinksTLS   = "tls"
	LinksPlain = "plain"
)

// Node is a configured node of the cluster.
type Node struct {
	Node        ids.NodeID `json:"node"`
	Host        string     `json:"host,omitempty"` // its host name when it last ran
	Address     string     `json:"address,omitempty"`
	MovePending bool       `json:"move_pending,omitempty"` // Address is not committed yet
	InView      bool       `json:"in_view"`                // false for all while the reporting node has no open view
	Connected   bool       `json:"connected"`              // the node itself counts as connected
	Expected    bool       `json:"expected,omitempty"`     // admitted, but not yet in the configuration
	Full        bool       `json:"full,omitempty"`         // its disk is full, so all nodes refuse new data
	Slow        string     `json:"slow,omitempty"`         // "link", "disk" or "cpu" if it is far slower than its peers
	Demoted     bool       `json:"demoted,omitempty"`      // it is slow, and a learner until it keeps up
	Lag         float64    `json:"lag_seconds"`            // how far it is behind, if it is in the view or demoted
	Transport   string     `json:"transport,omitempty"`    // "tcp" or "verbs ADAPTER", while connected
	Why         string     `json:"why,omitempty"`          // why not verbs, or why not connected

	Zone    string `json:"zone,omitempty"`
	Disks   []Disk `json:"disks,omitempty"`
	Total   int64  `json:"total_bytes"`       // size of its disks for files; 0 unless it is in the view
	Free    int64  `json:"free_bytes"`        // space for new data
	Leaving bool   `json:"leaving,omitempty"` // it leaves once its data has moved
	Lost    bool   `json:"lost,omitempty"`    // down for so long that other nodes take its replicas

	DownSince time.Time `json:"down_since,omitzero"` // when it left the view
	LostAt    time.Time `json:"lost_at,omitzero"`    // when it counts as Lost, if it stays down
	Faults    []Fault   `json:"faults,omitempty"`    // what it has found wrong with itself, while it is in the view
}

// Member is one node of the view.
type Member struct {
	Node      ids.NodeID `json:"node"`
	Address   string     `json:"address,omitempty"`
	Connected bool       `json:"connected"` // the node itself counts as connected
}

// Subgroup is one replicated state machine, the namespace or a data shard, as this node knows it.
type Subgroup struct {
	Subgroup  ids.Subgroup  `json:"subgroup"`
	Name      string        `json:"name"` // "namespace" or "data 1" and so on
	Group     ids.Group     `json:"group"`
	Replicas  []ids.NodeID  `json:"replicas"`          // members of the view that have its data
	Gaining   []ids.NodeID  `json:"gaining,omitempty"` // nodes that are copying its data
	Delivered string        `json:"delivered"`         // version of the last message delivered here, VIEW.NUMBER
	Persisted string        `json:"persisted"`         // last version that is durable on every replica
	Frontier  hlc.Timestamp `json:"frontier"`          // no earlier operation will be delivered; in Unix ns
}

// Group is a replica set with one total order. Group 0, the root, includes all nodes.
type Group struct {
	Group   ids.Group `json:"group"`
	Pending int       `json:"pending"` // local operations in flight
	Rings   []Ring    `json:"rings"`   // empty unless this node is a replica

	View    ids.ViewID   `json:"view"`    // 0 until the group has formed
	Nodes   []ids.NodeID `json:"nodes"`   // configured replicas
	Members []ids.NodeID `json:"members"` // replicas that are running and up to date
	Wanted  []ids.NodeID `json:"wanted"`  // replicas once rebalancing is done
	// Due is the number of copies that the cluster has had and the operator still wants, even if no node is
	// left to hold one. It is 0 for the root group, and from a release before 0.3.0.
	Due int `json:"due,omitempty"`

	Namespace   bool  `json:"namespace,omitempty"`   // it serves the namespace
	Shards      int   `json:"shards"`                // data shards that it serves
	Free        int64 `json:"free_bytes"`            // space for new data on its fullest running replica
	LogBytes    int64 `json:"log_bytes"`             // disk space of this node's replica
	Retired     bool  `json:"retired,omitempty"`     // it is being emptied and deleted
	Unavailable bool  `json:"unavailable,omitempty"` // no replica answered this node

	Mismatches []Mismatch `json:"mismatches,omitempty"` // by node
	ViewSince  time.Time  `json:"view_since,omitzero"`  // when this node learned of View
}

// HasFiles reports whether the group serves the namespace or a data shard.
func (g Group) HasFiles() bool { return g.Namespace || g.Shards > 0 }

// Copies returns how many current replicas the group should have. replicas is Status.Replicas. A group that is
// growing beyond that number lacks nothing.
func (g Group) Copies(replicas int) int {
	return max(g.Due, min(len(g.Wanted), max(len(g.Nodes), replicas)))
}

// LacksCopies reports whether the group has files, and fewer current replicas than Copies.
func (g Group) LacksCopies(replicas int) bool {
	return g.HasFiles() && len(g.Members) < g.Copies(replicas)
}

// Mismatch says that the state of a group's replica has differed from that of the others.
type Mismatch struct {
	Node     ids.NodeID    `json:"node"`
	At       hlc.Timestamp `json:"at"`       // when it was last seen to differ, in Unix ns
	Resolved bool          `json:"resolved"` // it has been rebuilt, and agrees with them
}

// Rebalancing is the work that remains until the layout has settled. Further moves may follow those
// that are counted.
type Rebalancing struct {
	Groups    int    `json:"groups"`    // groups whose replicas are changing
	Subgroups int    `json:"subgroups"` // subgroups that are moving or have to
	Bytes     int64  `json:"bytes"`     // their estimated size
	Moves     []Move `json:"moves,omitempty"`
	Stalled   bool   `json:"stalled,omitempty"` // all of it waits for nodes that are down

	Waiting []string `json:"waiting,omitempty"` // why, for each part of it that is not making progress
}

// Move is a transfer of subgroups between groups that is in progress.
type Move struct {
	From      ids.Group      `json:"from"`
	To        ids.Group      `json:"to"`
	Subgroups []ids.Subgroup `json:"subgroups"`
	Bytes     int64          `json:"bytes"` // estimated size
	Copied    int64          `json:"copied"`
}

// Program is a replicated service or object.
type Program struct {
	Name    string `json:"name"`
	Kind    string `json:"kind"` // "service" or "object"
	Summary string `json:"summary"`
	Copies  []Copy `json:"copies"` // by node
}

// Copy is a process that runs a service or hosts an object.
type Copy struct {
	Node   ids.NodeID `json:"node"`
	Ready  bool       `json:"ready"`  // it has the state
	Status string     `json:"status"` // in its own words

	Divergences int   `json:"divergences,omitempty"` // how often it has differed from the others since it started
	Conflict    int64 `json:"conflict,omitempty"`    // when no state last had a majority, in Unix seconds
}

// Ring is the usage of one sender's ring buffer, in bytes.
type Ring struct {
	Sender ids.NodeID `json:"sender"`
	Used   int64      `json:"used"`
	Size   int64      `json:"size"`
}

// Log is the state of the node's log on disk.
type Log struct {
	Bytes    int64  `json:"bytes"`
	Saved    int64  `json:"saved_bytes"` // how many more bytes the data would take without compression
	Segments int    `json:"segments"`
	End      uint64 `json:"end"`     // LSN after the last record
	Durable  uint64 `json:"durable"` // LSN up to which the log is synced
	Syncs    uint64 `json:"syncs"`   // of the logs, since each was opened
	Storage  string `json:"storage"` // "dax", or "file" and why not dax
	Free     int64  `json:"free"`    // bytes free in the filesystem of the data directory
	GC       *GC    `json:"sweep"`   // last run of this incarnation that freed space, or nil
}

// GC is the result of a garbage collection run.
type GC struct {
	Ended time.Time `json:"ended"`
	Freed int64     `json:"freed"` // log bytes reclaimed
	Rows  int64     `json:"rows"`  // index rows deleted
}

// Policy says how long to retain every timestamp, one per hour and one per day. JSON values are in
// nanoseconds.
type Policy struct {
	All    time.Duration `json:"all"` // 1<<63-1 means forever
	Hourly time.Duration `json:"hourly"`
	Daily  time.Duration `json:"daily"`
}

// Retention describes the retained history.
type Retention struct {
	Policy    Policy          `json:"policy"`
	From      hlc.Timestamp   `json:"from"`                // every timestamp from here on is retained
	Cuts      []hlc.Timestamp `json:"cuts,omitempty"`      // retained timestamps before From, ascending
	Snapshots []Snapshot      `json:"snapshots,omitempty"` // of the whole filesystem
	// DirSnapshots is the number of snapshots of subdirectories. Their names are not for every user to see.
	DirSnapshots int `json:"directory_snapshots,omitempty"`
}

// SnapshotCount returns the number of snapshots of all directories.
func (r *Retention) SnapshotCount() int { return len(r.Snapshots) + r.DirSnapshots }

// Snapshot is a named timestamp.
type Snapshot struct {
	Name string        `json:"name"`
	At   hlc.Timestamp `json:"at"`
}

// A Limit is a guarantee that does not hold on a mount.
type Limit struct {
	Lacks string `json:"lacks"` // the name of a feature in docs/kernels.md
	Text  string `json:"text"`  // the consequence, and what to do
}

// Memory is what the process uses, in bytes.
type Memory struct {
	Heap     int64 `json:"heap"`
	Resident int64 `json:"resident"`
	Limit    int64 `json:"limit"` // soft limit of the Go runtime

	Live       int64 `json:"live"` // the part of the heap that the latest run of the Go collector has found in use
	Goroutines int   `json:"goroutines"`
}
