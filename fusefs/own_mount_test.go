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
