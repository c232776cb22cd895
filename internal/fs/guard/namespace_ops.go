package guard

import (
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// namespaceOp checks an operation on the namespace, and returns its replacement or nil.
func (c *check) namespaceOp(encoded []byte) ([]byte, error) {
	op, err := namespace.Decode(encoded)
	if err != nil {
		return nil, err
	}
	switch op := op.(type) {
	case namespace.SetLock:
		return nil, c.setLock(op)
	case namespace.TestLock:
		return nil, c.requireLockable(op.Ino)
	case namespace.Unlock:
		return c.unlock(op)
	case namespace.CancelLock:
		return nil, c.requireOwner(op.Owner.Node, op.Owner.Incarnation)
	case namespace.ReleaseNode:
		if op == (namespace.ReleaseNode{}) { // namespace.NoOp
			return nil, nil
		}
		return nil, c.requireOwner(op.Node, op.Incarnation)
	case namespace.Release:
		return c.release(op)
	case namespace.SetPins:
		return nil, c.requireOwner(op.Node, c.cfg.Incarnation)
	}
	if c.cfg.ReadOnly { // GD3
		return nil, errReadOnly
	}
	if op, ok := op.(namespace.Touch); ok {
		op.Inodes, err = keepReachable(c, op.Inodes, func(a namespace.Access) ids.Ino { return a.Ino })
		return op.Encode(), err
	}
	return nil, c.change(op, encoded)
}

// change checks an operation that changes the tree, the snapshots or the settings of a directory.
func (c *check) change(op namespace.Op, encoded []byte) error {
	inos := operands(op)
	if inos == nil && (c.confined || !changesWhole(op)) { // GD1
		return errForbidden
	}
	if err := c.require(inos...); err != nil { // GD4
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
	if kind := namespace.Try(c.now.names, hlc.FromTime(c.cfg.Now()), op); kind != errs.OK {
		return kind
	}
	return nil
}

// operands returns the inodes that an operation on the tree names, and nil for other operations. All
// else that it changes is an entry of one of them.
func operands(op namespace.Op) []ids.Ino {
	switch op := op.(type) {
	case namespace.Create:
		return []ids.Ino{op.Parent}
	case namespace.Tmpfile:
		return []ids.Ino{op.Parent}
	case namespace.Link:
		return []ids.Ino{op.Parent, op.Ino}
	case namespace.Unlink:
		return []ids.Ino{op.Parent}
	case namespace.Rmdir:
		return []ids.Ino{op.Parent}
	case namespace.Rename:
		return []ids.Ino{op.OldParent, op.NewParent}
	case namespace.SetAttr:
		return []ids.Ino{op.Ino}
	case namespace.SetXattr:
		return []ids.Ino{op.Ino}
	case namespace.RemoveXattr:
		return []ids.Ino{op.Ino}
	case namespace.SetKeep:
		return []ids.Ino{op.Dir}
	case namespace.SetFlags:
		return []ids.Ino{op.Ino}
	}
	return nil
}

// changesWhole reports whether an operation takes a mount of the whole filesystem. A quota can lift
// the one around it.
func changesWhole(op namespace.Op) bool {
	switch op.(type) {
	case namespace.Snapshot, namespace.RenameSnapshot, namespace.RemoveSnapshot, namespace.SetQuota:
		return true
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

// release checks a Release. Every client must release every orphan, reachable or not. The result
// waits for the members that either side knows, so a forged list deletes nothing early (GD1).
func (c *check) release(op namespace.Release) ([]byte, error) {
	if op.Node != c.cfg.Client {
		return nil, errForbidden
	}
	members := c.cfg.Members()
	if len(members) == 0 {
		return nil, errs.New(errs.Unavailable, "the members are not known yet")
	}
	op.Members = namespace.WithKeepers(c.now.names, op.Inos, slices.Concat(members, op.Members), c.cfg.Absent())
	return op.Encode(), nil
}
