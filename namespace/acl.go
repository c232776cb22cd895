package namespace

import (
	"encoding/binary"
	"fmt"

	"dfs/internal/leaf/errs"
)

// POSIX ACLs (acl(5)) are stored in the kernel's format, in two extended attributes. The kernel
// enforces them; this package implements inheritance and keeps them consistent with the mode.
const (
	ACLAccess  = "system.posix_acl_access"
	ACLDefault = "system.posix_acl_default"
)

// An encoded ACL is a version followed by {tag, permissions, id} entries sorted by tag. All fields
// are little-endian.
const (
	aclVersion    = 2
	aclHeaderSize = 4
	aclEntrySize  = 8
)

// ACL entry tags.
const (
	tagUserObj  = 0x01
	tagUser     = 0x02
	tagGroupObj = 0x04
	tagGroup    = 0x08
	tagMask     = 0x10
	tagOther    = 0x20
)

type aclEntry struct {
	tag, perm uint16
	id        uint32 // UID for tagUser, GID for tagGroup
}

type acl []aclEntry

// parseACL decodes an ACL. ok is false if the kernel would reject it.
func parseACL(b []byte) (a acl, ok bool) {
	le := binary.LittleEndian
	if len(b) < aclHeaderSize || le.Uint32(b) != aclVersion || (len(b)-aclHeaderSize)%aclEntrySize != 0 {
		return nil, false
	}
	for b = b[aclHeaderSize:]; len(b) > 0; b = b[aclEntrySize:] {
		a = append(a, aclEntry{le.Uint16(b), le.Uint16(b[2:]), le.Uint32(b[4:])})
	}
	return a, a.valid()
}

// valid reports whether the ACL is sorted and consists of the three required entries, any named
// entries, and at most one mask, which named entries require. An empty ACL is valid and means that
// the inode has none.
func (a acl) valid() bool {
	count := map[uint16]int{}
	last := uint16(0)
	for _, e := range a {
		if e.perm&^7 != 0 || e.tag < last {
			return false
		}
		last = e.tag
		count[e.tag]++
	}
	if len(a) == 0 {
		return true
	}
	named := count[tagUser] + count[tagGroup]
	return count[tagUserObj] == 1 && count[tagGroupObj] == 1 && count[tagOther] == 1 && count[tagMask] <= 1 &&
		(named == 0 || count[tagMask] == 1) && 3+named+count[tagMask] == len(a)
}

func (a acl) encode() []byte {
	le := binary.LittleEndian
	b := le.AppendUint32(make([]byte, 0, aclHeaderSize+aclEntrySize*len(a)), aclVersion)
	for _, e := range a {
		b = le.AppendUint16(b, e.tag)
		b = le.AppendUint16(b, e.perm)
		b = le.AppendUint32(b, e.id)
	}
	return b
}

// classes returns the entries that correspond to the user, group and other bits of the mode. The
// group bits correspond to the mask, if there is one.
func (a acl) classes() (user, group, other *aclEntry) {
	for i := range a {
		switch a[i].tag {
		case tagUserObj:
			user = &a[i]
		case tagGroupObj, tagMask: // the mask sorts later, so it wins
			group = &a[i]
		case tagOther:
			other = &a[i]
		}
	}
	return user, group, other
}

// bits returns the ACL's permission bits, and whether they express the ACL completely.
func (a acl) bits() (perm uint32, minimal bool) {
	user, group, other := a.classes()
	return uint32(user.perm)<<6 | uint32(group.perm)<<3 | uint32(other.perm), len(a) == 3
}

// chmod updates the ACL to match the permission bits of mode.
func (a acl) chmod(mode uint32) {
	user, group, other := a.classes()
	user.perm = uint16(mode >> 6 & 7)
	group.perm = uint16(mode >> 3 & 7)
	other.perm = uint16(mode & 7)
}

// create derives a new inode's access ACL from the default ACL a. It clears the bits of mode that a
// does not grant.
func (a acl) create(mode *uint32) (access acl, minimal bool) {
	access = append(acl(nil), a...)
	perm, minimal := access.bits()
	*mode &= perm | ^uint32(0o777)
	access.chmod(*mode)
	return access, minimal
}

// acl loads the inode's access or default ACL.
func (c *change) acl(n *loadedInode, name string) (acl, bool) {
	if n.XattrBytes == 0 {
		return nil, false
	}
	v, ok := c.r.Get(XattrKey(n.ino, name))
	if !ok {
		return nil, false
	}
	a, valid := parseACL(v)
	if !valid || len(a) == 0 {
		panic(fmt.Sprintf("namespace: T6: %s of inode %d is %x", name, n.ino, v))
	}
	return a, true
}

// chmodACL updates the inode's access ACL, if any, to match its mode.
func (c *change) chmodACL(n *loadedInode) {
	if a, ok := c.acl(n, ACLAccess); ok {
		a.chmod(n.Mode)
		c.setXattr(n, ACLAccess, a.encode(), true)
	}
}

// setACL applies a SetXattr of the access or default ACL.
func (o SetXattr) setACL(c *change, n *loadedInode, exists bool) errs.Kind {
	a, ok := parseACL(o.Value)
	switch {
	case !ok:
		return errs.Invalid
	case n.Type() == Symlink:
		return errs.NotSupported
	case o.Name == ACLDefault && !n.IsDir():
		return errs.AccessDenied // as on Linux
	case len(a) == 0:
		c.dropXattr(n, o.Name)
		return errs.OK
	}
	if o.Name == ACLAccess {
		perm, minimal := a.bits()
		n.Mode = n.Mode&^0o777 | perm
		if o.Flags&XattrKillSetgid != 0 {
			n.Mode &^= ModeSetgid
		}
		if minimal {
			c.dropXattr(n, o.Name)
			return errs.OK
		}
	}
	c.setXattr(n, o.Name, a.encode(), exists)
	return errs.OK
}
