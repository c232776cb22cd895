package mountcall

import (
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Log lists the changes to a path, or below it, newest first.
var Log = Call[LogRequest, LogReply]{Method: "log", Repeatable: true}

// LogRequest is the request of Log.
type LogRequest struct {
	Path         string
	Since, Until hlc.Timestamp // inclusive; 0 is no bound
	Limit        int           // the most events to return; 0 is no limit
	// Deleted selects the last removal of each path below a directory that does not exist now.
	Deleted bool
	// Writes makes each stored write to a file an event, instead of each version.
	Writes bool `cbor:",omitempty"`
}

// LogReply is a part of the result of Log.
type LogReply struct {
	Events []Event
	// Gaps has the intervals, in ascending order, from which events may be missing because the
	// filesystem was recovered from a replica that was out of date. Only the last part has them.
	Gaps []hlc.Gap `cbor:",omitempty"`
}

// Action is what happened to a path.
type Action string

// The values of Action.
const (
	Added    Action = "added"
	Removed  Action = "removed"
	Modified Action = "modified" // the contents changed, or another file took the name
	Renamed  Action = "renamed"
	Changed  Action = "changed" // only attributes changed
	Unknown  Action = "unknown" // the contents are lost before or after, and cannot be compared
)

// State is a file at one moment.
type State struct {
	Path     string        // relative to Mount.Dir, as it was then
	At       hlc.Timestamp // a retained moment at which Path shows this state
	Ino      ids.Ino       // the inode number that the file had in the present
	Mode     uint32        // type and permissions, as in stat(2)
	UID, GID uint32
	Size     int64  // in bytes; 0 unless it is a regular file or a symbolic link
	Mtime    int64  // in Unix nanoseconds
	Target   string `cbor:",omitempty"` // of a symbolic link
	Purged   bool   `cbor:",omitempty"` // the contents were erased by dfs purge
	Lost     bool   `cbor:",omitempty"` // they were given up with their last replica; Size and Mtime are unknown
}

// Author identifies the origin of a change.
type Author struct {
	Node ids.NodeID // the node or client mount; 0 if it was not recorded
	UID  *uint32    // the user ID on that machine; nil if it was not recorded
	// Process is the process ID on that machine. It is 0 if it was not recorded, as for a write to an existing file.
	Process uint32 `cbor:",omitempty"`
}

// AuthorOf converts a stored author.
func AuthorOf(a ids.Author) Author {
	if a.Node == 0 || a.UID == ids.UnknownUID {
		return Author{Node: a.Node, Process: a.Process}
	}
	return Author{Node: a.Node, UID: &a.UID, Process: a.Process}
}

// Event is one change to a file.
type Event struct {
	Time   hlc.Timestamp
	Action Action
	Author Author
	// Old and New are the file before and after. Old is nil for Added, New is nil for Removed, and
	// Old may be nil if that state is not retained or is closed to the caller.
	Old, New *State
}

// PathAt returns the path by which Diff and Restore find a path at a retained moment. The two differ if a
// directory on it has been renamed since.
var PathAt = Call[PathAtRequest, PathAtReply]{Method: "path-at", Repeatable: true}

// PathAtRequest is the request of PathAt.
type PathAtRequest struct {
	Path string
	At   hlc.Timestamp
}

// PathAtReply is the reply of PathAt.
type PathAtReply struct {
	Path string // "" if it did not exist
}

// Moments lists the retained moments at which something changed at or below a path.
var Moments = Call[MomentsRequest, MomentsReply]{Method: "moments", Repeatable: true}

// MomentsRequest is the request of Moments, for the interval (After, Until].
type MomentsRequest struct {
	Path         string
	After, Until hlc.Timestamp // an Until of 0 is the present
	// Writes selects the moments of stored writes, instead of those of versions. Of a file with more than
	// MaxWrites of them, the reply has an evenly spaced sample: ask again for a shorter interval.
	Writes bool `cbor:",omitempty"`
}

// MaxWrites bounds the writes to one file in a MomentsReply.
const MaxWrites = 1024

// MomentsReply is the reply of Moments.
type MomentsReply struct {
	Moments []hlc.Timestamp // ascending
	Gaps    []hlc.Gap       `cbor:",omitempty"` // as in LogReply
}
