package fusefs

import (
	"os"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// chownedRemotely returns an open file that the kernel takes for that of 7:0, but which has another owner by now.
func (m *testMount) chownedRemotely(t *testing.T, name string, uid, gid uint32) *os.File {
	m.sh(t, "touch "+name+"; chown 7:0 "+name+"; chmod 2644 "+name)
	f := m.openFile(t, name, os.O_RDONLY)
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.SetAttr{
		Ino: ids.Ino(cachedIno(t, f)), Valid: namespace.AttrUID | namespace.AttrGID, UID: uid, GID: gid,
	}.Encode())
	return f
}

// Calls on a descriptor are checked against the current owner, although no lookup tells the kernel of it.
func TestDescriptorAfterRemoteChown(t *testing.T) {
	m := mount(t)
	list := acl([3]uint32{1, 6}, [3]uint32{2, 4, 9}, [3]uint32{4, 4}, [3]uint32{16, 4}, [3]uint32{32, 4})
	times := func(fd int, to []unix.Timespec) error { return unix.UtimesNanoAt(fd, "", to, unix.AT_EMPTY_PATH) }
	for _, c := range []struct {
		name    string
		refusal syscall.Errno
		mode    uint32 // after a call by an owner outside the group; 0 for any
		call    func(fd int) error
	}{
		{"chmod", unix.EPERM, 0o755, func(fd int) error { return unix.Fchmod(fd, 0o2755) }},
		{"chown", unix.EPERM, 0, func(fd int) error { return unix.Fchown(fd, 7, -1) }},
		{"chgrp", unix.EPERM, 0, func(fd int) error { return unix.Fchown(fd, -1, 0) }},
		{"utimes", unix.EPERM, 0o2644, func(fd int) error { return times(fd, make([]unix.Timespec, 2)) }},
		{"touch", unix.EACCES, 0o2644, func(fd int) error { return times(fd, nil) }},
		{"setacl", unix.EPERM, 0o644, func(fd int) error { return unix.Fsetxattr(fd, namespace.ACLAccess, list, 0) }},
		{"rmacl", unix.EPERM, 0o2644, func(fd int) error { return unix.Fremovexattr(fd, namespace.ACLAccess) }},
		{"chattr", unix.EPERM, 0o2644, func(fd int) error {
			return unix.IoctlSetPointerInt(fd, iocSetFlags, int(namespace.NoDump))
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			call := func(caller int, owner uint32) (err error) {
				f := m.chownedRemotely(t, c.name, owner, 99)
				onThreadOf(t, caller, func() { err = c.call(int(f.Fd())) })
				return err
			}
			wantErrno(t, "former owner", call(7, 8), c.refusal)
			wantErrno(t, "root", call(0, 8), 0)
			wantErrno(t, "owner", call(7, 7), 0)
			if got := stat(t, m.dir+"/"+c.name).Mode & 0o7777; c.mode != 0 && got != c.mode {
				t.Errorf("mode %o, want %o", got, c.mode)
			}
		})
	}
}

// Calls with a path are checked against the current owner, even if the kernel ignores the reply to the LOOKUP.
func TestIgnoredLookupAfterRemoteChown(t *testing.T) {
	for _, c := range []struct {
		name   string
		owner  uint32
		byName bool
	}{{"new group", 7, false}, {"new owner", 8, false}, {"no revalidation", 7, true}} {
		t.Run(c.name, func(t *testing.T) {
			m := mount(t)
			if c.byName {
				m.f.cache.Probe().RevalidateByName()
			}
			f := m.chownedRemotely(t, "f", c.owner, 99)
			m.f.cache.Probe().MissTruncation(&m.f.nodes.findLive(ids.Ino(cachedIno(t, f))).cached)
			root, err := os.Open(m.dir) // only root may search the directories above
			must(t, err)
			defer root.Close()
			onThreadOf(t, int(c.owner), func() { err = unix.Fchmodat(int(root.Fd()), "f", 0o2755, 0) })
			must(t, err)
			if got := stat(t, f.Name()).Mode & 0o7777; got != 0o755 {
				t.Errorf("mode %o, want 755", got)
			}
		})
	}
}

// A caller that cannot be identified is refused until the kernel can decide.
func TestUnidentifiedCallerAfterRemoteChown(t *testing.T) {
	m := mount(t)
	idmappedView(t, m) // the mounts that the caller sees now differ in their mappings
	fd := int(m.chownedRemotely(t, "f", 7, 99).Fd())
	var before, after error
	onThreadOf(t, 7, func() {
		before = unix.Fchmod(fd, 0o2755)
		_ = unix.Fstat(fd, new(unix.Stat_t))
		after = unix.Fchmod(fd, 0o2755)
	})
	wantErrno(t, "before fstat", before, unix.ESTALE)
	wantErrno(t, "after fstat", after, 0)
}
