package filelocks

import (
	"context"
	"slices"
	"sync"

	"dfs/internal/leaf/ids"
)

// A File is what the mount keeps for a file that can be locked.
type File interface {
	// Owners returns the file's Owners, to which the caller adds nothing. Most files are never
	// locked, and may share one empty set.
	Owners() *Owners
	// MutableOwners returns the file's own Owners.
	MutableOwners() *Owners
	// Keep keeps the file, and thus its Owners, in use until release is called.
	Keep() (release func())
	// AwaitWrites waits until the writes to the file that have returned are delivered.
	AwaitWrites(ctx context.Context) error
	// Revalidate is called when a lock on the file has been granted. It returns once the kernel
	// shows what the previous holder had submitted.
	Revalidate(ctx context.Context)
}

// A Handle is what a Table keeps for one open file. The mount sets the exported fields.
type Handle struct {
	File File
	// Ino is the number under which the file is locked. For a live file, that is its inode number.
	Ino ids.Ino

	execOwner uint64 // the owner of the lock of a running program, or 0; see exec.go

	mu         sync.Mutex
	lockOwners []uint64 // owners that requested locks through this handle
}

// addLockOwner records that owner requested a lock through h.
func (h *Handle) addLockOwner(owner uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Contains(h.lockOwners, owner) {
		h.lockOwners = append(h.lockOwners, owner)
	}
}

// takeLockOwners returns and clears the owners that requested locks through h.
func (h *Handle) takeLockOwners() []uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := h.lockOwners
	h.lockOwners = nil
	return all
}

// SavedHandle is the state of a Handle, for a live upgrade.
type SavedHandle struct {
	Ino       ids.Ino
	ExecOwner uint64
	Owners    []uint64 // that have requested locks through the handle
	Latest    []uint64 // the Owners that may hold locks, and have used no other handle since
}

// Save returns the state of a handle while no request uses it.
func (h *Handle) Save() SavedHandle {
	h.mu.Lock()
	defer h.mu.Unlock()
	return SavedHandle{Ino: h.Ino, ExecOwner: h.execOwner, Owners: h.lockOwners, Latest: h.File.Owners().lastUsing(h)}
}

// RestoreHandle is the inverse of Handle.Save. h.File must be set.
func (t *Table) RestoreHandle(h *Handle, saved SavedHandle) {
	h.Ino = saved.Ino
	h.execOwner = saved.ExecOwner
	h.lockOwners = saved.Owners
	if len(saved.Latest) > 0 || saved.ExecOwner != 0 {
		t.listen()
	}
	for _, owner := range saved.Latest {
		h.File.MutableOwners().add(t.ctx, owner, h)
	}
}
