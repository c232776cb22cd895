package namespace

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// Right is one permission bit of a class in a mode.
type Right uint16

// The rights needed for reading. MayExecute on a directory is search permission.
const (
	MayExecute Right = 1
	MayRead    Right = 4
)

// Permission is the part of an inode that decides access. Values compare with ==.
type Permission struct {
	UID, GID uint32
	bits     uint32 // the low nine bits of the mode
	acl      string // the encoded access ACL, empty if the inode has none
}

// PermissionOf returns the owner, mode and access ACL of the inode n, which was read from r.
func PermissionOf(r index.Reader, ino ids.Ino, n *Inode) Permission {
	p := Permission{UID: n.UID, GID: n.GID, bits: n.Mode & 0o777}
	if n.XattrBytes != 0 && p.bits&0o070 != 0 { // Linux ignores an ACL whose mask is empty
		v, _ := r.Get(XattrKey(ino, ACLAccess))
		p.acl = string(v)
	}
	return p
}

// entries returns the ACL, or the minimal ACL that is equivalent to the mode.
func (p Permission) entries() acl {
	if a, ok := parseACL([]byte(p.acl)); ok && len(a) > 0 {
		return a
	}
	a := acl{{tag: tagUserObj}, {tag: tagGroupObj}, {tag: tagOther}}
	a.chmod(p.bits)
	return a
}

func (e aclEntry) grants(want Right) bool { return Right(e.perm)&want == want }

// AllowsAll reports whether every user has the right.
func (p Permission) AllowsAll(want Right) bool {
	return !slices.ContainsFunc(p.entries(), func(e aclEntry) bool { return !e.grants(want) })
}

// UnknownGroups, among the groups of a user, means that the list may be incomplete. The user then
// has a right only if no further group would take the right away. For example, mode 0604 denies
// reading to the file's group, and a member must not pass as "other" because that group is missing
// from the list.
const UnknownGroups = ids.UnknownUID

// Allows reports whether an unprivileged user in the given groups has the right, by the access
// check algorithm of acl(5).
func (p Permission) Allows(uid uint32, groups []uint32, want Right) bool {
	a := p.entries()
	owner, mask, other := a.classes()
	if uid == p.UID {
		return owner.grants(want)
	}
	inGroup := false
	for _, e := range a { // named users come before groups
		switch {
		case e.tag == tagUser && e.id == uid:
			return e.grants(want) && mask.grants(want)
		case e.tag == tagGroupObj && slices.Contains(groups, p.GID), e.tag == tagGroup && slices.Contains(groups, e.id):
			if e.grants(want) {
				return mask.grants(want)
			}
			inGroup = true
		case (e.tag == tagGroupObj || e.tag == tagGroup) && slices.Contains(groups, UnknownGroups):
			inGroup = inGroup || !e.grants(want) || !mask.grants(want)
		}
	}
	return !inGroup && other.grants(want)
}

// IsLastPermission reports whether the row of key that ended at until was part of an inode's
// Permission when that inode was deleted. If so, it also returns the inode's creation time.
//
// The last permissions of a deleted inode guard all of its history. So garbage collection must keep
// such a row as long as any timestamp since the creation is readable, even if the row itself was
// current at no retained timestamp.
func IsLastPermission(x *index.Index, key []byte, until hlc.Timestamp) (created hlc.Timestamp, ok bool) {
	if key[0] != table.Inode && (key[0] != table.Xattr || table.KeyName(key) != ACLAccess) {
		return 0, false
	}
	for _, at := range []hlc.Timestamp{hlc.Latest, until} { // the first lookup is the cheap one
		if _, err := Stat(x.At(ids.Namespace, at), table.KeyIno(key)); err == nil {
			return 0, false
		}
	}
	last, err := Stat(x.At(ids.Namespace, until-1), table.KeyIno(key))
	return hlc.Timestamp(last.Btime), err == nil
}
