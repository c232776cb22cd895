package fusefs

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// credentials identify the thread behind a request. FUSE requests carry neither supplementary
// groups nor capabilities, so they come from proc_pid_status(5).
//
// The zero value is an unidentified caller, such as a thread in another PID namespace or the
// kernel's NFS server, or one whose IDs may be mapped. It has only the rights that every user has.
type credentials struct {
	identified bool
	uid        uint32   // filesystem user ID
	groups     []uint32 // supplementary groups, and last the filesystem group ID
	caps       uint64   // effective capabilities, or 0 if nested
	override   bool     // has CAP_DAC_OVERRIDE or CAP_DAC_READ_SEARCH in its user namespace
	// nested means that the user namespace is not the node's. Capabilities then apply only to
	// inodes whose owner and group are in uidMap and gidMap (user_namespaces(7)).
	nested         bool
	uidMap, gidMap string
}

var ownUIDMap = sync.OnceValue(func() string { return procFile(uint32(os.Getpid()), "uid_map") })

// procFile returns the first page of a file in /proc/THREAD, or "" if it cannot be read.
func procFile(thread uint32, name string) string {
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/%s", thread, name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)
	var buf [4096]byte
	n, _ := unix.Read(fd, buf[:])
	return string(buf[:max(n, 0)])
}

// procStatus returns a thread's proc_pid_status(5), or "". Its list of groups can exceed a page.
func procStatus(thread uint32) string {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", thread))
	return string(status)
}

// statusField returns the value of a field of proc_pid_status(5) other than the first, or "".
func statusField(status, name string) string {
	_, rest, _ := strings.Cut(status, "\n"+name+":")
	value, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(value)
}

func readCredentials(thread uint32) credentials {
	c := parseCredentials(procStatus(thread))
	if c.caps != 0 {
		c.uidMap = procFile(thread, "uid_map")
		if c.uidMap != ownUIDMap() {
			c.nested, c.caps, c.gidMap = true, 0, procFile(thread, "gid_map")
		}
	}
	return c
}

func parseCredentials(status string) credentials {
	field := func(name string) string { return statusField(status, name) }
	const filesystemID = 3 // follows the real, effective and saved IDs
	uids, gids := parseIDs(field("Uid")), parseIDs(field("Gid"))
	// A kernel thread, which has no memory, appears as root whichever user it acts for.
	if len(uids) <= filesystemID || len(gids) <= filesystemID || field("VmSize") == "" || field("Kthread") == "1" {
		return credentials{}
	}
	caps, _ := strconv.ParseUint(field("CapEff"), 16, 64)
	return credentials{
		identified: true,
		uid:        uids[filesystemID],
		groups:     append(parseIDs(field("Groups")), gids[filesystemID]),
		caps:       caps,
		override:   caps&(1<<unix.CAP_DAC_OVERRIDE|1<<unix.CAP_DAC_READ_SEARCH) != 0,
	}
}

func parseIDs(text string) (all []uint32) {
	for word := range strings.FieldsSeq(text) {
		if id, err := strconv.ParseUint(word, 10, 32); err == nil {
			all = append(all, uint32(id))
		}
	}
	return all
}

// mapsID reports whether the text of a uid_map or gid_map covers an ID of the node's namespace.
func mapsID(idMap string, id uint32) bool {
	for line := range strings.Lines(idMap) {
		if r := parseIDs(line); len(r) == 3 && id >= r[1] && id-r[1] < r[2] {
			return true
		}
	}
	return false
}

// is reports whether the caller acts as the given user.
func (c *credentials) is(uid uint32) bool { return c.identified && c.uid == uid }

// capable reports whether the caller has a capability, such as unix.CAP_CHOWN, in the node's user namespace.
func (c *credentials) capable(capability int) bool { return c.caps&(1<<capability) != 0 }

// isRoot reports whether the caller is root on this machine, for whom ID mappings make no difference.
func (c *credentials) isRoot() bool { return c.is(0) && c.override && !c.nested }

// may reports whether the caller has a right under p.
func (c *credentials) may(p namespace.Permission, want namespace.Right) bool {
	switch {
	case !c.identified:
		return p.AllowsAll(want)
	case c.override && (!c.nested || mapsID(c.uidMap, p.UID) && mapsID(c.gidMap, p.GID)):
		return true
	}
	return p.Allows(c.uid, c.groups, want)
}

// fsOwner returns the caller's filesystem user and group IDs. Kernels that support idmapped mounts
// send them only with requests that create an inode. Otherwise they come from /proc, and both are
// ids.UnknownUID for an unidentified caller.
func fsOwner(caller *fuse.Caller) fuse.Owner {
	if caller.Uid != ids.UnknownUID {
		return caller.Owner
	}
	c := parseCredentials(procStatus(caller.Pid))
	if !c.identified {
		return fuse.Owner{Uid: ids.UnknownUID, Gid: ids.UnknownUID}
	}
	return fuse.Owner{Uid: c.uid, Gid: c.groups[len(c.groups)-1]}
}

// mayKeepSetgid reports whether the caller may modify a file of group gid without clearing a setgid
// bit that confers no privilege.
func mayKeepSetgid(caller *fuse.Caller, gid uint32) bool {
	owner := fsOwner(caller)
	return owner.Uid == 0 || owner.Gid == gid || slices.Contains(parseCredentials(procStatus(caller.Pid)).groups, gid)
}

// hasCapSysAdmin reports whether a thread has CAP_SYS_ADMIN, which trusted.* attributes require.
func hasCapSysAdmin(thread uint32) bool {
	c := readCredentials(thread)
	return c.capable(unix.CAP_SYS_ADMIN)
}
