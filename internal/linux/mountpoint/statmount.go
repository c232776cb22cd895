package mountpoint

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/ids"
)

// This file has what proc_pid_mountinfo(5) does not show. It uses statmount(2) and listmount(2), which take
// CAP_SYS_ADMIN for another mount namespace.

// mountRequest is struct mnt_id_req.
type mountRequest struct {
	size, _                 uint32
	mount, param, namespace uint64
}

// mountStatus is struct statmount.
type mountStatus struct {
	_             [8]byte
	mask          uint64
	major, minor  uint32
	_             [32]byte
	id, _         uint32 // as in Mount.ID
	attr          uint64
	_             [80]byte
	users, groups textList
	_             [344]byte
	text          [24 << 10]byte // enough for twice the 340 ranges that a mapping may have
}

// A textList locates strings in mountStatus.text, each of which ends in a zero byte.
type textList struct{ count, offset uint32 }

// The bits of mountStatus.mask.
const (
	statBasic   = 0x1 | 0x2       // STATMOUNT_SB_BASIC, STATMOUNT_MNT_BASIC
	statMapping = 0x2000 | 0x4000 // STATMOUNT_MNT_UIDMAP, STATMOUNT_MNT_GIDMAP; since Linux 6.15
)

func (r mountRequest) call(number uintptr, out unsafe.Pointer, size uintptr) (int, error) {
	r.size = uint32(unsafe.Sizeof(r))
	n, _, errno := unix.Syscall6(number, uintptr(unsafe.Pointer(&r)), uintptr(out), size, 0, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

func (s *mountStatus) read(namespace, mount uint64) error {
	r := mountRequest{mount: mount, param: statBasic | statMapping, namespace: namespace}
	_, err := r.call(unix.SYS_STATMOUNT, unsafe.Pointer(s), unsafe.Sizeof(*s))
	return err
}

func (s *mountStatus) idMap(l textList) ids.IDMap {
	lines := strings.SplitN(string(s.text[l.offset:]), "\x00", int(l.count)+1)
	return ids.ParseIDMap(strings.Join(lines[:l.count], "\n"))
}

// namespaceOf returns the ID of the mount namespace of a process.
func namespaceOf(process string) (id uint64, _ error) {
	fd, err := unix.Open("/proc/"+process+"/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.NS_GET_MNTNS_ID, uintptr(unsafe.Pointer(&id)))
	if errno != 0 {
		return 0, errno
	}
	return id, nil
}

// RootOf returns the mount that has the root directory of a process, which ListOf omits after a chroot(2)
// to a directory that is no mount point. Type and Source are empty. It needs Linux 6.11.
func RootOf(process string) (Mount, error) {
	var st unix.Statx_t
	var s mountStatus
	namespace, err := namespaceOf(process)
	if err == nil { // the flag keeps the kernel from asking the filesystem
		err = unix.Statx(unix.AT_FDCWD, "/proc/"+process+"/root", unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID_UNIQUE, &st)
	}
	if err == nil {
		err = s.read(namespace, st.Mnt_id)
	}
	return Mount{
		Path: "/", ID: strconv.Itoa(int(s.id)), Device: fmt.Sprintf("%d:%d", s.major, s.minor),
		ReadOnly: s.attr&unix.MOUNT_ATTR_RDONLY != 0, Idmapped: s.attr&unix.MOUNT_ATTR_IDMAP != 0,
	}, err
}

var errNoMapping = errors.New("the mounts have no known ID mapping in common")

// CommonMapping returns the ID mapping of some mounts of a process. It fails unless all have the same one,
// and before Linux 6.15.
func CommonMapping(process string, mounts []Mount) (common *ids.Mapping, _ error) {
	if len(mounts) == 0 || slices.ContainsFunc(mounts, func(m Mount) bool { return !m.Idmapped }) {
		return nil, errNoMapping
	}
	namespace, err := namespaceOf(process)
	if err != nil {
		return nil, err
	}
	missing := map[string]bool{}
	for _, m := range mounts {
		missing[m.ID] = true
	}
	var s mountStatus
	var page [256]uint64
	const all = 1<<64 - 1 // LSMT_ROOT
	for r := (mountRequest{mount: all, namespace: namespace}); len(missing) > 0; {
		n, err := r.call(unix.SYS_LISTMOUNT, unsafe.Pointer(&page), uintptr(len(page)))
		if n == 0 {
			return nil, errors.Join(errNoMapping, err)
		}
		for _, mount := range page[:n] {
			if s.read(namespace, mount) != nil || !missing[strconv.Itoa(int(s.id))] {
				continue
			}
			delete(missing, strconv.Itoa(int(s.id)))
			mapping := &ids.Mapping{Users: s.idMap(s.users), Groups: s.idMap(s.groups)}
			if s.mask&statMapping != statMapping || common != nil && !reflect.DeepEqual(common, mapping) {
				return nil, errNoMapping
			}
			common = mapping
		}
		r.param = page[n-1]
	}
	return common, nil
}
