package mountcall

import (
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Watch reads the change feed for a directory. The first call has a Path, and finds the directory
// and the starting point. Each later one returns the next events, and waits up to a few seconds for
// them. It fails with errs.Stale if they are no longer retained or may be lost, and with
// errs.Unavailable if the caller should repeat it.
var Watch = Call[WatchRequest, WatchReply]{Method: "watch", Repeatable: true}

// WatchRequest is the request of Watch.
type WatchRequest struct {
	Path string  // only in the first call
	Dir  ids.Ino // in later calls: WatchReply.Dir
	// After is the cursor: the Through of the last reply. The first call starts at After, at Version
	// or, if both are 0, at the present.
	After   hlc.Timestamp
	Version ids.Version
}

// WatchReply is the reply of Watch.
type WatchReply struct {
	Dir     ids.Ino       // only in the first reply
	Newest  hlc.Timestamp // of the latest operation; only in the first reply
	Events  []WatchEvent  // those in (After, Through], in order
	Through hlc.Timestamp
}

// The values of WatchEvent.What.
const (
	WatchCreate   = "create"
	WatchLink     = "link" // one more name, or the first one of a temporary file
	WatchRemove   = "remove"
	WatchRename   = "rename"
	WatchAttrib   = "attrib"
	WatchTruncate = "truncate"
	WatchModify   = "modify"  // an application began to write
	WatchWrite    = "write"   // the writer closed the file; may be lost if its node crashes
	WatchThinned  = "thinned" // what happened in this directory is unknown: its history was discarded
)

// WatchEvent is one effect of an operation on the watched tree.
type WatchEvent struct {
	Version ids.Version // 0 if the cluster has several groups
	At      hlc.Timestamp
	Node    ids.NodeID // the node or client that submitted the operation
	What    string
	IsDir   bool
	// Names has the paths of the file, of which the caller gets one. For WatchRename it has the old
	// and the new one.
	Names []WatchName
}

// WatchName is a path in the watched tree.
type WatchName struct {
	Path []byte // relative to the watched directory, and empty for that itself
	// Dirs lists the directories whose contents the event reveals, from the watched one downward.
	Dirs []ids.Ino
}

// Restrict removes the names that are not visible, and reports whether any is left. A rename with
// one name becomes a creation or a removal.
func (e *WatchEvent) Restrict(visible func(WatchName) bool) bool {
	var shown []WatchName
	var last int
	for i, name := range e.Names {
		if visible(name) {
			shown = append(shown, name)
			last = i
		}
	}
	if e.What == WatchRename && len(shown) == 1 {
		e.What = []string{WatchRemove, WatchCreate}[min(last, 1)]
	}
	e.Names = shown
	return len(shown) > 0
}
