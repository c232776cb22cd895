// Package dataformat numbers the formats of all that dfs stores and sends.
//
// A format covers encodings and behaviour alike. dfs replicates operations and not their effects, so a
// replica that applied an operation by another rule would diverge from its peers. Each release
// therefore keeps the rules of earlier formats, and supports a range of formats.
//
// A cluster has one active format. Installing a release does not change the active format, so nodes of
// different releases can be mixed, and a node can go back to the earlier release. `dfs upgrade finalize`
// activates a newer format once all nodes support it (package upgrade). CONTRIBUTING.md says how to
// add a format.
package dataformat

import "fmt"

// Release is the version of dfs that this source tree builds.
const Release = "0.1.0"

// A Format is the number of a data format. A release adds at most one format.
type Format uint32

const (
	// First is the format of the first release.
	First = 35

	// Oldest is the oldest format in which this binary can run a node or a client.
	Oldest = First

	// Current is the newest format that this binary supports. A new cluster begins with it.
	Current = First

	// OldestRows is the oldest format whose rows of the index this binary understands. A backup has
	// only rows and data, so it outlasts changes to the log and the protocols.
	OldestRows = 28
)

// ClientLag is the number of formats by which a client may be older than its cluster.
const ClientLag = 2

// A Range is the formats from Oldest to Newest, inclusive. Processes exchange ranges before they know
// each other's release, so the encodings of a Range never change.
type Range struct {
	Oldest Format `json:"oldest"`
	Newest Format `json:"newest"`
}

// Supported returns the formats of this binary.
func Supported() Range { return Range{Oldest: Oldest, Newest: Current} }

// Contains reports whether f is in r.
func (r Range) Contains(f Format) bool { return r.Oldest <= f && f <= r.Newest }

// String returns "format 35" or "formats 35 to 37".
func (r Range) String() string {
	if r.Oldest == r.Newest {
		return fmt.Sprintf("format %d", r.Newest)
	}
	return fmt.Sprintf("formats %d to %d", r.Oldest, r.Newest)
}
