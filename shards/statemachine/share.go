package statemachine

import (
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Sharer is a Machine with operations that copy references to data from another subgroup of the
// group, or from history.
//
// Replicas collect garbage independently, so such an operation is deterministic only if none can
// have collected what it reads. If the group holds subgroup 0, Share looks that up there. Otherwise
// the submitter does, and the operation is valid only for ShareWindow after that.
type Sharer interface {
	// Source returns the state that op reads. ok is false for an operation that Apply executes.
	Source(sub ids.Subgroup, op []byte) (s Source, ok bool)
	// Share is Apply for an operation that has a Source. root is the current state of subgroup 0,
	// or nil if the caller has made sure that source is retained.
	Share(f dataformat.Format, w index.Writer, at hlc.Timestamp, op []byte, source, root index.Reader) (errs.Kind, []byte)
}

// ShareWindow is how much later than Source.Checked an operation may be stamped. A replica of a
// group without subgroup 0 must not collect garbage by a state of subgroup 0 until it has applied
// all operations up to ShareWindow after that state.
const ShareWindow = 2 * time.Second

// A Source is a state of a subgroup.
type Source struct {
	Sub     ids.Subgroup
	At      hlc.Timestamp // 0 for the current state
	Checked hlc.Timestamp // subgroup 0 still retained At as of this timestamp
}

// In returns the state for an operation of tx. For a past state, tx must not have changed Sub.
func (s Source) In(tx *index.Tx, m Machine) index.Reader {
	if s.At == 0 {
		return tx.Reader(s.Sub)
	}
	return m.ReadAt(tx.Committed(), s.Sub, s.At)
}

// A Lender is a Movable that recognizes copies of the same data in different groups. A subgroup that
// moves then borrows what its destination stores already, instead of bringing it along.
type Lender interface {
	// Identify names the data that a row refers to. ok is false if the row has no data that can be shared.
	Identify(sub ids.Subgroup, key, value []byte) (id DataID, ok bool)
	// ErasureKey returns a key of subgroup 0, for a row that Identify accepts. Unless that key exists,
	// Machine.References reports the row's data.
	ErasureKey(sub ids.Subgroup, key []byte) []byte
}

// A DataID names a range of the data of one operation. Unlike a DataRef, it is the same in every log.
type DataID struct {
	Write    WriteID
	Off, Len int
	Copied   bool // the row has the data from a copy, so other subgroups may have it too
}

// A WriteID distinguishes an operation with data from all others of the cluster.
type WriteID [2]uint64

// Contains reports whether all bytes of other are among those of id.
func (id DataID) Contains(other DataID) bool {
	return id.Write == other.Write && id.Off <= other.Off && other.Off+other.Len <= id.Off+id.Len
}
