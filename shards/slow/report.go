package slow

import (
	"time"

	"dfs/internal/leaf/ids"
)

// Cause is the resource that makes a member slow.
type Cause uint8

// The causes. None is the zero value.
const (
	None Cause = iota
	Link
	Disk
	CPU
)

// String returns "link", "disk" or "cpu", and "" for any other value.
func (c Cause) String() string { return map[Cause]string{Link: "link", Disk: "disk", CPU: "cpu"}[c] }

// Rate is a throughput in bytes per second.
type Rate uint64

func rateOf(bytes uint64, took time.Duration) Rate {
	return Rate(float64(bytes) / max(took, time.Microsecond).Seconds())
}

// Member names a slow node.
type Member struct {
	Node    ids.NodeID
	Cause   Cause
	Demoted bool // the node is a learner on probation; otherwise it is still in the view
}

// A Verdict is the finding that a member is slow.
type Verdict struct {
	Node  ids.NodeID `cbor:"1,keyasint,omitempty"`
	Cause Cause      `cbor:"2,keyasint,omitempty"`
	Rate  Rate       `cbor:"3,keyasint,omitempty"` // for Link: the rate between the other members
}

// Load describes a node's disk and CPU in its last measurement window.
type Load struct {
	// Mean duration of a sync, or the age of the current one if that is greater.
	Sync time.Duration `cbor:"1,keyasint,omitempty"`
	// Time per second spent applying operations or waiting to be scheduled.
	Busy   time.Duration `cbor:"2,keyasint,omitempty"`
	Logged Rate          `cbor:"3,keyasint,omitempty"`
}

// A Report is what one node tells another about its own state and its links.
type Report struct {
	View ids.ViewID `cbor:"1,keyasint,omitempty"` // the sender's open view, or 0
	// The sender sees a symptom and asks for the receiver's reports.
	Alert bool `cbor:"2,keyasint,omitempty"`
	Load  Load `cbor:"3,keyasint,omitzero"`

	Cause   Cause         `cbor:"4,keyasint,omitempty"` // why the sender is slow, if it knows that it is
	Demoted bool          `cbor:"5,keyasint,omitempty"` // the sender is on probation
	Lag     time.Duration `cbor:"6,keyasint,omitempty"` // if Demoted: how far the sender trails the log

	Backlog uint64 `cbor:"7,keyasint,omitempty"` // see Input.Backlog
	// See Peer.Received; it counts the bytes from the receiver of the report.
	Received uint64       `cbor:"8,keyasint,omitempty"`
	Rate     Rate         `cbor:"9,keyasint,omitempty"`  // what the sender's other links reach, if there are Accused
	Accused  []ids.NodeID `cbor:"10,keyasint,omitempty"` // members to which the sender's link is slow
	Lagging  []ids.NodeID `cbor:"11,keyasint,omitempty"` // members that are late to echo the sender's heartbeats
}
