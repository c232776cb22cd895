package dataformat

import (
	"fmt"

	"dfs/internal/leaf/errs"
)

// Release is the version of dfs that this source tree builds.
const Release = "0.3.0"

// A Format is the number of a data format. A release adds at most one format.
type Format uint32

const (
	// First is the format of the first release.
	First Format = 35

	// Striping lets the bytes of a file lie in chunks in other shards.
	Striping Format = 36

	// Conditions lets an operation depend on the success of earlier operations that are still in flight.
	Conditions Format = 37

	// EndTimes records when a file has stopped using data whose rows are deleted later. It came with the
	// same release as Conditions.
	EndTimes = Conditions

	// Oldest is the oldest format in which this binary can run a node or a client.
	Oldest = First

	// Current is the newest format that this binary supports. A new cluster begins with Current.
	Current = Conditions

	// OldestRows is the oldest format whose rows of the index this binary understands. A backup has
	// only rows and data, so a backup outlasts changes to the log and the protocols.
	OldestRows Format = 28
)

// ClientLag is the number of formats by which a client may be older than its cluster.
const ClientLag = 2

// OldestClient returns the oldest format that a client may use in a cluster of format f.
func (f Format) OldestClient() Format { return max(f, First+ClientLag) - ClientLag }

// A Range is the formats from Oldest to Newest, inclusive.
type Range struct {
	Oldest Format `json:"oldest"`
	Newest Format `json:"newest"`
}

// Supported returns the formats of this binary.
func Supported() Range { return Range{Oldest: Oldest, Newest: Current} }

// Contains reports whether f is in r.
func (r Range) Contains(f Format) bool { return r.Oldest <= f && f <= r.Newest }

// Overlaps reports whether r and other have a format in common.
func (r Range) Overlaps(other Range) bool {
	return r.Oldest <= other.Newest && other.Oldest <= r.Newest
}

// String returns "format 35" or "formats 35 to 37".
func (r Range) String() string {
	if r.Oldest == r.Newest {
		return fmt.Sprintf("format %d", r.Newest)
	}
	return fmt.Sprintf("formats %d to %d", r.Oldest, r.Newest)
}

// A Versioned is an operation that not every format has, or that has such a field.
type Versioned interface {
	// Since returns the oldest format that has the operation, with the fields that are set.
	Since() Format
}

// Allows fails with errs.Invalid if op is a Versioned that format f does not have.
func (f Format) Allows(op any) error {
	if v, ok := op.(Versioned); ok && v.Since() > f {
		return errs.New(errs.Invalid, "%T needs data format %d, but format %d is active", op, v.Since(), f)
	}
	return nil
}
