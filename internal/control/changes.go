package control

import (
	"dfs/internal/hlc"
	"dfs/internal/ids"
)

// Position is a point in the change feed.
type Position struct {
	At hlc.Timestamp `json:"at"`
}

// Entries is one page of a directory listing, sorted by name.
type Entries struct {
	Entries []Entry `json:"entries,omitempty"`
	More    bool    `json:"more,omitempty"` // another page follows
}

// Entry is a directory entry. Name need not be valid UTF-8.
type Entry struct {
	Name []byte  `json:"name"`
	Ino  ids.Ino `json:"ino"`
	Dir  bool    `json:"dir,omitempty"`
}

// Changes is one page of the cluster's change feed, by timestamp.
type Changes struct {
	Changes []Change      `json:"changes,omitempty"`
	Through hlc.Timestamp `json:"through"` // cursor for the next Request.At
}

// The values of Change.What.
const (
	Created    = "create"
	Linked     = "link" // one more name, or the first one of a temporary file
	Removed    = "remove"
	Renamed    = "rename"
	Attributes = "attrib"
	Truncated  = "truncate"
	Modified   = "modify"  // an application began to write
	Written    = "write"   // the writer closed the file; may be lost if its node crashes
	Thinned    = "thinned" // what happened in this directory is unknown: a history budget discarded it
)

// Change is one effect of an operation. An operation on several names or files yields several
// changes with the same timestamp.
type Change struct {
	Version  ids.Version   `json:"version"` // 0 if the cluster has several groups
	At       hlc.Timestamp `json:"at"`
	Node     ids.NodeID    `json:"node"` // the node or client that submitted the operation
	What     string        `json:"what"`
	Ino      ids.Ino       `json:"ino"`
	Dir      bool          `json:"dir,omitempty"`
	From     *Dentry       `json:"from,omitempty"`     // Removed, Renamed: the name before
	To       *Dentry       `json:"to,omitempty"`       // Created, Linked, Renamed: the name after
	Replaced ids.Ino       `json:"replaced,omitempty"` // Renamed: the inode that was overwritten
}

// Dentry is a name in a directory.
type Dentry struct {
	Parent ids.Ino `json:"parent"`
	Name   []byte  `json:"name"`
}
