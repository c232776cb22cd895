package namespace

import (
	"bytes"
	"strings"

	"dfs/internal/leaf/errs"
)

func (o SetXattr) apply(c *change) (errs.Kind, []byte) {
	switch {
	case o.Name == "" || strings.IndexByte(o.Name, 0) >= 0 || o.Flags&^xattrAll != 0:
		return errs.Invalid, nil
	case len(o.Name) > MaxXattrName:
		return errs.Range, nil
	case len(o.Value) > MaxXattr:
		return errs.TooLarge, nil
	}
	n := c.inode(o.Ino)
	if n == nil {
		return errs.NotFound, nil
	}
	if n.protected() {
		return errs.NotPermitted, nil
	}
	exists := c.hasXattr(n, o.Name)
	switch {
	case exists && o.Flags&XattrCreate != 0:
		return errs.Exists, nil
	case !exists && o.Flags&XattrReplace != 0:
		return errs.NoAttribute, nil
	case !exists && int(n.XattrBytes)+len(o.Name)+1 > MaxXattr:
		return errs.NoSpace, nil // the names would exceed the limit of listxattr(2)
	}
	if o.Name == ACLAccess || o.Name == ACLDefault {
		if kind := o.setACL(c, n, exists); kind != errs.OK {
			return kind, nil
		}
	} else {
		// Copy the value, because it aliases the caller's operation buffer.
		c.setXattr(n, o.Name, bytes.Clone(o.Value), exists)
	}
	c.touch(n)
	return c.inodeResult(n)
}

func (o RemoveXattr) apply(c *change) (errs.Kind, []byte) {
	n := c.inode(o.Ino)
	switch {
	case n == nil:
		return errs.NotFound, nil
	case n.protected():
		return errs.NotPermitted, nil
	case len(o.Name) > MaxXattrName:
		return errs.Range, nil
	case !c.hasXattr(n, o.Name):
		return errs.NoAttribute, nil
	}
	c.dropXattr(n, o.Name)
	c.touch(n)
	return c.inodeResult(n)
}

func (c *change) hasXattr(n *loadedInode, name string) bool {
	if n.XattrBytes == 0 {
		return false
	}
	_, ok := c.r.Get(XattrKey(n.ino, name))
	return ok
}

// setXattr stores an xattr. The caller must mark the inode dirty.
func (c *change) setXattr(n *loadedInode, name string, value []byte, exists bool) {
	if !exists {
		n.XattrBytes += uint32(len(name) + 1)
	}
	n.changedXattr = true
	n.gotCapabilities = n.gotCapabilities || name == CapabilityXattr
	c.put(XattrKey(n.ino, name), value)
}

// dropXattr removes an xattr if it exists. The caller must mark the inode dirty.
func (c *change) dropXattr(n *loadedInode, name string) {
	if c.hasXattr(n, name) {
		n.XattrBytes -= uint32(len(name) + 1)
		n.changedXattr = true
		c.delete(XattrKey(n.ino, name))
	}
}
