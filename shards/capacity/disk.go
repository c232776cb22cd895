package capacity

// Disk describes the disk of one node, in bytes.
type Disk struct {
	Total     int64
	Available int64 // space for new data; negative by the amount of the node's reserve that is in use
}

// Unlimited is the disk of a node that does not measure its space.
var Unlimited = Disk{Total: 1 << 60, Available: 1 << 60}

// Ample is more than a disk takes in a second, in bytes. With that much free, one check a second is enough.
const Ample = 4 << 30

// Full reports whether the disk has no space for new data.
func (d Disk) Full() bool { return d.Available <= 0 }

// Low reports whether space is short enough to reclaim it at the cost of more I/O.
func (d Disk) Low() bool { return d.Available < d.Total/10 }

// AdmitsMissedData reports whether a returning node may store the data that it has missed.
func (d Disk) AdmitsMissedData() bool { return d.Available > -catchUpOverdraft }

// AdmitsMissedOps reports whether a returning node may store missed operations without their data.
func (d Disk) AdmitsMissedOps() bool { return d.Available > -RejoinOverdraft }

// How far, in bytes, each kind of work may draw on the reserve. New data and backfill stop at zero.
// Deletions go on for as long as the log takes them.
const (
	optionalOverdraft = 16 << 20 // renames, attribute changes, access times, locks
	catchUpOverdraft  = 32 << 20 // data that a returning node has missed
	RejoinOverdraft   = 60 << 20 // missed operations without their data: they may be deletions

	// optionalGrace is how much is logged on a full disk before optionalOverdraft applies, so that
	// optional operations do not stop at once when another process fills the disk.
	optionalGrace = 8 << 20
)

// Space describes the space of a group or a cluster, in bytes of file contents.
type Space struct {
	// Total and Free of a group are those of the member that fills up first, because one full disk
	// stops all writes. Those of several groups assume that data spreads evenly over the shards.
	Total, Free int64
	// FileFree is the free space of the emptiest group, and so what a file can grow by without striping.
	FileFree int64
}
