package fusefs

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// acl encodes a POSIX ACL in the kernel's xattr format. Each entry is {tag, permissions, ID}.
func acl(entries ...[3]uint32) []byte {
	b := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range entries {
		b = binary.LittleEndian.AppendUint16(b, uint16(e[0]))
		b = binary.LittleEndian.AppendUint16(b, uint16(e[1]))
		b = binary.LittleEndian.AppendUint32(b, e[2])
	}
	return b
}

// ACLs are stored, inherited in place of the umask, and enforced on live and historical paths.
func TestAccessControlLists(t *testing.T) {
	m := mount(t)
	dir := filepath.Join(m.dir, "d")
	must(t, os.Mkdir(dir, 0o750))
	const none = 0xffffffff
	list := acl([3]uint32{1, 7, none}, [3]uint32{2, 5, 65534}, [3]uint32{4, 0, none}, [3]uint32{16, 5, none},
		[3]uint32{32, 0, none})
	must(t, unix.Setxattr(dir, "system.posix_acl_access", list, 0))
	must(t, unix.Setxattr(dir, "system.posix_acl_default", list, 0))
	old := unix.Umask(0o077)
	write(t, filepath.Join(dir, "f"), "for you")
	unix.Umask(old)
	if got := stat(t, filepath.Join(dir, "f")).Mode & 0o777; got != 0o640 {
		t.Errorf("mode %o: the default ACL was not inherited", got)
	}
	listed := m.timestamp()
	as := func(user, path string) error {
		out, err := m.run("setpriv --reuid " + user + " --regid " + user + " --clear-groups cat " + path)
		if err != nil {
			return syscall.EACCES
		}
		if out != "for you" {
			t.Errorf("%s reads %q", path, out)
		}
		return nil
	}
	wantErrno(t, "user in the ACL", as("65534", "d/f"), 0)
	wantErrno(t, "user not in the ACL", as("65533", "d/f"), syscall.EACCES)
	wantErrno(t, "history with the ACL", as("65534", "d/f@t="+listed), 0)
	must(t, unix.Removexattr(filepath.Join(dir, "f"), "system.posix_acl_access"))
	wantErrno(t, "remove a missing ACL", unix.Removexattr(filepath.Join(dir, "f"), "system.posix_acl_access"), 0)
	wantErrno(t, "after removing the ACL", as("65534", "d/f"), syscall.EACCES)
	wantErrno(t, "history after the ACL was removed", as("65534", "d/f@t="+listed), syscall.EACCES)
	// The directory's group bits show the mask, which exceeds the group's rights. Checking the mode
	// alone is therefore not enough for @history.
	if _, err := m.run("setpriv --reuid 65533 --regid 0 --clear-groups ls d/@history"); err == nil {
		t.Error("a group without read permission listed @history")
	}
	if _, err := m.run("setpriv --reuid 65534 --regid 65534 --clear-groups ls d/@history"); err != nil {
		t.Errorf("list @history with read permission: %v", err)
	}
}
