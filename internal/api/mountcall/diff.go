package mountcall

import "dfs/internal/leaf/hlc"

// Diff compares a path at two retained moments.
var Diff = Call[DiffRequest, DiffReply]{Method: "diff", Repeatable: true}

// DiffRequest is the request of Diff. From may be later than To.
type DiffRequest struct {
	Path     string
	From, To hlc.Timestamp
	Followed int // see Target.Followed
}

// DiffReply is a part of the result of Diff.
type DiffReply struct {
	// FromPath and ToPath are the request's path at each moment, or "" if it did not exist. They differ
	// from it if a directory on the path has been renamed. Only the last part has them.
	FromPath, ToPath string
	Changes          []Change // in the order of their paths
	// Skipped lists the directories that were not compared, because they are closed to the caller.
	Skipped []string
	// Expired lists the paths that were not compared, because a history budget or the retention of
	// their directory has discarded one of the moments.
	Expired []string
}

// Change is a difference between two moments. Everything below an added or removed directory is
// listed too. The entries of a renamed directory are listed only if they changed themselves.
type Change struct {
	Action   Action
	Old, New *State // Old is nil for Added, and New for Removed
	// Fields names what differs: "contents", "type", "mode", "owner", "mtime", "xattrs", "flags"
	// or "links". The mtime of a directory is not compared, and links count only within the request's path.
	Fields []string `cbor:",omitempty"`
}
