package state

import (
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Credentials identify the thread behind a request, in the IDs that the filesystem stores. FUSE
// requests carry neither supplementary groups nor capabilities, so Credentials come from Threads.
//
// The zero value is an unidentified caller, such as the kernel's NFS server, or a thread whose IDs
// may be mapped in an unknown way. Such a caller has only the permissions that every user has.
type Credentials struct {
	Identified bool
	UID        uint32    // filesystem user ID
	Groups     []uint32  // supplementary groups, and last the filesystem group ID
	Caps       uint64    // effective capabilities in the thread's user namespace
	Override   bool      // Caps has CAP_DAC_OVERRIDE or CAP_DAC_READ_SEARCH
	Reach      ids.Reach // the owners and groups of the inodes to which Caps apply
}

// Sender returns the credentials that a request itself shows: at most a user and one of its groups.
func (o Origin) Sender() Credentials {
	if o.UID == ids.UnknownUID {
		return Credentials{}
	}
	return Credentials{Identified: true, UID: o.UID, Groups: []uint32{namespace.UnknownGroups, o.GID}}
}

// Through returns the credentials as they count on an idmapped mount. An ID that the mount does not
// map becomes ids.UnknownUID, which owns nothing.
func (c *Credentials) Through(mount *ids.Mapping) Credentials {
	mapped := *c
	mapped.UID = mount.Users.Inner(c.UID)
	mapped.Groups = nil
	mapped.Reach.Mount = mount
	for i, gid := range c.Groups {
		gid = mount.Groups.Inner(gid)
		if gid != ids.UnknownUID || i == len(c.Groups)-1 {
			mapped.Groups = append(mapped.Groups, gid)
		}
	}
	return mapped
}

// Is reports whether the caller acts as the given user.
func (c *Credentials) Is(uid uint32) bool { return c.Identified && c.UID == uid }

// Capable reports whether the caller has a capability, such as unix.CAP_CHOWN, for the whole filesystem.
func (c *Credentials) Capable(capability int) bool {
	return c.Caps&(1<<capability) != 0 && c.Reach.IsAll()
}

// CapableOver reports whether the caller has a capability for an inode with this owner and group.
func (c *Credentials) CapableOver(capability int, uid, gid uint32) bool {
	return c.Caps&(1<<capability) != 0 && c.Reach.Has(uid, gid)
}

// ReadsAll reports whether the caller may read and search everything.
func (c *Credentials) ReadsAll() bool { return c.Override && c.Reach.IsAll() }

// IsRoot reports whether the caller is root on this machine.
func (c *Credentials) IsRoot() bool { return c.Is(0) && c.ReadsAll() }

// May reports whether the caller has a right to read or search under p.
func (c *Credentials) May(p namespace.Permission, want namespace.Right) bool {
	switch {
	case !c.Identified:
		return p.AllowsAll(want)
	case c.Override && c.Reach.Has(p.UID, p.GID):
		return true
	}
	return p.Allows(c.UID, c.Groups, want)
}
