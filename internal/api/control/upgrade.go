package control

import (
	"slices"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/ids"
)

// Upgrade describes the releases and the data formats of a cluster, as dfs upgrade status --json prints them.
type Upgrade struct {
	Active dataformat.Format `json:"active_format"`
	// Finalizing is the format that dfs upgrade finalize has begun to activate, or 0.
	Finalizing dataformat.Format `json:"finalizing_format,omitempty"`
	// Newest is the newest format that any node supports. dfs upgrade finalize would activate it.
	Newest dataformat.Format `json:"newest_format"`

	Nodes   []NodeVersion   `json:"nodes"`
	Clients []ClientVersion `json:"clients,omitempty"` // all that are not revoked
	// Obstacles say what is in the way of dfs upgrade finalize, and what to do about each.
	Obstacles []string `json:"obstacles,omitempty"`
}

// A NodeVersion says what a node runs. For a node that is down, it says what the node ran last.
type NodeVersion struct {
	Node    ids.NodeID       `json:"node"`
	Running bool             `json:"running"`
	Build   dataformat.Build `json:"build,omitzero"` // zero if the node has not reported yet
	// Format is the data format in the node's identity. No binary without that format starts on the node.
	Format    dataformat.Format `json:"format,omitempty"`
	Installed Installed         `json:"installed,omitzero"`
}

// Installed describes the binary that a node or a client would execute after a restart. It is zero if that
// is the running binary.
type Installed struct {
	Build   dataformat.Build `json:"build,omitzero"`    // zero if the binary does not say
	Problem string           `json:"problem,omitempty"` // why the binary could not start
}

// A ClientVersion says what a client ran when it last connected.
type ClientVersion struct {
	Number uint32           `json:"client"`
	Name   string           `json:"name"`
	State  string           `json:"state"` // see Client.State
	Build  dataformat.Build `json:"build,omitzero"`
}

// Mixed reports whether the nodes run different binaries. u may be nil.
func (u *Upgrade) Mixed() bool {
	var builds []dataformat.Build
	for i := 0; u != nil && i < len(u.Nodes); i++ {
		if b := u.Nodes[i].Build; b != (dataformat.Build{}) {
			builds = append(builds, b)
		}
	}
	return len(slices.Compact(builds)) > 1
}

// Pending reports whether an upgrade has begun and is not complete. u may be nil.
func (u *Upgrade) Pending() bool { return u != nil && (u.Mixed() || u.Newest > u.Active) }

// public returns what an Overview has of u, which may be nil. The error of a binary may quote its configuration.
func (u *Upgrade) public() *Upgrade {
	if u == nil {
		return nil
	}
	public := &Upgrade{Active: u.Active, Finalizing: u.Finalizing, Newest: u.Newest, Nodes: slices.Clone(u.Nodes)}
	for i := range public.Nodes {
		public.Nodes[i].Installed.Problem = ""
	}
	return public
}

// A FormatChange is the result of FinalizeUpgrade: the active format before and afterwards.
type FormatChange struct{ From, To dataformat.Format }
