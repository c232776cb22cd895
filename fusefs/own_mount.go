package fusefs

import (
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/linux/mountpoint"
)

// ownMount is the mount on which the server makes its own system calls; see kcache.Config.OpenRoot.
//
// The server makes such calls when no program waits for them, for example after the close of a locked
// file. Any use of the programs' mount, even only to clone it, would make an umount(2) at that moment fail
// with EBUSY. So the server mounts the connection a second time, without a mount point. A server without
// root cannot do that, and uses the programs' mount.
//
// The second mount keeps the filesystem alive after an unmount, so the server drops it after a moment.
type ownMount struct {
	conn   *conn.Conn
	public mountpoint.Mount
	// inUse is kcache.Cache.UsesRoot. The second mount stays while the kernel may have pages to write
	// back, because making a new mount waits for any sync(2) that is writing them. The mount also
	// outlasts the descriptors for the page-out, so that closing those never ends the filesystem.
	inUse func() bool
	apart bool // Config.Watchdog; see Server.unmountWith

	mu      sync.Mutex
	mounted bool
	fd      int
}

// ownMountLinger is how long the second mount is reused. Dropping a mount takes milliseconds.
const ownMountLinger = 100 * time.Millisecond

// openRoot opens the root of the filesystem with O_PATH.
//
// The calling thread may have a descriptor table of its own. So another goroutine makes the mount, and the
// caller reaches the mount's descriptor through /proc.
func (m *ownMount) openRoot() (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.mounted {
		var other sync.WaitGroup
		other.Go(m.mountLocked)
		other.Wait()
	}
	if !m.mounted {
		return m.public.OpenRoot()
	}
	return unix.Open("/proc/self/fd/"+strconv.Itoa(m.fd), unix.O_PATH|unix.O_CLOEXEC, 0)
}

func (m *ownMount) mountLocked() {
	fd, err := m.conn.MountAgain(m.public)
	if err != nil {
		return
	}
	m.fd = fd
	m.mounted = true
	go m.dropLater(fd)
}

// dropLater drops the second mount. The descriptors that were opened on it stay valid.
//
// If the programs' mount is gone, the close ends the filesystem, and waits for the server as umount(2) does.
func (m *ownMount) dropLater(fd int) {
	for needed := true; needed; {
		select {
		case <-m.conn.Done():
			needed = false
		case <-time.After(ownMountLinger):
			needed = m.inUse()
		}
	}
	m.mu.Lock()
	m.mounted = false
	m.mu.Unlock()
	if m.apart {
		mountpoint.CloseMount(fd)
	} else {
		unix.Close(fd)
	}
}
