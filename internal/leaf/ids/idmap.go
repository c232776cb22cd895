package ids

import (
	"fmt"
	"strings"
)

// An IDMap translates user or group IDs, as a user namespace or an idmapped mount does; see
// user_namespaces(7). For a mount, the inner IDs are those that are stored.
type IDMap []IDRange

// An IDRange pairs Count IDs from Inner on with as many from Outer on.
type IDRange struct{ Inner, Outer, Count uint32 }

// ParseIDMap reads the lines of a uid_map or gid_map, and ignores those that are malformed.
func ParseIDMap(text string) (m IDMap) {
	for line := range strings.Lines(text) {
		var r IDRange
		if _, err := fmt.Sscan(line, &r.Inner, &r.Outer, &r.Count); err == nil {
			m = append(m, r)
		}
	}
	return m
}

// Inner returns the counterpart of an outer ID, or UnknownUID.
func (m IDMap) Inner(outer uint32) uint32 {
	for _, r := range m {
		if outer >= r.Outer && outer-r.Outer < r.Count {
			return r.Inner + (outer - r.Outer)
		}
	}
	return UnknownUID
}

// Outer returns the counterpart of an inner ID, or UnknownUID.
func (m IDMap) Outer(inner uint32) uint32 {
	for _, r := range m {
		if inner >= r.Inner && inner-r.Inner < r.Count {
			return r.Outer + (inner - r.Inner)
		}
	}
	return UnknownUID
}

// A Mapping translates both kinds of IDs.
type Mapping struct{ Users, Groups IDMap }

// A Reach says to which inodes a caller's capabilities apply. The zero value has all of them.
type Reach struct {
	Mount     *Mapping // of the idmapped mount that the caller uses, if any
	Namespace *Mapping // of its user namespace, unless that is the node's
}

// Has reports whether the stored owner and group of an inode both have a counterpart for the caller.
func (r Reach) Has(uid, gid uint32) bool {
	if m := r.Mount; m != nil {
		uid = m.Users.Outer(uid)
		gid = m.Groups.Outer(gid)
	}
	if m := r.Namespace; m != nil {
		uid = m.Users.Inner(uid)
		gid = m.Groups.Inner(gid)
	}
	return r.IsAll() || uid != UnknownUID && gid != UnknownUID
}

// IsAll reports whether no mapping limits the caller.
func (r Reach) IsAll() bool { return r == Reach{} }
