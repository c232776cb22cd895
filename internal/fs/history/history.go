package history

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Store is what a History needs of the cluster. vfs.Store documents the other methods.
type Store interface {
	state.Replica
	state.Archive
	Self() ids.NodeID
	Space() state.Space
	Physical() hlc.Timestamp
	// Time returns the system clock, without the jumps that the node has not followed.
	Time() time.Time
	// CheckTime fails if a clock was wrong, so that the state at timestamp t may not be the one at the
	// time that a user means by it. relative means that t was counted back from Time.
	CheckTime(t hlc.Timestamp, relative bool) error
	CanReadLatest(subs ...ids.Subgroup) bool
	Submit(ctx context.Context, sub ids.Subgroup, op []byte, opts state.SubmitOptions) (state.Call, error)
}

// Config describes the mount whose history is shown. All fields are required, except for Access.
type Config struct {
	Store  Store
	Reads  *state.Reader
	Root   ids.Ino // no path leads out of this directory
	Access Access
	Zone   *time.Location // of the times that have none
	Kernel Kernel
	Logger *slog.Logger
}

// Kernel answers what a request does not say about the thread that made it, and what the kernel has
// cached. Thread 0 stands for one that cannot be seen.
type Kernel interface {
	// Credentials returns a thread's credentials, which are zero if they or the mapping of its IDs are unknown.
	Credentials(thread uint32) state.Credentials
	// Process returns the process of a thread, or 0.
	Process(thread uint32) uint32
	// WorkingDir returns the path of a thread's working directory, or "".
	WorkingDir(thread uint32) string
	// EntersDirectory reports whether a thread is changing its working directory.
	EntersDirectory(thread uint32) bool
	// ReadsLink reports whether a thread wants the text of the symbolic link with this name, as
	// opposed to following it.
	ReadsLink(thread uint32, name string) bool
	// Knows reports whether the kernel holds a reference to a node.
	Knows(Node) bool
}

// History answers queries about earlier states: which timestamp a name denotes, and which versions
// a file has. It owns the pins and the caches that these need, and is safe for concurrent use.
// Whatever depends on the caller is a method of Viewer.
type History struct {
	Pins *Pins

	store  Store
	reads  *state.Reader
	root   ids.Ino
	access Access
	zone   *time.Location
	kernel Kernel
	log    *slog.Logger
	rules  *ruleTable
	names  snapshotNames
	passes sync.Map // its keys are of type pass
}

// New returns the history of a mount. The caller must pass on changes with NamespaceChanged, and call
// Pins.Run.
func New(c Config) *History {
	return &History{
		Pins:  newPins(c.Store),
		store: c.Store, reads: c.Reads, root: c.Root, access: c.Access, zone: c.Zone, kernel: c.Kernel, log: c.Logger,
		rules: &ruleTable{store: c.Store, root: c.Root},
	}
}

// NamespaceChanged drops the cached permissions. It does not block.
func (h *History) NamespaceChanged() { h.rules.changes.Add(1) }
