package usage

import (
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A Topic selects the part of a Report that a Query asks for.
type Topic byte

// The topics. TopicRetention and TopicPreview read the whole index.
const (
	TopicTree      Topic = iota + 1 // Report.Tree
	TopicSnapshots                  // Report.Snapshots
	TopicQuotas                     // Report.Quotas
	TopicRetention                  // Report.Retention and Report.History
	TopicPreview                    // Report.Preview and Report.Tree
	TopicCharged                    // Report.Quotas, with only the Bytes of Query.Quota; for mounts, not for users
)

// A Query asks about the space below a directory.
type Query struct {
	Topic  Topic
	Caller Caller
	Root   ids.Ino // the root of the caller's mount
	Base   ids.Ino // the directory to which paths are relative, at or below Root
	Dir    ids.Ino // a current directory at or below Base

	// For TopicTree.
	Name  []byte // if not empty, only this entry of Dir is measured; it may have been deleted
	Depth int    // levels of entries below the top; negative for all
	Files bool   // list files as well as directories

	// For TopicSnapshots, which lists those of Dir.
	Above, Below bool // also those of the directories above it, or below it
	Sizes        bool // measure what they hold at and below Dir
	Protected    bool // only those that are protected; see retain.SnapshotAttr

	// For TopicPreview: the rule to set on Dir, or its removal.
	Keep   time.Duration
	Remove bool

	// For TopicCharged, which ignores Caller, Base and Dir.
	Quota ids.Quota
}

// Measures reports whether the answer takes a survey of all groups.
func (q *Query) Measures() bool {
	return q.Topic != TopicQuotas && q.Topic != TopicCharged && (q.Topic != TopicSnapshots || q.Sizes)
}

// Caller is the user behind a Query.
type Caller struct {
	Identified bool // otherwise the caller has only the rights that every user has
	UID        uint32
	Groups     []uint32
	Override   bool       // may read and search everything
	OverrideIn *ids.Reach // if set, may read and search these inodes
}

// Root is a caller that sees everything.
var Root = Caller{Identified: true, Override: true}

func (c *Caller) is(uid uint32) bool { return c.Identified && c.UID == uid }

// rights returns which of namespace.MayRead and namespace.MayExecute the caller has.
func (c *Caller) rights(p namespace.Permission) (has namespace.Right) {
	if c.OverrideIn != nil && c.OverrideIn.Has(p.UID, p.GID) {
		return mayList
	}
	for _, want := range []namespace.Right{namespace.MayRead, namespace.MayExecute} {
		if c.Override || c.Identified && p.Allows(c.UID, c.Groups, want) || !c.Identified && p.AllowsAll(want) {
			has |= want
		}
	}
	return has
}

// mayList is the rights needed to measure a directory.
const mayList = namespace.MayRead | namespace.MayExecute

// A Report answers a Query. Sizes are bytes of one replica, before compression.
type Report struct {
	Tree      *Tree
	Snapshots []Snapshot // oldest first
	Quotas    []Quota    // by path
	Retention *control.Retention
	History   *control.History // only the producers and rules that the caller may see, with relative paths
	Preview   *Preview
}

// A Tree is the space below a directory.
type Tree struct {
	Entries []Entry // the first is the top; each other one follows its parent
	Hidden  int     // current directories that the caller may not list, which are not counted
}

// An Entry is a path and the space at and below it.
type Entry struct {
	Parent    int    `json:",omitempty"` // index in Tree.Entries
	Name      []byte `json:",omitempty"`
	File      bool   `json:",omitempty"` // not a directory
	Deleted   bool   `json:",omitempty"` // exists only in history
	Live      int64  `json:",omitempty"` // data of current files, without holes
	History   int64  `json:",omitempty"` // retained data and metadata that no current file has
	Snapshots int64  `json:",omitempty"` // the part of History that snapshots show
	Saved     int64  `json:",omitempty"` // the part of Live and History that compression saves
}

// Snapshot describes a snapshot.
type Snapshot struct {
	Place
	Name      []byte
	At        hlc.Timestamp
	UID       uint32
	Exclusive int64 // history that no other snapshot shows
	Frees     int64 // the part of Exclusive that the retention policy no longer keeps
}

// A Place is the directory of a quota, a rule or a snapshot.
type Place struct {
	Path    []byte // relative to Query.Base, which is "."
	Outside bool   // the directory is above Query.Base, and has no Path
}

// String returns the path, which is ".." for any directory that is outside.
func (p Place) String() string {
	if p.Outside {
		return ".."
	}
	return string(p.Path)
}

// Quota describes the quota of a directory tree.
type Quota struct {
	Place
	ID                      ids.Quota
	Limits                  namespace.Limits
	HistoryBudget           uint64 // the effective value of Limits.History
	Bytes, Files            uint64 // used, also in the quotas inside this one
	Metadata, MetadataLimit uint64 // bytes of names, symlink targets and extended attributes
	Counting                bool   // existing files are still being counted
	Partial                 bool   // Bytes lacks the files of a group that is down
}

// Preview is what a change of a rule would discard at once. Report.Tree then has the paths that
// lose versions, with the bytes that this frees as their History.
type Preview struct {
	Files, Dirs int   // inodes that lose versions
	Frees       int64 // bytes
	Held        int64 // bytes of those versions that snapshots or other files still hold
	Spared      int   // files below the directory that have history and follow a more generous rule
}
