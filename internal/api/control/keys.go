package control

import (
	"time"

	"dfs/internal/leaf/ids"
)

// Keys describes the cluster's certificate authority, and the progress of its replacement.
type Keys struct {
	Authority  string    `json:"authority"`      // the fingerprint of the one that this node uses
	Generation int       `json:"generation"`     // 1 for the first authority
	Since      time.Time `json:"since,omitzero"` // when the latest rotation began
	// Problem says why this node cannot get the keys of a rotation that it has missed, and what to do.
	Problem string `json:"problem,omitempty"`
	// Preparing means that a rotation has begun, and the old authority is still in force.
	Preparing bool `json:"preparing,omitempty"`
	// Nodes are those for which a rotation waits. Unless it is Preparing, they still have old keys.
	Nodes []ids.NodeID `json:"waiting_nodes,omitempty"`
	// Clients are the numbers of those that still trust an old authority. They learn of the new one when
	// they connect.
	Clients []uint32 `json:"waiting_clients,omitempty"`
}

// Unfinished reports whether a rotation waits for nodes. k may be nil.
func (k *Keys) Unfinished() bool { return k != nil && (k.Preparing || len(k.Nodes) > 0) }
