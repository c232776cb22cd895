package restore

import (
	"maps"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/command"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const (
	mayWrite namespace.Right = 2

	capabilityXattr = "security.capability"
	setIDBits       = namespace.ModeSetuid | namespace.ModeSetgid

	// hintFlags are the flags of chattr(1) that a restore sets. The others would keep it from being undone.
	hintFlags = namespace.NoDump | namespace.NoAtime
)

var (
	errSticky    = errs.New(errs.AccessDenied, "permission denied: another user owns it in a sticky directory")
	errProtected = errs.New(errs.NotPermitted, "it is immutable or append-only")
)

// user is the caller of a restore.
type user struct {
	*state.Credentials
	// privileged means that the capabilities override all checks of ownership and modes.
	privileged bool
}

func newUser(c *command.Call) (user, error) {
	u := user{Credentials: &c.Creds}
	if !u.Identified {
		return u, errs.New(errs.AccessDenied, "permission denied: the mount cannot identify the caller")
	}
	u.privileged = u.Reach.IsAll() && u.controls(0, 0)
	return u, nil
}

// controls is like privileged for the inodes with one owner and group. In a user namespace, root controls those
// that the namespace maps.
func (u user) controls(uid, gid uint32) bool {
	const caps = 1<<unix.CAP_CHOWN | 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_FOWNER | 1<<unix.CAP_FSETID
	return u.Caps&caps == caps && u.Reach.Has(uid, gid)
}

// owns reports whether the caller may set the mode and times of an inode.
func (u user) owns(s *inodeState) bool {
	return s.UID == u.UID && u.mapped(s) || u.CapableOver(unix.CAP_FOWNER, s.UID, s.GID)
}

// mapped reports whether the caller's mount shows an inode's owner and group. The kernel lets nobody change
// other inodes.
func (u user) mapped(s *inodeState) bool { return ids.Reach{Mount: u.Reach.Mount}.Has(s.UID, s.GID) }

// may reports whether the caller has a right on a live inode, or could give it to itself.
func (u user) may(s *inodeState, want namespace.Right) bool {
	if want&mayWrite == 0 {
		return u.owns(s) || u.May(s.perm, want)
	}
	return u.mapped(s) &&
		(u.owns(s) || u.CapableOver(unix.CAP_DAC_OVERRIDE, s.UID, s.GID) || s.perm.Allows(u.UID, u.Groups, want))
}

func (u user) mayList(dir *inodeState) error {
	if !u.may(dir, namespace.MayRead|namespace.MayExecute) {
		return errs.New(errs.AccessDenied, "permission denied: the directory is not readable")
	}
	return nil
}

func (u user) mayChangeEntries(dir *inodeState) error {
	switch {
	case dir.Flags&(namespace.Immutable|namespace.AppendOnly) != 0:
		return errProtected
	case !u.may(dir, mayWrite|namespace.MayExecute):
		return errs.New(errs.AccessDenied, "permission denied: the directory is not writable")
	}
	return nil
}

func (u user) mayRemove(dir, s *inodeState) error {
	switch {
	case dir.Mode&namespace.ModeSticky != 0 && !u.owns(dir) && !u.owns(s):
		return errSticky
	case !u.mapped(s):
		return errs.New(errs.AccessDenied, "permission denied: the mount does not map its owner or group")
	case s.Flags&(namespace.Immutable|namespace.AppendOnly) != 0:
		return errProtected
	}
	return u.mayChangeEntries(dir)
}

// mayChange checks a change of an inode's attributes, and of its contents if write is set.
func (u user) mayChange(s *inodeState, write bool) error {
	switch {
	case s.Flags&(namespace.Immutable|namespace.AppendOnly) != 0:
		return errProtected
	case write && !u.may(s, mayWrite):
		return errs.New(errs.AccessDenied, "permission denied: the file is not writable")
	}
	return nil
}

func (u user) mayCreate(old *inodeState) error {
	whiteout := old.Type() == namespace.CharDev && old.Rdev == 0
	if t := old.Type(); (t == namespace.CharDev || t == namespace.BlockDev) && !whiteout && !u.Capable(unix.CAP_MKNOD) {
		return errs.New(errs.NotPermitted, "only root can restore a device")
	}
	return nil
}

// maySet reports whether the caller may set or remove an extended attribute of an inode that it
// owns.
func (u user) maySet(name string) bool {
	switch {
	case name == namespace.ACLAccess || name == namespace.ACLDefault || strings.HasPrefix(name, "user."):
		return true
	case name == capabilityXattr:
		return u.privileged && u.Capable(unix.CAP_SETFCAP)
	}
	return u.privileged && u.Capable(unix.CAP_SYS_ADMIN)
}

// attrs are the attributes that a restore sets.
type attrs struct {
	mode, uid, gid uint32
	xattrs         map[string]string
	flags          namespace.FileFlags
	atime, mtime   int64
	touch          bool // the mtime is to be the present
	keepTimes      bool // the caller may not set the times
	quota          ids.Quota
}

func attributesOf(s *inodeState) attrs {
	return attrs{
		mode: s.Mode, uid: s.UID, gid: s.GID, xattrs: s.xattrs, atime: s.Atime, mtime: s.Mtime, quota: s.Quota,
		flags: s.Flags & hintFlags,
	}
}

// equal ignores the access time, which any read may change.
func (a attrs) equal(b attrs) bool {
	return a.mtime == b.mtime && a.touch == b.touch && a.equalBesidesTimes(b)
}

func (a attrs) equalBesidesTimes(b attrs) bool {
	return a.mode == b.mode && a.uid == b.uid && a.gid == b.gid && a.flags == b.flags && maps.Equal(a.xattrs, b.xattrs)
}

// withoutPrivileges returns the attributes without those that would make a program privileged.
func (a attrs) withoutPrivileges() attrs {
	a.mode &^= setIDBits
	if _, ok := a.xattrs[capabilityXattr]; ok {
		a.xattrs = maps.Clone(a.xattrs)
		delete(a.xattrs, capabilityXattr)
	}
	return a
}

// attributes returns as much of an item's historical attributes as the caller may set. kept is the
// live inode that gets them, or nil for a new one.
func (u user) attributes(it *item, kept *inodeState) attrs {
	if kept != nil && !u.owns(kept) {
		a := attributesOf(kept)
		a.keepTimes = true
		if it.write {
			return a.withoutPrivileges()
		}
		return a
	}
	a := attributesOf(it.old)
	if len(a.xattrs) > 0 || kept != nil && len(kept.xattrs) > 0 {
		a.xattrs = map[string]string{}
		for name, value := range it.old.xattrs {
			if u.maySet(name) {
				a.xattrs[name] = value
			}
		}
		if kept != nil {
			for name, value := range kept.xattrs {
				if !u.maySet(name) && (name != capabilityXattr || !it.write) {
					a.xattrs[name] = value
				}
			}
		}
	}
	if u.controls(a.uid, a.gid) && (kept == nil || u.controls(kept.UID, kept.GID)) {
		return a
	}
	owner := u.UID
	if kept != nil {
		owner = kept.UID
	}
	switch parent := it.parent.want; {
	case slices.Contains(u.Groups, a.gid) && owner == u.UID:
	case kept != nil:
		a.gid = kept.GID
	case parent.mode&namespace.ModeSetgid != 0:
		a.gid = parent.gid
	default:
		a.gid = u.Groups[len(u.Groups)-1] // the filesystem group ID
	}
	untouched := kept != nil && !it.write && kept.Mode == a.mode && kept.GID == a.gid
	if !it.old.IsDir() && !untouched && (a.uid != owner || a.gid != it.old.GID || !slices.Contains(u.Groups, a.gid)) {
		a.mode &^= setIDBits
	}
	a.uid = owner
	return a
}
