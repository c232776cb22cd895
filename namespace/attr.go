package namespace

import (
	"bytes"

	"dfs/internal/leaf/errs"
)

// CapabilityXattr holds file capabilities (capabilities(7)). It is cleared along with setuid.
const CapabilityXattr = "security.capability"

// GrantsCapabilities reports whether an encoded operation, or a step of a batch, may give
// capabilities to a file. A mount must notice such an operation, because the next write has to
// clear the capabilities. The function only searches for the name of the attribute, which is
// cheaper than decoding every batch, so it may report true wrongly.
func GrantsCapabilities(op []byte) bool { return bytes.Contains(op, []byte(CapabilityXattr)) }

func (o SetAttr) apply(c *change) (errs.Kind, []byte) {
	n := c.inode(o.Ino)
	if n == nil {
		return errs.NotFound, nil
	}
	if kind := o.check(n); kind != errs.OK {
		return kind, nil
	}
	if o.Valid == 0 {
		return c.inodeResult(n)
	}
	chown := o.Valid&(AttrUID|AttrGID) != 0
	if o.Valid&AttrUID != 0 {
		n.UID = o.UID
	}
	if o.Valid&AttrGID != 0 {
		n.GID = o.GID
	}
	switch {
	case o.Valid&AttrMode != 0:
		n.Mode = n.Mode&ModeType | o.Mode&ModePerm
		c.chmodACL(n)
	case chown:
		n.killPriv(AttrKillPriv)
	}
	n.killPriv(o.Valid)
	if (chown || o.Valid&(AttrKillPriv|AttrKillCaps) != 0) && !n.IsDir() {
		c.dropXattr(n, CapabilityXattr)
	}
	o.setTimes(c, n)
	return c.inodeResult(n)
}

// check validates the fields selected by Valid against the inode.
func (o SetAttr) check(n *loadedInode) errs.Kind {
	both := func(a, b AttrMask) bool { return o.Valid&a != 0 && o.Valid&b != 0 }
	// An append updates times and clears privileges, so an append-only inode allows these changes.
	const touch = AttrAtimeNow | AttrMtimeNow | AttrKillPriv | AttrKillSetgid | AttrKillCaps
	switch {
	case o.Valid != 0 && n.Flags&Immutable != 0, o.Valid&^touch != 0 && n.protected():
		return errs.NotPermitted
	case o.Valid&^attrAll != 0, both(AttrAtime, AttrAtimeNow), both(AttrMtime, AttrMtimeNow):
		return errs.Invalid
	case n.Type() == Regular && o.Valid&attrTimes != 0:
		return errs.Invalid // package contents owns these times
	case n.Type() == Symlink && o.Valid&AttrMode != 0:
		return errs.NotSupported
	}
	return errs.OK
}

func (o SetAttr) setTimes(c *change, n *loadedInode) {
	c.touch(n)
	set := func(field *int64, explicit, now AttrMask, value int64) {
		if o.Valid&explicit != 0 {
			*field = value
		}
		if o.Valid&now != 0 {
			*field = c.callTime()
		}
	}
	set(&n.Atime, AttrAtime, AttrAtimeNow, o.Atime)
	set(&n.Mtime, AttrMtime, AttrMtimeNow, o.Mtime)
	set(&n.Ctime, AttrCtime, 0, o.Ctime)
}

// killPriv clears setuid if mask has AttrKillPriv. It then also clears setgid if mask has
// AttrKillSetgid or the file is group-executable; otherwise that bit denotes mandatory locking.
// Directories are exempt, because the bits grant no privilege there.
func (n *Inode) killPriv(mask AttrMask) {
	if mask&AttrKillPriv == 0 || n.IsDir() {
		return
	}
	n.Mode &^= ModeSetuid
	if n.Mode&modeGroupExec != 0 || mask&AttrKillSetgid != 0 {
		n.Mode &^= ModeSetgid
	}
}

func (o Touch) apply(c *change) (errs.Kind, []byte) {
	for _, a := range o.Inodes {
		if n := c.inode(a.Ino); n != nil && a.Applies(n.Atime, n.Ctime) {
			n.Atime = a.At
			n.dirty = true
		}
	}
	return errs.OK, nil
}
