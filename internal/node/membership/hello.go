package membership

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/linux/clock"
)

// hello is the handshake message with which two nodes check that they are compatible.
type hello struct {
	// Build has the formats in which the node can still run: from the format in its identity to the newest
	// format of its binary.
	Build dataformat.Build `json:"build"`

	Cluster  string `json:"cluster"`
	Shards   int    `json:"shards"`
	Replicas int    `json:"replicas"`

	Authority   string        `json:"authority,omitempty"` // see identity.Authority.Origin
	Clock       hlc.Timestamp `json:"clock"`
	ClockReport clock.Report  `json:"clock_report,omitzero"`
	Incarnation uint32        `json:"incarnation,omitempty"` // see ND3

	Landmark landmark.Landmark `json:"landmark,omitzero"` // of the root group
	Serving  bool              `json:"serving,omitempty"` // the node is part of a quorum
}

// encode returns the wire form of h.
func (h hello) encode() []byte {
	b, err := json.Marshal(h)
	if err != nil {
		panic(fmt.Sprintf("node: encode hello: %v", err))
	}
	return b
}

func decodeHello(b []byte) (hello, error) {
	var h hello
	if err := json.Unmarshal(b, &h); err != nil || h.Build.Validate() != nil {
		return hello{}, errs.New(errs.Corrupt, "malformed handshake message")
	}
	return h, nil
}

// check fails if the peer is incompatible with this node. The error text is shown on both nodes.
func (ours hello) check(peer ids.NodeID, theirs hello, skew time.Duration) error {
	switch {
	case theirs.Build.Formats.Newest < ours.Build.Formats.Oldest:
		return errs.New(errs.NotSupported, "node %d runs %v, but the cluster needs format %d: upgrade that node",
			peer, theirs.Build, ours.Build.Formats.Oldest)
	case theirs.Build.Formats.Oldest > ours.Build.Formats.Newest:
		return errs.New(errs.NotSupported, "node %d needs data format %d: upgrade the node that runs %v",
			peer, theirs.Build.Formats.Oldest, ours.Build)
	case theirs.Cluster != ours.Cluster:
		return errs.New(errs.Invalid, "node %d belongs to cluster %q, not to %q", peer, theirs.Cluster, ours.Cluster)
	case theirs.Authority != ours.Authority:
		return errs.New(errs.Invalid, "node %d belongs to another cluster named %q", peer, theirs.Cluster)
	case theirs.Shards != ours.Shards:
		return errs.New(errs.Invalid, "node %d has %d data shards, the others have %d",
			peer, theirs.Shards, ours.Shards)
	case theirs.Replicas != ours.Replicas:
		return errs.New(errs.Invalid, "node %d has %d replicas of data, the others have %d",
			peer, theirs.Replicas, ours.Replicas)
	}
	var off *hlc.SkewError
	if err := hlc.Check(theirs.Clock, ours.Clock, skew); errors.As(err, &off) {
		d := time.Duration(off.Theirs - off.Ours)
		return errs.New(errs.Invalid, "the clock of node %d is %s, the limit is %v: set the clocks (chronyc tracking)",
			peer, formatSkew(d), skew)
	}
	return nil
}

// discountQueueing adjusts the hello of a dialing peer so that its clock does not appear to lag.
// The message may have waited in the listen queue, because the port opens before the node is ready.
// The dialer detects a real lag from the response.
func (h hello) discountQueueing(ours hello) hello {
	h.Clock = max(h.Clock, ours.Clock)
	return h
}

// expectCorrection adjusts the hello of a dialing peer to its system clock, if that is nearer and
// this node can vouch for the time. A refusal would deny the peer the response from which it learns
// to follow that clock. The dialer compares the clocks again afterwards.
func (h hello) expectCorrection(ours hello) hello {
	system := h.Clock + hlc.Timestamp(h.ClockReport.Jump)
	if ours.ClockReport.Trusted && time.Duration(system-ours.Clock).Abs() < time.Duration(h.Clock-ours.Clock).Abs() {
		h.Clock = system
	}
	return h
}

// formatSkew formats a clock offset, as in "2s ahead".
func formatSkew(d time.Duration) string {
	if d < 0 {
		return fmt.Sprintf("%v behind", (-d).Round(time.Millisecond))
	}
	return fmt.Sprintf("%v ahead", d.Round(time.Millisecond))
}
