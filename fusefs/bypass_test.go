package fusefs

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

// U39: a mapping shows each overwrite through a descriptor that was opened with O_APPEND, and undoes none.
func TestOverwritesWithMapping(t *testing.T) { mount(t).client(t, "^TestClientOverwritesWithMapping$") }

func TestClientOverwritesWithMapping(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	path := filepath.Join(clientDir, "f")
	mapper, err := os.Create(path)
	must(t, err)
	defer mapper.Close()
	must(t, mapper.Truncate(4096))
	page, err := unix.Mmap(int(mapper.Fd()), 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(page)
	writer, err := unix.Open(path, unix.O_WRONLY|unix.O_APPEND, 0)
	must(t, err)
	defer unix.Close(writer)
	_, err = unix.FcntlInt(uintptr(writer), unix.F_SETFL, 0)
	must(t, err)

	var stop atomic.Bool
	stores := uint64(0)
	stored := inBackground(func() {
		runtime.LockOSThread()
		for !stop.Load() {
			stores++
			binary.LittleEndian.PutUint64(page[8:], stores)
		}
	})
	const writes = 300
	for i := uint64(1); i <= writes && !t.Failed(); i++ {
		_, err := unix.Pwrite(writer, binary.LittleEndian.AppendUint64(nil, i), 0)
		if got := binary.LittleEndian.Uint64(page); err != nil || got != i {
			t.Errorf("after write %d, the mapping shows write %d; error: %v", i, got, err)
		}
	}
	stop.Store(true)
	<-stored
	want := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, writes), stores)
	if got := read(t, path)[:16]; got != string(want) {
		t.Errorf("the file begins with %x, want %x", got, want)
	}
}
