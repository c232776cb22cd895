package mountcall

import (
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Purge makes the contents of all regular files that have ever been at or below a path unreadable,
// and has the nodes erase them. A file that still has a name keeps what it has had since it left
// the path, so the caller first deletes the files there. Only an administrator may call it, on a writable
// mount of the whole filesystem. A dry run fails with errs.NotFound if there is no such file in history.
var Purge = Call[PurgeRequest, PurgeReply]{Method: "purge", Repeatable: true}

// PurgeRequest is the request of Purge.
type PurgeRequest struct {
	Path string
	ID   uint64 // random; calls with the same ID leave one audit record
	// WithSiblings makes a dry run plan the purge of the likely siblings too. The caller then purges each
	// sibling that is Included with a call of its own.
	WithSiblings bool
	PurgeMode
}

// PurgeMode says how much a call of Purge does.
type PurgeMode struct {
	DryRun bool // only fill in the reply
	// Sibling limits the purge to the files that have had the path itself. dfs has chosen that path by its name
	// alone, so a directory that has it, or gets it while the user reads the plan, must be left alone.
	Sibling bool
	// ReadsStrays says that the caller knows the fields of the reply that count spared files. Otherwise a purge that
	// spares any ends with an error. Release 0.2.0 refuses the field with errs.Invalid.
	ReadsStrays bool `cbor:",omitempty"`
}

// PurgeReply is the reply of Purge. Unlike in other calls, its paths are relative to the root of the
// filesystem, because they may be anywhere.
type PurgeReply struct {
	Dir      string       // the directory of the call
	Files    int          // regular files that are or have been at or below the path
	Current  int          // how many of their names exist there now
	Shared   []SharedPath // those that keep data come first
	Siblings []Sibling    // sorted by path; only in a dry run
	Omitted  int          // further elements of Shared, which did not fit

	OmittedSiblings int // likewise
	// Strays is the number of further files that may have been at the path, under names that history has lost. The
	// purge takes their versions from that time, which nobody can read.
	Strays int `cbor:",omitempty"`
	// OpenStrays is the number of such files that the purge leaves, because a program may still have them open.
	OpenStrays int `cbor:",omitempty"`
	// ShownStrays is the number of those that it leaves, because it would destroy history that other paths show.
	// LostNames has the newest paths of up to 50 of them.
	ShownStrays int      `cbor:",omitempty"`
	LostNames   []string `cbor:",omitempty"`
	// Doubt, unless it is "", says what else the purge may miss. It is a clause for the user.
	Doubt string `cbor:",omitempty"`
}

// Spared returns the number of files that may have been at the path, and that the purge leaves.
func (r PurgeReply) Spared() int { return r.OpenStrays + r.ShownStrays }

// A Sibling is a path outside a purged one whose name suggests that a program has put a copy of a purged
// file there. The purge leaves some of its contents readable, now or in history.
type Sibling struct {
	Path     string
	Kind     string // for people, such as "vim swap file"
	Exists   bool
	Included bool // in the plan; see PurgeRequest.WithSiblings
	Spared   int  `cbor:",omitempty"` // PurgeReply.Spared of its own purge, if it is Included
}

// A SharedPath is a path outside a purged one that has or had some of the same data.
type SharedPath struct {
	Path     string
	Relation Relation
	Exists   bool // the file has this path now
	Keeps    bool // data remains readable there or in its history, and so stays on the disks
	// LosesUntil is 0, or the end of the history that the path loses although the file had left the purged path
	// by then. Only history from an earlier data format is affected.
	LosesUntil hlc.Timestamp `cbor:",omitempty"`
	// Snapshots is the number of snapshots that show a purged version at this path. Snapshot is the name of one
	// of them.
	Snapshots int    `cbor:",omitempty"`
	Snapshot  string `cbor:",omitempty"`
}

// Relation says how a SharedPath came by the data.
type Relation string

// The relations.
const (
	HardLink  Relation = "hard link" // the same file had both paths at once
	OtherName Relation = "rename"    // the same file had the paths at different times
	Copy      Relation = "copy"      // another file, which shares stored data
)

// Purges returns the audit records of purges, oldest first. Only an administrator may call it, on a
// mount of the whole filesystem.
var Purges = Call[PurgesRequest, PurgesReply]{Method: "purges", Repeatable: true}

// PurgesRequest is the request of Purges.
type PurgesRequest struct {
	ID    uint64 // selects one record; 0 for all
	After uint64 // selects the records with a greater Number
}

// PurgesReply is the reply of Purges.
type PurgesReply struct {
	Dir     string // as in PurgeReply
	Records []PurgeRecord
	More    bool // call again for the records after these

	// Unchecked, unless it is "", says why PurgeRecord.Incomplete is unknown. It is a clause for the user.
	Unchecked string `cbor:",omitempty"`
}

// A PurgeRecord is the audit record of a purge, and its progress.
type PurgeRecord struct {
	Number uint64 // ascending, with gaps
	At     hlc.Timestamp
	Origin ids.NodeID // the node or client on whose mount it was run
	UID    uint32
	Path   string // relative to the root of the filesystem
	Files  uint64

	Erased  []ids.NodeID // the nodes that have erased the data from all of their replicas
	Pending []ids.NodeID // the other nodes of the cluster
	Absent  []ids.NodeID // those of Pending that are unreachable

	// Spared is PurgeReply.Spared of the purge. It is 0 before data format 37.
	Spared uint64 `cbor:",omitempty"`
	// Incomplete is true if release 0.2.0 has run the purge, and has overlooked bytes that only another purge of
	// the path erases. It is not set in the reply to a request with an ID.
	Incomplete bool `cbor:",omitempty"`
}
