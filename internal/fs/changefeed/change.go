package changefeed

import (
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A change is one effect of an operation. An operation on several names or files yields several
// changes with the same timestamp.
type change struct {
	Version ids.Version // 0 if the cluster has several groups
	At      hlc.Timestamp
	Node    ids.NodeID // the node or client that submitted the operation
	What    string     // as in mountcall.WatchEvent
	Ino     ids.Ino
	Dir     bool
	From    *dentry // remove, rename: the name before
	To      *dentry // create, link, rename: the name after
}

// A dentry is a name in a directory.
type dentry struct {
	parent ids.Ino
	name   string
}
