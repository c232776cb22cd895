package arbiter

import (
	"slices"

	"dfs/internal/leaf/ids"
)

// Place says where a node keeps its replica of a group.
type Place struct {
	Exists bool     // the node has assigned the replica to Disk; the files need not exist yet
	Disk   ids.Disk // 0 unless Exists
	Works  bool     // Exists, and Disk is usable

	// Replacing says that the replica began empty because its disk had failed, and has not been a member
	// of a view since. Returned says that this disk works again, and still has the original.
	Replacing, Returned bool
	// Leftover says that some other working disk has a copy of the replica, which must never run as it is.
	Leftover bool
	// Overfull says that Disk has no space for the replica to run. If Returned, it is about the original's disk.
	Overfull bool
}

// DiskInput is the state of the registry and of the node's disks.
type DiskInput struct {
	Input // only the fields from the registry, and Lost
	Place Place

	// Target is the disk on which the replica should be. Receives says that it can take one.
	Target   ids.Disk
	Receives bool
}

// A DiskAction is work on the disks of a node, for its replica of one group.
type DiskAction int

// The actions. Those from Replace on discard something, or give it up. The caller must therefore first stop
// the replica, read the registry again, and take the action only if it is still the same (AR5).
const (
	// Keep leaves the replica where it is, and runs it if its disk works.
	Keep DiskAction = iota
	// Create assigns a new replica to the target.
	Create
	// Move copies the replica to the target while it runs, and then continues there.
	Move
	// Replace gives up a replica whose disk does not work or is overfull, and begins an empty one on the target.
	Replace
	// Restore gives up such a replacement, and continues with the log of the original.
	Restore
	// Forget gives up a replica that is no longer needed, and deletes its leftovers.
	Forget
)

// NextDiskAction decides where the node self keeps its replica of a group.
func NextDiskAction(self ids.NodeID, in DiskInput) DiskAction {
	r := in.Record
	p := in.Place
	wanted := slices.Contains(in.Wanted, self)
	member := slices.Contains(r.Members, self)
	needed := !in.Gone && (wanted || slices.Contains(r.Holders(), self))
	lastCopy := !in.Gone && r.View > 0 && in.MembersLost()
	// It is rebuilt rather than copied: a replica that has stopped collects no garbage, so its files may fit nowhere.
	useless := p.Overfull && !member && !lastCopy
	switch elsewhere := wanted && in.Receives && in.Target != p.Disk; {
	case !in.Known:
	case !needed && !lastCopy && !p.Works && (p.Exists || p.Leftover): // Core.Step deletes one that works
		return Forget
	case !needed:
	case !p.Exists && in.Receives:
		return Create
	case p.Returned && !member && !useless:
		return Restore
	case p.Works && elsewhere && !useless:
		return Move
	case p.Exists && elsewhere && !member && !lastCopy: // AR8
		return Replace
	}
	return Keep
}
