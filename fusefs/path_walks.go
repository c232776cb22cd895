package fusefs

import (
	"sync"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
)

// pathWalks saves one round trip to a remote namespace for each component of a path (U31).
//
// Before the kernel looks up a name, it checks the permission to search the directory. Without
// leases it has no valid attributes, so it sends a GETATTR from the same thread and within the same
// system call. The state that the GETATTR read is therefore recent enough for the LOOKUP. The
// exception is a change by this mount in between, for which the kernel may have made the LOOKUP
// wait. The zero value is ready to use.
type pathWalks struct {
	mu    sync.Mutex
	steps [64]walkStep // by thread ID; a collision costs a read
}

// walkStep is a thread's latest GETATTR.
type walkStep struct {
	thread  uint32
	dir     *node
	state   index.Reader
	changes uint64 // vfs.FS.NameChanges before state was read
	at      time.Time
}

// maxWalkStep bounds the age of a reused state, for kernel modules that look up names without a
// permission check.
const maxWalkStep = 50 * time.Millisecond

// record remembers the state that a GETATTR has read.
func (w *pathWalks) record(thread uint32, dir *node, state index.Reader, changes uint64) {
	if thread == 0 {
		return
	}
	if index.TimestampOf(state) == hlc.Latest { // not a linearizable read; see forTraversal
		state = nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.steps[int(thread)%len(w.steps)] = walkStep{thread, dir, state, changes, time.Now()}
}

// take returns the state for a thread's LOOKUP in dir, or nil if it must be read. changes is the
// current vfs.FS.NameChanges.
func (w *pathWalks) take(thread uint32, dir *node, changes uint64) index.Reader {
	w.mu.Lock()
	defer w.mu.Unlock()
	slot := &w.steps[int(thread)%len(w.steps)]
	step := *slot
	if step.thread != thread {
		return nil
	}
	*slot = walkStep{}
	if step.dir != dir || step.changes != changes || time.Since(step.at) > maxWalkStep {
		return nil
	}
	return step.state
}
