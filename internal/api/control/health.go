package control

import (
	"slices"
	"time"

	"dfs/internal/leaf/ids"
)

// A Verdict sums up the state of a cluster, as seen from one node or client.
type Verdict string

// The verdicts, from best to worst.
const (
	OK          Verdict = "ok"
	Degraded    Verdict = "degraded"    // all files can be reached, but something needs attention
	Unavailable Verdict = "unavailable" // calls on some or all files wait
)

// Health is a verdict with its reasons. Package health derives it from the rest of a Status.
type Health struct {
	Verdict  Verdict   `json:"verdict"`
	Summary  string    `json:"summary"`        // that of the first problem, or else what is there
	Since    time.Time `json:"since,omitzero"` // the earliest of the problems that have this verdict
	Problems []Problem `json:"problems"`       // the gravest first
}

// Has reports whether there is a problem of a kind.
func (h Health) Has(kind Kind) bool {
	return slices.ContainsFunc(h.Problems, func(p Problem) bool { return p.Kind == kind })
}

// A Kind is a kind of problem. Package health lists them.
type Kind string

// A Fault is something that is wrong. Kind, Node, Group and Disk identify it.
type Fault struct {
	Kind   Kind       `json:"kind"`
	Node   ids.NodeID `json:"node,omitempty"`
	Group  *ids.Group `json:"group,omitempty"`
	Disk   string     `json:"disk,omitempty"`   // a directory on Node
	Since  time.Time  `json:"since,omitzero"`   // zero if unknown; a restart of all observers resets it
	Detail string     `json:"detail,omitempty"` // an error, which may name files; not in an Overview
}

// Is reports whether f and other are the same fault, perhaps seen at different times.
func (f Fault) Is(other Fault) bool {
	sameGroup := f.Group == other.Group || f.Group != nil && other.Group != nil && *f.Group == *other.Group
	return f.Kind == other.Kind && f.Node == other.Node && f.Disk == other.Disk && sameGroup
}

// A Problem is a Fault with its meaning.
type Problem struct {
	Fault
	Verdict Verdict `json:"verdict"`
	Summary string  `json:"summary"`
	Next    string  `json:"next"` // what dfs will do, or what the operator has to
}
