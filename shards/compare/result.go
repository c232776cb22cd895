package compare

import (
	"fmt"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Result is the outcome of comparing the members of a view.
type Result struct {
	Version ids.Version  // the last operation of the states that were compared
	Members []ids.NodeID // ascending
	// Differing lists the members whose log or state is not that of a majority. Without a majority,
	// it lists all of them.
	Differing []ids.NodeID
}

// A Mismatch records that the state of a replica has differed from that of its peers.
type Mismatch struct {
	Node     ids.NodeID
	At       hlc.Timestamp // when it was last seen to differ
	Resolved bool          // it has agreed with a majority since
}

// StateError stops a replica whose state differs from that of its peers (G19). The index reports it
// too. The owner must discard the index and its checkpoints, which may have the same fault, and start
// the replica again.
type StateError struct {
	Version ids.Version
	Peers   []ids.NodeID
	// Replayed means that the state came from a replay of the whole log, so that another replay would
	// not help. The owner must then replace the log too.
	Replayed bool
}

// Error names the version and the peers.
func (e *StateError) Error() string {
	return fmt.Sprintf("at version %v, the state of this replica differs from that of %s",
		e.Version, ids.Names(e.Peers))
}

// Unwrap returns errs.Corrupt.
func (e *StateError) Unwrap() error { return errs.Corrupt }
