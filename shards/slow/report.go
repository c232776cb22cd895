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
	Node  ids.NodeID
	Cause Cause
	Rate  Rate // for Link: the rate between the other members
}

// Load describes a node's disk and CPU in its last measurement window.
type Load struct {
	Sync   time.Duration // mean duration of a sync, or the age of the current one if that is greater
	Busy   time.Duration // time per second spent applying operations or waiting to be scheduled
	Logged Rate
}

// A Report is what one node tells another about its own state and its links.
type Report struct {
	View  ids.ViewID // the sender's open view, or 0
	Alert bool       // the sender sees a symptom and asks for the receiver's reports
	Load  Load

	Cause   Cause         // why the sender is slow, if it knows that it is
	Demoted bool          // the sender is on probation
	Lag     time.Duration // if Demoted: how far the sender trails the log

	Backlog  uint64       // see Input.Backlog
	Received uint64       // see Peer.Received; it counts the bytes from the receiver of the report
	Rate     Rate         // what the sender's other links reach, if there are Accused
	Accused  []ids.NodeID // members to which the sender's link is slow
	Lagging  []ids.NodeID // members that are late to echo the sender's heartbeats
}
