package shards

import (
	"slices"

	"dfs/internal/leaf/ids"
)

// Disk describes the disk of one node, in bytes.
type Disk struct {
	Total     int64
	Available int64 // space for new data; negative by the amount of the node's reserve that is in use
}

// unlimited is the disk of a node without Config.Disk.
var unlimited = Disk{Total: 1 << 60, Available: 1 << 60}

// Full reports whether the disk has no space for new data.
func (d Disk) Full() bool { return d.Available <= 0 }

// Low reports whether space is short enough to reclaim it at the cost of more I/O.
func (d Disk) Low() bool { return d.Available < d.Total/10 }

// How far, in bytes, each kind of work may draw on the reserve. New data and backfill stop at zero.
// Deletions go on for as long as the log takes them.
const (
	optionalOverdraft = 16 << 20 // renames, attribute changes, access times, locks
	catchUpOverdraft  = 32 << 20 // data that a returning node has missed
	rejoinOverdraft   = 60 << 20 // missed operations without their data: they may be deletions

	// optionalGrace is how much is logged on a full disk before optionalOverdraft applies, so that
	// optional operations do not stop at once when another process fills the disk.
	optionalGrace = 8 << 20
)

// Capacity describes the space of the cluster, in bytes of file contents.
type Capacity struct {
	// Total and Free of a group are those of the member that fills up first, because one full disk
	// stops all writes. Those of several groups assume that data spreads evenly over the shards.
	Total, Free int64
	// FileFree is what a single file can grow by, whichever group stores it.
	FileFree int64
}

// Capacity returns the space of the cluster according to the members of the last view. It does not
// block, and lags by at most a heartbeat.
func (n *Node) Capacity() Capacity { return n.disks.summary.Load().Capacity }

// Disks returns the latest disk report of each member of the last view that has sent one. It does
// not block. The caller must not modify the result.
func (n *Node) Disks() map[ids.NodeID]Disk { return n.disks.summary.Load().disks }

// HasDiskSpace reports whether all members have space for new data.
func (n *Node) HasDiskSpace() bool { return n.disks.hasSpace() }

// Stranded reports whether a node is known to have a full disk and no open files, and to be outside
// the view. Removed files must not be kept for such a node: it may need their space to rejoin.
func (n *Node) Stranded(node ids.NodeID) bool {
	return slices.Contains(n.disks.summary.Load().stranded, node)
}

// diskSummary combines the disk reports of a view's members.
type diskSummary struct {
	Capacity
	exhausted bool  // some member requires optional operations to be refused
	window    int64 // bytes that each member may have in flight without overfilling a disk
	stranded  []ids.NodeID
	disks     map[ids.NodeID]Disk
}

func sumDisks(members []ids.NodeID, reports diskReports) *diskSummary {
	sum := &diskSummary{
		Capacity: Capacity{Total: unlimited.Total, Free: unlimited.Available},
		disks:    make(map[ids.NodeID]Disk, len(members)),
	}
	for _, node := range members {
		r, ok := reports[node]
		if !ok {
			continue
		}
		sum.disks[node] = Disk{Total: r.Total, Available: r.Available}
		sum.Total, sum.Free = min(sum.Total, max(r.Total, 0)), min(sum.Free, max(r.Available, 0))
		sum.exhausted = sum.exhausted || r.Exhausted
	}
	sum.FileFree = sum.Free
	sum.window = sum.FileFree / int64(2*len(members)) // half, because reports lag
	return sum
}
