package ids

import (
	"encoding/binary"
	"math"
)

// Author identifies the origin of a change to a file. The zero value means that none was recorded.
type Author struct {
	Node NodeID // the node or client whose mount made the change
	UID  uint32 // the effective user ID on that machine, or UnknownUID
	// Process is the process ID as the mount sees it, or 0 if it is unknown. Only the namespace records it,
	// so that an undelete can tell which removals one program made.
	Process uint32
}

// UnknownUID stands for a caller that the mount could not identify.
const UnknownUID = math.MaxUint32

// Append appends the node and the user ID to b, as unsigned varints.
func (a Author) Append(b []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(a.Node)), uint64(a.UID))
}
