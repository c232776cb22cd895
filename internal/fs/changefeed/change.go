package changefeed

import (
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A change is one effect of an operation. An operation on several names or files yields several
// changes with the same timestamp.
type change struct {
	Version  ids.Version   `json:"version"` // 0 if the cluster has several groups
	At       hlc.Timestamp `json:"at"`
	Node     ids.NodeID    `json:"node"` // the node or client that submitted the operation
	What     string        `json:"what"` // as in mountcall.WatchEvent
	Ino      ids.Ino       `json:"ino"`
	Dir      bool          `json:"dir,omitempty"`
	From     *dentry       `json:"from,omitempty"`     // remove, rename: the name before
	To       *dentry       `json:"to,omitempty"`       // create, link, rename: the name after
	Replaced ids.Ino       `json:"replaced,omitempty"` // rename: the inode that was overwritten
}

// A dentry is a name in a directory. Name need not be valid UTF-8.
type dentry struct {
	Parent ids.Ino `json:"parent"`
	Name   []byte  `json:"name"`
}
