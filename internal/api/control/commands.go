package control

import (
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
)

// A Command is a request on the control socket.
type Command[Req, Reply any] struct {
	method  rpc.Method[Req, Reply]
	timeout time.Duration // Timeout, or LongTimeout if it needs a quorum

	// Lasting means that the command changes the cluster, and may do so after its caller has given up.
	Lasting bool
}

// The commands for one node. A client mount serves only Describe, Stop and Reload of these.
var (
	// Describe returns the status.
	Describe = Command[rpc.None, *Status]{"status", Timeout, false}
	// Stop starts a clean shutdown, and returns at once.
	Stop = Command[rpc.None, rpc.None]{"stop", Timeout, false}
	// Reload executes the installed binary. It returns when the mount pauses.
	Reload = Command[rpc.None, rpc.None]{"reload", LongTimeout, false}
	// AcceptClock makes the node follow its system clock, and returns the new status.
	AcceptClock = Command[rpc.None, *Status]{"accept-clock", Timeout, false}
	// ScrubReplica verifies the next part of a replica.
	ScrubReplica = Command[ScrubRequest, *Scrub]{"scrub", LongTimeout, false}
	// CompareReplicas compares the replicas of the node's groups. The result is sorted by group.
	CompareReplicas = Command[CompareRequest, []Comparison]{"compare", LongTimeout, false}
)

// The commands for a client mount.
var (
	// Remount changes the options of the mount. Its request is the list that mount(8) has passed.
	Remount = Command[string, rpc.None]{"remount", LongTimeout, false}
	// Sync returns when all changes through the mount are durable.
	Sync = Command[rpc.None, rpc.None]{"sync", LongTimeout, false}
)

// The commands for membership.
var (
	// CreateToken returns a join token.
	CreateToken = Command[TokenRequest, NewToken]{"token", Timeout, false}
	// RemoveNode removes another node from the cluster.
	RemoveNode = Command[RemoveRequest, rpc.None]{"remove", LongTimeout, true}
	// Leave decommissions and stops this node. It returns true if data is still moving, and the caller
	// then repeats it.
	Leave = Command[LeaveRequest, bool]{"leave", LongTimeout, true}
	// PredictLosses is a dry run of RemoveNode or Leave. It returns sentences on the groups that would
	// lose changes or are down.
	PredictLosses = Command[LossesRequest, []string]{"losses", LongTimeout, false}
	// Reassemble lets a recovery from disks go on without some of them, or only says what that would lose.
	Reassemble = Command[ReassembleRequest, Reassembly]{"reassemble", LongTimeout, true}
	// MoveNode changes the address of a node.
	MoveNode = Command[MoveRequest, MoveReply]{"move", LongTimeout, true}
	// RotateKeys replaces the certificate authority and the keys of the nodes. Its argument lists the nodes
	// that may be down.
	RotateKeys = Command[[]ids.NodeID, *Keys]{"rotate-keys", LongTimeout, true}
	// TrustAuthority makes a node that has missed a rotation follow the authority with a fingerprint.
	TrustAuthority = Command[identity.Fingerprint, rpc.None]{"trust-authority", Timeout, false}
	// DescribeUpgrade returns the releases of the nodes and clients.
	DescribeUpgrade = Command[rpc.None, *Upgrade]{"upgrade-status", Timeout, false}
	// FinalizeUpgrade activates the newest data format that the nodes support.
	FinalizeUpgrade = Command[rpc.None, FormatChange]{"finalize-upgrade", LongTimeout, true}
	// SetReplicas sets the number of copies of data.
	SetReplicas = Command[ReplicasRequest, ReplicasReply]{"replicas", LongTimeout, true}
)

// The commands for the disks of this node.
var (
	// AddDisk adds a disk, and returns its number.
	AddDisk = Command[DiskRequest, ids.Disk]{"add-disk", LongTimeout, false}
	// RemoveDisk begins the removal of a disk.
	RemoveDisk = Command[DiskRequest, DiskRemoval]{"remove-disk", LongTimeout, false}
	// DiskLeft reports whether the removal of a disk is complete.
	DiskLeft = Command[ids.Disk, DiskProgress]{"disk-left", LongTimeout, false}
)

// The commands for clients and tokens.
var (
	// CreateClientToken returns a client token.
	CreateClientToken = Command[ClientTokenRequest, NewToken]{"client-token", LongTimeout, false}
	// ListTokens returns the tokens of both kinds.
	ListTokens = Command[rpc.None, []Token]{"tokens", LongTimeout, false}
	// RevokeToken revokes a token, given itself or a prefix of its ID.
	RevokeToken = Command[string, Token]{"revoke-token", LongTimeout, true}
	// ListClients returns the clients.
	ListClients = Command[rpc.None, []Client]{"clients", LongTimeout, false}
	// RevokeClient revokes the client with an ID.
	RevokeClient = Command[ids.NodeID, rpc.None]{"revoke-client", LongTimeout, true}
)

// The commands for history.
var (
	// SetRetention changes the retention policy and the history budget of the cluster.
	SetRetention = Command[RetentionRequest, RetentionReply]{"retain", LongTimeout, true}
	// MeasureHistory returns the space that history takes.
	MeasureHistory = Command[rpc.None, *History]{"history", LongTimeout, false}
)

// TokenRequest is the argument of CreateToken.
type TokenRequest struct {
	Lifetime time.Duration
	Replace  ids.NodeID // the ID that the new node takes over, or 0
}

// ClientTokenRequest is the argument of CreateClientToken.
type ClientTokenRequest struct {
	Lifetime time.Duration
	ReadOnly bool
	Path     string   // the directory that confines the client, relative to the root of the filesystem
	Objects  []string // see clientlink.Grant; excludes Path
	// Issuer asks for a token that admits no client itself, but issues and withdraws the tokens of clients at or
	// below Path, any number of times. It excludes ReadOnly and Objects.
	Issuer bool
}

// NewToken is a token with its secret.
type NewToken struct {
	Token    string
	Unlisted bool // there is no quorum, so ListTokens lacks it until it is used
}

// RemoveRequest is the argument of RemoveNode.
type RemoveRequest struct {
	Node  ids.NodeID
	Force bool // even if the node is running or its data is needed
}

// LeaveRequest is the argument of Leave.
type LeaveRequest struct {
	Force bool // without waiting for the data to move
}

// LossesRequest is the argument of PredictLosses.
type LossesRequest struct {
	Node    ids.NodeID // 0 for Leave
	Force   bool
	Replace bool // Node is to be replaced, not removed
}

// MoveRequest is the argument of MoveNode.
type MoveRequest struct {
	Node    ids.NodeID
	Address string
}

// MoveReply is the result of MoveNode.
type MoveReply struct {
	Pending   bool       // there is no quorum; the node commits the change later
	Displaced ids.NodeID // another node that still has the address, or 0
}

// ReplicasRequest is the argument of SetReplicas.
type ReplicasRequest struct {
	Count   int
	Force   bool // even if the data will not fit
	Consent Consent
}

// ReplicasReply is the result of SetReplicas.
type ReplicasReply struct {
	Decision
	Old int // the count without the change
}

// CompareRequest is the argument of CompareReplicas.
type CompareRequest struct {
	Skip []ids.Group // groups to leave out
}

// ScrubRequest is the argument of ScrubReplica.
type ScrubRequest struct {
	Group ids.Group
	Part  int    // the log, the index or the checkpoint
	From  uint64 // where to start in Part
	Again bool   // the caller is waiting for a rebuild
	Fast  bool   `cbor:",omitempty"` // do not give way to writers
}

// Comparison is the result of comparing the logs and the states of a group's replicas.
type Comparison struct {
	Group ids.Group
	// Running means that there is no result yet. The caller repeats the request, and lists the groups
	// that it no longer needs in CompareRequest.Skip.
	Running bool
	Error   string // why the replicas could not be compared

	Version   string       // of the states, VIEW.NUMBER
	Members   []ids.NodeID // the replicas that were compared
	Absent    []ids.NodeID // those that are down or catching up
	Differing []ids.NodeID // all members if there is no majority
}

// Scrub is the result of verifying part of a replica.
type Scrub struct {
	Groups   []ids.Group // of which the node has or should have a replica, ascending
	Part     int         // for the next ScrubRequest.Part
	Next     uint64      // for the next ScrubRequest.From
	End      uint64      // where Next ends in this part, or 0 if it is unknown
	Done     bool        // the end of the replica was reached
	Records  int64
	Bytes    int64
	Repaired int64
	Damaged  []string // describes each corruption that was not repaired
	// Rewritten holds the paths of small files that the node has repaired from its memory.
	Rewritten []string
	// Rebuild is set if the replica is being replaced. The caller waits, and starts over.
	Rebuild *Rebuild
}

// Rebuild describes a replica that is damaged or incomplete.
type Rebuild struct {
	Reason   string
	Progress int64  // changes while the rebuild advances
	Stuck    bool   // waiting will not help
	Starting bool   // the replica does not run yet, but nothing is known to be wrong
	Hint     string // what to do if the rebuild does not finish
}
