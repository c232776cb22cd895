package mountpoint

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// Type is the Mount.Type of every dfs mount.
const Type = "fuse.dfs"

// blockType is what the kernel reports instead of Type for a mount with a Mount.BlockDevice.
const blockType = "fuseblk.dfs"

// Mount is an entry of the kernel's mount table; see proc_pid_mountinfo(5).
type Mount struct {
	Path   string // mount point
	Type   string // filesystem type, for example "ext4" or Type
	Source string // mount source; for dfs, the data directory of the node
	ID     string // mount ID in decimal; the kernel may reuse it after an unmount

	Root               string // the directory of its filesystem that it shows; "/" unless it is a bind mount
	Device             string // "MAJOR:MINOR"; all mounts of one filesystem have the same
	ReadOnly, Idmapped bool   // of this mount

	// Covered has the paths on which other mounts hide this one, from the root of its filesystem and with a
	// leading slash. A writable bind mount of a path onto itself hides nothing.
	Covered []string
}

// BlockDevice returns the number of the block device that the filesystem occupies, if there is one.
func (m Mount) BlockDevice() (device uint64, ok bool) {
	var major, minor uint32
	_, err := fmt.Sscanf(m.Device, "%d:%d", &major, &minor)
	return unix.Mkdev(major, minor), err == nil && major != 0
}

// List returns the mounts visible to this process, in mount order. A later mount hides an earlier
// one on the same path.
func List() ([]Mount, error) { return ListOf("self") }

// ListOf is List for the process or thread with a name in /proc.
func ListOf(process string) ([]Mount, error) {
	// A thread with a descriptor table of its own may get here, so this must use no other descriptor.
	// os.Open would add the file to the runtime's poller and, under go test, write to the test log.
	path := "/proc/" + process + "/mountinfo"
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	f := os.NewFile(uintptr(fd), path)
	defer f.Close()
	return parse(f)
}

// parse reads a mount table in the format of proc_pid_mountinfo(5).
func parse(r io.Reader) ([]Mount, error) {
	infos, err := mountinfo.GetMountsFromReader(r, nil)
	if err != nil {
		return nil, err
	}
	mounts := make([]Mount, len(infos))
	byID := make(map[int]int, len(infos))
	for i, m := range infos {
		byID[m.ID] = i
		if m.FSType == blockType {
			m.FSType = Type
		}
		options := strings.Split(m.Options, ",")
		mounts[i] = Mount{
			Path: m.Mountpoint, Type: m.FSType, Source: m.Source, ID: strconv.Itoa(m.ID),
			Root: m.Root, Device: fmt.Sprintf("%d:%d", m.Major, m.Minor),
			ReadOnly: slices.Contains(options, "ro"), Idmapped: slices.Contains(options, "idmapped"),
		}
	}
	for i, m := range infos {
		if p, ok := byID[m.Parent]; ok && p != i {
			path := filepath.Join(infos[p].Root, strings.TrimPrefix(m.Mountpoint, infos[p].Mountpoint))
			if mounts[i].Device != mounts[p].Device || m.Root != path || mounts[i].ReadOnly {
				mounts[p].Covered = append(mounts[p].Covered, path)
			}
		}
	}
	return mounts, nil
}

// At returns the topmost mount whose mount point is path, if any. It follows symbolic links.
func At(path string) (Mount, bool) {
	all, err := List()
	if err != nil {
		return Mount{}, false
	}
	if full, err := resolve(path); err == nil {
		path = full
	}
	for _, m := range slices.Backward(all) {
		// The latest mount need not be on top. If path is a shared bind mount of itself, the kernel
		// puts a copy of each new mount below the bind mount.
		if m.Path == path && !slices.Contains(m.Covered, m.Root) {
			return m, true
		}
	}
	return Mount{}, false
}

// Find returns the current entry for m, if it is still mounted. The path differs from m.Path if an
// ancestor directory was renamed.
func (m Mount) Find() (Mount, bool) {
	all, err := List()
	i := slices.IndexFunc(all, func(o Mount) bool { return o.ID == m.ID && o.Type == m.Type && o.Source == m.Source })
	if err != nil || i < 0 {
		return Mount{}, false
	}
	return all[i], true
}

// resolve returns path with symbolic links resolved, as it appears in the mount table. It uses
// O_PATH to avoid sending a request to a filesystem mounted on path.
func resolve(path string) (string, error) {
	found := make(chan string, 1)
	err := withTimeout("open "+path, func() error {
		fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		full, err := os.Readlink("/proc/self/fd/" + strconv.Itoa(fd))
		found <- full
		return err
	})
	if err != nil {
		return "", err
	}
	return <-found, nil
}
