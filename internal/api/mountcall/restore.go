package mountcall

import "dfs/internal/leaf/hlc"

// Restore makes a path what it was at a retained moment. The mount first replies with the plan, in
// one or more parts, and then with the progress.
var Restore = Call[RestoreRequest, RestoreReply]{Method: "restore", Repeatable: true}

// RestoreRequest is the request of Restore.
type RestoreRequest struct {
	Path string
	At   hlc.Timestamp // 0 for the moment before Path was deleted
	To   string        // a path that does not exist, in a directory that does; "" for Path itself
	From string        // the path that the file had at At, if that was not Path; not for a directory
	// Partial leaves alone the paths whose history at At has been discarded. Without it, those are an
	// error, except in a directory below Path that has a retention rule.
	Partial bool
	// Remove removes Path if it did not exist at At. Without it, that is an error.
	Remove bool
	// Since, with an At of 0, selects all removals from that moment on, instead of the last deletion.
	Since hlc.Timestamp
	// Force changes files on which a program holds a lock. Without it, those are an error of kind errs.Busy.
	Force bool
	// Touch gives the present time to each file whose path gets other contents, so that make(1) rebuilds.
	Touch  bool
	DryRun bool
}

// RestoreReply is the state of a Restore. The first replies may have only Expired. Each later one
// has all other fields, except for Changes.
type RestoreReply struct {
	At hlc.Timestamp // the moment that is restored
	// Fuller is a moment shortly before At at which an undeleted directory had further entries, or 0.
	Fuller hlc.Timestamp
	// Top is the highest path that changes: the target, or a missing directory above it.
	Top string
	New bool // Top did not exist
	// Before is a moment just before the first change, or 0 if the call changes nothing.
	Before hlc.Timestamp

	Changes []RestoreChange // those that earlier replies have not listed
	Bytes   int64           // of the contents to restore, without holes
	Reduced int             // files that do not get their old owner, group or mode, for lack of rights
	Purged  int             // files whose old contents are purged, and whose names are left alone
	Lost    int             // the same for contents that are lost; see RestoreRequest.Partial
	LostNow bool            // the path had lost files at Before, so a restore of that moment must be Partial
	Expired []string        // paths that are left alone; see RestoreRequest.Partial

	Done, Total int   // steps, about one for each name
	Copied      int64 // the part of Bytes that had to be stored again so far
}

// RestoreChange is what a Restore does to one path.
type RestoreChange struct {
	Action Action // Added, Removed, Modified, Renamed or Changed
	Path   string
	From   string `cbor:",omitempty"` // the path before a rename
	Dir    bool
}
