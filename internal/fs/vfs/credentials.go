package vfs

import (
	"slices"

	"dfs/namespace"
)

// Credentials identify the thread behind a request. Requests carry neither supplementary
// groups nor capabilities, so they come from Threads.
//
// The zero value is an unidentified caller, such as a thread in another PID namespace or the
// kernel's NFS server, or one whose IDs may be mapped. It has only the rights that every user has.
type Credentials struct {
	Identified bool
	UID        uint32   // filesystem user ID
	Groups     []uint32 // supplementary groups, and last the filesystem group ID
	Caps       uint64   // effective capabilities, or 0 if nested
	Override   bool     // has CAP_DAC_OVERRIDE or CAP_DAC_READ_SEARCH in its user namespace
	// Nested means that the user namespace is not the node's. Capabilities then apply only to
	// inodes whose owner and group are in UIDMap and GIDMap (user_namespaces(7)).
	Nested         bool
	UIDMap, GIDMap IDMap
}

// An IDMap holds the user or group IDs that a nested user namespace maps.
type IDMap []IDRange

// An IDRange is Count IDs of the node's user namespace, from First on.
type IDRange struct{ First, Count uint32 }

func (m IDMap) has(id uint32) bool {
	return slices.ContainsFunc(m, func(r IDRange) bool { return id >= r.First && id-r.First < r.Count })
}

// Is reports whether the caller acts as the given user.
func (c *Credentials) Is(uid uint32) bool { return c.Identified && c.UID == uid }

// Capable reports whether the caller has a capability, such as unix.CAP_CHOWN, in the node's user namespace.
func (c *Credentials) Capable(capability int) bool { return c.Caps&(1<<capability) != 0 }

// IsRoot reports whether the caller is root on this machine, for whom ID mappings make no difference.
func (c *Credentials) IsRoot() bool { return c.Is(0) && c.Override && !c.Nested }

// May reports whether the caller has a right under p.
func (c *Credentials) May(p namespace.Permission, want namespace.Right) bool {
	switch {
	case !c.Identified:
		return p.AllowsAll(want)
	case c.Override && (!c.Nested || c.UIDMap.has(p.UID) && c.GIDMap.has(p.GID)):
		return true
	}
	return p.Allows(c.UID, c.Groups, want)
}
