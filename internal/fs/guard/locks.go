package guard

import (
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

const (
	// maxLockedFiles limits the files on which one client has locks, because the release of a mount's
	// locks scans those of all mounts.
	maxLockedFiles = 1 << 16
	// lockCountInterval is the number of lock requests between two counts.
	lockCountInterval = 1 << 12
)

// requireOwner fails unless the owner of a lock is this mount of the client or an earlier one.
func (c *check) requireOwner(node ids.NodeID, incarnation uint32) error {
	if node != c.cfg.Client || incarnation > c.cfg.Incarnation {
		return errForbidden
	}
	return nil
}

// requireLockable fails unless the client may use the locks under a number (GD4).
func (c *check) requireLockable(number ids.Ino) error {
	if number&locks.HistoricalLock != 0 {
		if c.confined && locks.ConfinedLock(c.cfg.Root, number) != number {
			return errForbidden
		}
		return nil
	}
	ino := number &^ locks.ExecLock
	if _, err := namespace.Stat(c.now.names, ino); err != nil {
		return errUnreachable
	}
	return c.require(ino)
}

func (c *check) setLock(op locks.SetLock) error {
	switch l := op.Lock; {
	case l.Owner.Node != c.cfg.Client || l.Owner.Incarnation != c.Mount():
		return errForbidden
	case l.Exclusive && op.Ino&(locks.HistoricalLock|locks.ExecLock) == locks.ExecLock:
		return errForbidden
	case l.Exclusive && !l.Flock && c.cfg.ReadOnly: // fcntl(2) requires a writable descriptor
		return errReadOnly
	}
	if err := c.requireLockable(op.Ino); err != nil {
		return err
	}
	if !c.takeLockCredit() {
		return errs.New(errs.NoLocks, "the client has locked %d files", maxLockedFiles)
	}
	return nil
}

// lockNote keeps a client from speaking for another mount, and from asking about files that it may not lock.
func (c *check) lockNote(op locks.LockNote) error {
	if op.From != c.cfg.Client {
		return errForbidden
	}
	return c.requireLockable(op.Ino)
}

// takeLockCredit reports whether the client may request another lock.
func (c *check) takeLockCredit() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lockCredit == 0 {
		if locks.LockedFiles(c.now.names, c.cfg.Client) >= maxLockedFiles || c.ctx.ReadErr() != nil {
			return false
		}
		c.lockCredit = lockCountInterval
	}
	c.lockCredit--
	return true
}

// unlock checks an Unlock, and returns its replacement or nil. The guard fences another holder
// itself, because a hostile client would not (GD1).
func (c *check) unlock(op locks.Unlock) ([]byte, error) {
	if op.Owner.Node == c.cfg.Client {
		return nil, c.requireOwner(op.Owner.Node, op.Owner.Incarnation)
	}
	if err := c.requireLockable(op.Ino); err != nil {
		return nil, err
	}
	owns := func(l locks.Lock) bool { return l.Owner == op.Owner }
	if !slices.ContainsFunc(locks.Held(c.now.names, op.Ino), owns) {
		if !c.fresh {
			return nil, errs.Stale
		}
		return locks.NoOp(), nil // another mount was faster
	}
	err := c.cfg.Fence(c.ctx, op.Owner.Node, op.Owner.Incarnation)
	if err != nil && errs.KindOf(err) != errs.NotPermitted {
		return nil, unavailable(err)
	}
	return nil, err
}
