package mountcall

import (
	"time"

	"dfs/internal/leaf/hlc"
)

// Restore makes a path what it was at a retained moment, or brings back what a deletion removed. The
// mount first replies with the plan, in one or more parts, and then with the progress. If other programs change
// the tree meanwhile, further changes may follow.
var Restore = Call[RestoreRequest, RestoreReply]{Method: "restore", Repeatable: true}

// RestoreRequest is the request of Restore.
type RestoreRequest struct {
	Path     string
	At       hlc.Timestamp // 0 to undelete Path or, if that is a live directory, below it
	To       string        // a path that does not exist, in a directory that does; "" for Path itself
	From     string        // the path that the file had at At, if that was not Path; not for a directory
	Followed int           // see Target.Followed
	// Partial leaves alone the paths whose history at At is discarded, lost or closed to the caller. Without it,
	// those are an error, except in a directory below Path that has a retention rule.
	Partial bool
	// Remove removes Path if it did not exist at At. Without it, that is an error.
	Remove bool
	// Since, with an At of 0, selects all removals from that moment on, instead of the last deletion.
	Since hlc.Timestamp
	// Until, with an At of 0, ignores the removals after that moment. 0 is no bound.
	Until hlc.Timestamp
	// Force changes files on which a program holds a lock. Without it, those are an error of kind errs.Busy.
	Force bool
	// Touch gives the present time to each file whose path gets other contents, so that make(1) rebuilds.
	Touch bool
	// UnchangedSince, unless it is 0, makes the restore stop with errs.Busy instead of changing a path
	// that another program has changed after that moment. The restore checks all paths first, and each
	// batch of paths again. RestoreReply.Overwritten lists the changes that arrive within a batch. A
	// dry run only sets RestoreReply.Overlap.
	UnchangedSince hlc.Timestamp `cbor:",omitempty"`
	// Spare lists subtrees of Path that a rollback leaves alone. The rollback must not have to remove or
	// to rename a directory above them.
	Spare  []string `cbor:",omitempty"`
	DryRun bool
}

// RestoreReply is the state of a Restore. The first replies may have only Expired. Each later one
// has all other fields, except for Changes and Overwritten.
type RestoreReply struct {
	At hlc.Timestamp // the moment that is restored; for an undelete, the earliest of any path
	// Deletion is what an undelete takes back. It is nil if the path went by a rename.
	Deletion *Deletion `cbor:",omitempty"`
	// Top is the highest path that changes: the target, a missing directory above it or, for an undelete in
	// a directory that exists, a path below it.
	Top string
	New bool // Top did not exist
	// Before is a moment just before the first change, or 0 if the call changes nothing.
	Before hlc.Timestamp
	// After is a moment just after the last change. Only the last reply has it.
	After hlc.Timestamp
	// Overlap is "" if no other program has changed one of the restored paths between Before (or
	// RestoreRequest.UnchangedSince) and After. Otherwise Overlap is such a path, or Top if the restore cannot
	// tell. Only the last reply counts.
	Overlap string `cbor:",omitempty"`
	// Overwritten has the work after RestoreRequest.UnchangedSince that the restore may have overwritten,
	// and that earlier replies have not listed. A restore that fails lists such work too.
	Overwritten []Work `cbor:",omitempty"`

	Changes []RestoreChange // those that earlier replies have not listed
	Bytes   int64           // of the contents to restore, without holes
	Reduced int             // files that do not get their old owner, group or mode, for lack of rights
	Split   int             // files that become copies, because a hard link leaves the path or crosses a quota
	Purged  int             // files whose old contents are purged, and whose names are left alone
	Lost    int             // the same for contents that are lost; see RestoreRequest.Partial
	Closed  int             // the same for paths that the caller may not read
	LostNow bool            // the path may have had lost files at Before, so a restore of that moment must be Partial
	Expired []string        // paths that are left alone; see RestoreRequest.Partial

	Done, Total int   // steps, about one for each name
	Copied      int64 // the part of Bytes that had to be stored again so far
}

// Work is another program's change of a path.
type Work struct {
	Path string
	At   hlc.Timestamp // a moment that shows the change; 0 if the restore could not search below Path
}

// The pauses that end a Deletion.
const (
	// ProcessPause separates the deletions of a process that runs for long, such as a file server.
	ProcessPause = hlc.Timestamp(10 * time.Minute)
	// LoopPause is the longest pause in a loop that starts a process for each file.
	LoopPause = hlc.Timestamp(time.Minute)
	// CommandPause is the least time in which a person can type another command.
	CommandPause = hlc.Timestamp(time.Second)
)

// RestoreChange is what a Restore does to one path.
type RestoreChange struct {
	Action Action // Added, Removed, Modified, Renamed or Changed
	Path   string
	From   string `cbor:",omitempty"` // the path before a rename
	Dir    bool
	At     hlc.Timestamp `cbor:",omitempty"` // the moment from which an undelete takes the path
}

// A Deletion is the set of removals that an undelete takes back.
type Deletion struct {
	First, Last hlc.Timestamp // the times of its removals
	Author      Author        // of most of them

	// The other fields count the removed paths below the target that do not come back.
	Reused       int           // those of this deletion whose names are in use again
	Earlier      int           // those of earlier deletions
	EarlierSince hlc.Timestamp // the RestoreRequest.Since that includes all of Earlier
	Others       int           // those that programs removed in the course of their work
}
