package fusefs

import (
	"encoding/binary"
	"fmt"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/linux/mountpoint"
)

// The server's own system calls never use the programs' mount, which would make umount(2) fail now and then.
//
// The first umount with MNT_EXPIRE marks a mount, any use clears the mark, and the second umount succeeds
// only if the mark is still there. The program works on a bind mount meanwhile.
func TestServerLeavesMountUnused(t *testing.T) {
	m := mount(t)
	other := &testMount{dir: t.TempDir()}
	must(t, unix.Mount(m.dir, other.dir, "", unix.MS_BIND, ""))
	defer unix.Unmount(other.dir, unix.MNT_DETACH)
	// An unrelated process that looks at all mounts clears the mark too, so the test may need another round.
	eventually(t, "the mount stays unused while the server writes pages back", func() bool {
		eventually(t, "all handles are closed", func() bool { return m.Stats().Handles == 0 })
		_ = unix.Unmount(m.dir, unix.MNT_EXPIRE)
		other.sh(t, "exec 3<> file; echo text >&3; flock 3; flock -u 3")
		if unix.Unmount(m.dir, unix.MNT_EXPIRE) == nil {
			return true
		}
		m.sh(t, "true") // clears the new mark
		return false
	})
}

// If the second mount is the last, its close waits for the server. The waiting thread must not have the connection.
func TestDropOfLastMount(t *testing.T) {
	m := mount(t)
	if _, isBlock := m.mount.BlockDevice(); !isBlock {
		t.Log("this kernel needs no loop device, or has none, so an unmount sends no request")
		return
	}
	second, err := m.conn.MountAgain(m.mount)
	must(t, err)
	h, err := m.Abandon()
	must(t, err)
	var dropping sync.WaitGroup
	defer dropping.Wait()
	defer unix.Close(h.Connection)
	must(t, mountpoint.Detach(m.dir))
	own := &ownMount{conn: m.conn, apart: true, inUse: func() bool { return false }}
	dropping.Go(func() { own.dropLater(second) })

	must(t, unix.SetNonblock(h.Connection, false))
	request := make([]byte, 4<<20)
	for opcode := uint32(0); opcode != conn.OpSyncfs && opcode != conn.OpDestroy; {
		if _, err := unix.Read(h.Connection, request); err != unix.EINTR {
			must(t, err)
		}
		opcode = binary.NativeEndian.Uint32(request[4:])
	}
	thread := binary.NativeEndian.Uint32(request[32:])
	if file, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", thread, h.Connection)); err == nil && file == "/dev/fuse" {
		t.Error("the thread that waits for the server keeps the connection open")
	}
}
