package control

import (
	"dfs/internal/hlc"
	"dfs/internal/ids"
)

// Moment is a version and when it was.
type Moment struct {
	Version ids.Version   `json:"version"`
	At      hlc.Timestamp `json:"at"`
}

// Entries are some of a directory, by name.
type Entries struct {
	Entries []Entry `json:"entries,omitempty"`
	More    bool    `json:"more,omitempty"` // behind the last of them
}

// Entry is a name in a directory. Names are any bytes.
type Entry struct {
	Name []byte  `json:"name"`
	Ino  ids.Ino `json:"ino"`
	Dir  bool    `json:"dir,omitempty"`
}

// Changes are what was done in the whole cluster, in order.
type Changes struct {
	Changes []Change    `json:"changes,omitempty"`
	Next    ids.Version `json:"next"` // up to here; more comes after it
}

// What a Change is.
const (
	Created    = "create"
	Linked     = "link" // one more name, or the first one of a temporary file
	Removed    = "remove"
	Renamed    = "rename"
	Attributes = "attrib"
	Truncated  = "truncate"
	Modified   = "modify"  // somebody begins to write
	Written    = "write"   // who wrote has closed the file; not told if that node crashed just then
	Thinned    = "thinned" // what happened in this directory is unknown: a history budget discarded it
)

// Change is what an operation did. One that exchanges two names, or is about several files,
// is several changes with one version.
type Change struct {
	Version  ids.Version   `json:"version"`
	At       hlc.Timestamp `json:"at"`
	Node     ids.NodeID    `json:"node"` // where it was done
	What     string        `json:"what"`
	Ino      ids.Ino       `json:"ino"`
	Dir      bool          `json:"dir,omitempty"`
	From     *Place        `json:"from,omitempty"`     // Removed, Renamed: the name before
	To       *Place        `json:"to,omitempty"`       // Created, Linked, Renamed: the name after
	Replaced ids.Ino       `json:"replaced,omitempty"` // Renamed: what had that name and has it no more
}

// Place is a name in a directory.
type Place struct {
	Parent ids.Ino `json:"parent"`
	Name   []byte  `json:"name"`
}
