package datadir

import (
	"path/filepath"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
)

// The names of the two kinds of stateFile.
const (
	nodeStateName    = "node.state"    // in the data directory
	replicaStateName = "replica.state" // in the directory of each replica, the root group's included
)

// nodeState is what a node remembers about itself from one start to the next. If both copies are
// damaged, the node refuses to start. The node could do without the roster and the clock, but no peer
// can tell the node whether a recovery was under way.
type nodeState struct {
	Roster rosterState `cbor:"1,keyasint"`
	Clock  clock.State `cbor:"2,keyasint"`

	// GroupIncarnation is the highest incarnation of any replica that was deleted or is on another
	// disk. The successor of such a replica must exceed it (ND3).
	GroupIncarnation uint32 `cbor:"3,keyasint,omitempty"`

	// Left is when the node left its cluster. A node that has left never starts again.
	Left time.Time `cbor:"4,keyasint,omitzero"`

	// Forced lists the nodes that Recover has declared lost although a quorum remains. The node
	// removes them from the cluster once it serves.
	Forced []ids.NodeID `cbor:"5,keyasint,omitempty"`

	// Recovering lists the lost nodes while Recover changes the view state by force, which takes
	// several writes. Until Recover has finished, the node neither starts nor gives up its log.
	Recovering []ids.NodeID `cbor:"6,keyasint,omitempty"`

	// Missed is set together with Recovering, and stays until the namespace has recorded the period
	// as a gap in history. See Dir.Recovered.
	Missed *clock.Period `cbor:"7,keyasint,omitempty"`

	// Forked says that the node has halted because the history of its root group differs from the
	// history on its peers.
	Forked bool `cbor:"8,keyasint,omitempty"`

	// Reassembly is set if the directory continues the disks of a former node, until the new registry
	// describes the replicas on those disks.
	Reassembly *Reassembly `cbor:"9,keyasint,omitempty"`

	// Amended says that all survivors have amended the registry since Missed was set. See Dir.MustAmend.
	Amended bool `cbor:"10,keyasint,omitempty"`

	// GivenUp lists the nodes that Recover has removed from the view state since Missed was set. A repetition
	// of Recover may name them again.
	GivenUp []ids.NodeID `cbor:"11,keyasint,omitempty"`
}

// replicaState is what a replica remembers beside its log, its index and its view state.
type replicaState struct {
	Incarnation uint32 `cbor:"1,keyasint,omitempty"` // of the latest start (ND3)

	// The root group uses none of the following fields.
	Epoch  uint32        `cbor:"2,keyasint,omitempty"` // see package arbiter; 0 makes the replica join anew
	Rewind uint32        `cbor:"3,keyasint,omitempty"` // see Dir.SetRewind
	Since  hlc.Timestamp `cbor:"4,keyasint,omitempty"` // see Dir.SetRewind
}

// nodeFile returns the state of the node whose data directory is d.
func (d *Dir) nodeFile() stateFile[nodeState] {
	return stateFile[nodeState]{filepath.Join(d.Path, nodeStateName), d.kept}
}

// replicaFile returns the state of the replica in d.
func (d *Dir) replicaFile() stateFile[replicaState] {
	return stateFile[replicaState]{filepath.Join(d.Path, replicaStateName), d.kept}
}

// dirAt gives access to the files of a node or a replica that does not run.
func dirAt(path string) *Dir { return &Dir{Path: path} }

// LoadClock returns the state that SaveClock has stored. Before the first SaveClock it returns the
// zero state, with which the node believes the system clock.
func (d *Dir) LoadClock() (clock.State, error) {
	s, err := d.nodeFile().read()
	return s.Clock, err
}

// SaveClock durably stores the state of the node's clock.
func (d *Dir) SaveClock(c clock.State) error {
	return d.nodeFile().update(func(s *nodeState) { s.Clock = c })
}
