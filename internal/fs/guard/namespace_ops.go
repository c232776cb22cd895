package guard

import (
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

// namespaceOp checks an operation on the namespace, and returns its replacement or nil.
func (c *check) namespaceOp(encoded []byte) ([]byte, error) {
	op, err := namespace.Decode(encoded)
	if err != nil {
		return nil, err
	}
	switch op := op.(type) {
	case locks.SetLock:
		return nil, c.setLock(op)
	case locks.TestLock:
		return nil, c.requireLockable(op.Ino)
	case locks.LockNote:
		return nil, c.lockNote(op)
	case locks.Unlock:
		return c.unlock(op)
	case locks.CancelLock:
		return nil, c.requireOwner(op.Owner.Node, op.Owner.Incarnation)
	case locks.ReleaseNode:
		if op == (locks.ReleaseNode{}) { // locks.NoOp
			return nil, nil
		}
		return nil, c.requireOwner(op.Node, op.Incarnation)
	case namespace.Waive:
		return nil, c.waive(op)
	case retain.SetPins:
		return c.setPins(op)
	case namespace.Lease:
		return c.lease(op)
	case namespace.Intend:
		return c.intend(op)
	case namespace.Share:
		return c.share(op)
	case namespace.Return:
		return nil, c.requireHolder(op.Holder)
	}
	if c.cfg.ReadOnly { // GD3
		return nil, errReadOnly
	}
	switch op := op.(type) {
	case namespace.Acquire:
		return c.acquire(op)
	case namespace.Batch:
		return c.batch(op)
	case namespace.Touch:
		op.Inodes, err = keepReachable(c, op.Inodes, func(a namespace.Access) ids.Ino { return a.Ino })
		return op.Encode(), err
	}
	return c.markConfined(op), c.change(op, encoded)
}

// markConfined returns the replacement for a confined client's operation on snapshots, and otherwise nil. The
// namespace then limits the number of the client's snapshots, and refuses changes to protected ones (GD4).
func (c *check) markConfined(op namespace.Op) []byte {
	switch op := op.(type) {
	case retain.Snapshot:
		if !c.manages(op.Dir) {
			op.Attr.Mode |= namespace.Directory.Mode() // the client may have sent no attributes
			op.Attr.ClientRoot = c.cfg.Root
			return op.Encode()
		}
	case retain.RenameSnapshot:
		op.Confined = !c.manages(op.Dir)
		if op.Confined {
			return op.Encode()
		}
	case retain.RemoveSnapshot:
		op.Confined = !c.manages(op.Dir)
		if op.Confined {
			return op.Encode()
		}
	}
	return nil
}

// manages reports whether the client may change the quota and the protected snapshots of a directory that it reaches.
func (c *check) manages(dir ids.Ino) bool { return !c.confined || c.cfg.Manager && dir != c.cfg.Root }

// change checks an operation that changes the tree, the snapshots or the settings of a directory.
func (c *check) change(op namespace.Op, encoded []byte) error {
	if !c.maySubmit(op) { // GD1
		return errForbidden
	}
	if err := c.require(op.Footprint().Inodes()...); err != nil { // GD4
		return err
	}
	return c.checkSize(encoded)
}

// maxPlainOp exceeds the length of any valid change that is not namespace.Bulky.
const maxPlainOp = 4 * namespace.MaxName

// checkSize refuses a long operation that would fail. The log would store it, and no quota would be
// charged.
func (c *check) checkSize(op []byte) error {
	if !namespace.Bulky(op) {
		if len(op) > maxPlainOp {
			return errs.NameTooLong
		}
		return nil
	}
	if !c.fresh { // Try needs a state that does not change
		return errs.Stale
	}
	if kind := namespace.Try(c.cfg.Format(), c.now.names, hlc.FromTime(c.cfg.Now()), op); kind != errs.OK {
		return kind
	}
	return nil
}

// maySubmit reports whether the client may make a kind of change. A new kind is refused until it is listed.
func (c *check) maySubmit(op namespace.Op) bool {
	switch op := op.(type) {
	case namespace.Create, namespace.Tmpfile, namespace.Link, namespace.Unlink, namespace.Rmdir, namespace.Rename,
		namespace.SetAttr, namespace.SetXattr, namespace.RemoveXattr, namespace.SetFlags,
		retain.Snapshot, retain.RenameSnapshot, retain.RemoveSnapshot:
		return true
	case retain.SetKeep:
		return !c.cfg.Tenant
	case namespace.SetExcluded:
		return !c.confined && !c.cfg.Tenant
	case namespace.SetQuota:
		return c.manages(op.Dir)
	}
	return false
}

// keepReachable removes the unreachable inodes from a batch. An honest client may name some that
// have just been deleted or moved away.
func keepReachable[T any](c *check, batch []T, inoOf func(T) ids.Ino) ([]T, error) {
	kept := slices.DeleteFunc(batch, func(item T) bool { return !c.now.reaches(inoOf(item)) })
	if len(kept) < len(batch) && !c.fresh {
		return nil, errUnreachable
	}
	return kept, nil
}

// waive checks a Waive (GD1). Every client must waive every orphan, reachable or not, and so may
// keep any of them. A Waive deletes nothing and has no result.
func (c *check) waive(op namespace.Waive) error {
	if op.Node != c.cfg.Client {
		return errForbidden
	}
	return nil
}
