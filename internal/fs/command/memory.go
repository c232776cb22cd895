package command

import (
	"sync/atomic"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// The limits on the changes that calls hold in memory, at a few hundred bytes each.
const (
	maxUserItems   = 1 << 20 // of one call
	maxSharedItems = 1 << 21 // of all calls in the process
	MaxItems       = 1 << 24 // of one call by root, to which the others do not apply
)

// sharedItems is the sum of Call.items. It belongs to no mount, because one process may serve those of many users.
var sharedItems atomic.Int64

var errTooMany = hint.Add(errs.New(errs.TooLarge, "there are too many changes, or their paths are too long"),
	"name a subdirectory or a shorter interval")

// ItemBytes is the memory that counts as one change.
const ItemBytes = 256

// Hold counts a value of any size, such as a path, toward the limits of CheckItems until the call
// ends. The paths of a deep tree take memory in proportion to the square of its depth.
func (c *Call) Hold(bytes int) { c.extra.Add(int64(bytes / ItemBytes)) }

// HoldPath is Hold and CheckHeld for the path of a file that is to be copied. A manager copies for users, so its paths
// have their limit although it is root. The number of its files does not, because a quota bounds that.
func (c *Call) HoldPath(path string) error {
	c.Hold(len(path))
	if c.Manager && c.paths.Add(int64(len(path)/ItemBytes)) > maxUserItems {
		return errTooMany
	}
	return c.CheckHeld()
}

// Release takes back all that Hold has counted, for a call that starts over.
func (c *Call) Release() {
	c.extra.Store(0)
	c.paths.Store(0)
}

// CheckItems records that the call holds n changes. It fails if those are too many, or if the call
// is canceled.
func (c *Call) CheckItems(n int) error {
	c.changes.Store(int64(n))
	return c.CheckHeld()
}

// CheckHeld is CheckItems for an unchanged number of changes.
func (c *Call) CheckHeld() error {
	n := c.changes.Load() + c.extra.Load()
	root := c.Creds.Is(0) && !c.Tenant
	if n > MaxItems || n > maxUserItems && !root {
		return errTooMany
	}
	if !root && !c.setShare(n) && n > ReplyItems {
		return hint.Add(errs.New(errs.Busy, "other commands on this machine are using too much memory"),
			"try again later, or name a subdirectory or a shorter interval")
	}
	return c.Ctx.Err()
}

// setShare records that the call holds n of sharedItems, and reports whether it may.
//
// A call keeps its share for as long as its command does not read the reply. So the calls of a tenant must leave as
// much free as they take. If one pod holds all that it can, the next still gets a quarter, and a third an eighth.
func (c *Call) setShare(n int64) bool {
	growth := n - c.items.Swap(n)
	taken := c.mountItems.Add(growth)
	free := maxSharedItems - sharedItems.Add(growth)
	if c.Tenant {
		return free >= taken
	}
	return free >= 0
}

// ReplyItems is the number of changes in each part of a long reply.
const ReplyItems = 1024

// End returns the call's share of the memory. Call it when the handler has returned. It may be called again.
func (c *Call) End() { c.setShare(0) }
