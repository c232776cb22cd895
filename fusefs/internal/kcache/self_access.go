package kcache

import (
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// FUSE has no notification that writes pages out without dropping them, nor one that moves a
// directory. The server gets both done by making system calls on its own mount.

const nodePrefix = "@v=node-"

// nodeName returns the name under which the server's own threads find a node in the root.
func nodeName(id uint64) string { return nodePrefix + strconv.FormatUint(id, 10) }

// ownThread identifies the requests that the server's own system calls cause.
type ownThread struct{ id atomic.Uint32 }

// run calls do on the thread. Calls must not overlap.
func (t *ownThread) run(do func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	t.id.Store(uint32(unix.Gettid()))
	defer t.id.Store(0)
	do()
}

// openat is openat(2) within run.
func (t *ownThread) openat(dir int, name string, flags int) (fd int, err error) {
	t.run(func() { fd, err = unix.Openat(dir, name, flags|unix.O_CLOEXEC|unix.O_NOFOLLOW, 0) })
	return fd, err
}

// sent reports whether a request with this thread ID comes from run.
func (t *ownThread) sent(thread uint32) bool { return thread != 0 && thread == t.id.Load() }

// NodeOfName returns the node ID that a thread of this Cache means by a name that it looks up. own is false
// for other threads and names. id is 0 if the name is malformed.
func (c *Cache) NodeOfName(thread uint32, name string) (id uint64, own bool) {
	digits, ok := strings.CutPrefix(name, nodePrefix)
	if !c.PagesOut(thread) && !(ok && c.Revalidates(thread)) {
		return 0, false
	}
	id, _ = strconv.ParseUint(digits, 10, 64)
	return id, true
}
