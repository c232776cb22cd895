package control

import (
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Disk is one disk of a node. Disk 0 is its data directory.
type Disk struct {
	Number   ids.Disk    `json:"number"`
	Path     string      `json:"path,omitempty"`
	State    string      `json:"state"`
	Removing bool        `json:"removing,omitempty"` // it leaves once its replicas are on other disks
	Groups   []ids.Group `json:"groups,omitempty"`   // of which it has a replica
	Total    int64       `json:"total_bytes"`        // 0 unless it works
	Free     int64       `json:"free_bytes"`         // space for new data

	// These are set if it is Broken.
	Reason    string    `json:"reason,omitempty"`
	Since     time.Time `json:"since,omitzero"`
	RebuildAt time.Time `json:"rebuild_at,omitzero"` // from when other disks take its replicas
}

// The values of Disk.State. A disk that is Broken is "starting", "missing", "failed" or "hung" instead.
const (
	DiskOK      = "ok"
	DiskFull    = "full"    // it has no space for new data
	DiskSystem  = "system"  // it is a data directory that stores no files
	DiskUnknown = "unknown" // its node is down
)

// Broken reports whether the node runs, but cannot use the disk.
func (d Disk) Broken() bool { return !d.Since.IsZero() }

// DiskRequest names a disk of the node.
type DiskRequest struct {
	Disk   string `json:"disk"` // its absolute path or, for a removal, its number
	Force  bool   `json:"force,omitempty"`
	DryRun bool   `json:"dry_run,omitempty"` // only check a removal
}

// DiskRemoval describes the removal of a disk.
type DiskRemoval struct {
	Number ids.Disk `json:"number"`
	Losses []string `json:"losses,omitempty"` // a sentence for each group that loses changes or files
}

// DiskProgress says how far the removal of a disk has come.
type DiskProgress struct {
	Left     bool   `json:"left"`
	Wiped    bool   `json:"wiped,omitempty"`    // it has left, and the node has deleted its files from it
	Obstacle string `json:"obstacle,omitempty"` // why the last attempt to move some replica has failed
}

// StartOver tells the operator how to go on with a recovery from disks that has lost its quorum. The node that says so
// may have missed the end of the recovery, hence the condition.
const StartOver = "If the new data directory of a node is gone, and no node has served yet, start over, which loses " +
	"nothing: stop all nodes, move their new data directories away, run dfs node recover --disk on one machine, and " +
	"dfs join --disk on the others."

// A ReassembleRequest is the argument of Reassemble.
type ReassembleRequest struct {
	Lost   []ids.NodeID // the nodes whose disks will not return
	Commit bool         // otherwise nothing changes
	Losses []string     // with Commit: Reassembly.Losses, as the operator has seen them
}

// A Reassembly says what a recovery from disks gives up.
type Reassembly struct {
	Missing []ids.NodeID  // the nodes that it leaves out
	Losses  []string      // sentences on the changes that are known to be lost
	Notes   []string      // sentences on disks and replicas that are missing or unusable
	Since   hlc.Timestamp // unless it is 0, the missing nodes may have made changes after this time
}
