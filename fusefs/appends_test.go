package fusefs

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
)

// U18: no line is lost or torn when one thread appends while another modifies earlier lines through
// a mapping.
func TestAppendsWithMapping(t *testing.T) {
	mount(t).client(t, "^TestClientAppendsWithMapping$")
}

func TestClientAppendsWithMapping(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	const lines, length = 2000, 100
	path := filepath.Join(clientDir, "f")
	line := func(i int) string { return fmt.Sprintf("........%0*d\n", length-9, i) }
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	must(t, err)
	defer f.Close()
	all, err := unix.Mmap(int(f.Fd()), 0, lines*length, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	stored := make([]byte, lines)
	var stop atomic.Bool
	stores := inBackground(func() {
		runtime.LockOSThread()
		for mark := byte(0); !stop.Load(); mark++ {
			var st unix.Stat_t
			if err := unix.Fstat(int(f.Fd()), &st); err != nil {
				t.Error(err)
				return
			}
			for i := int(st.Size) / length; i > max(0, int(st.Size)/length-3); i-- {
				stored[i-1] = 'a' + mark%26
				all[(i-1)*length] = stored[i-1]
			}
		}
	})
	a, err := os.OpenFile(path, os.O_RDWR|os.O_APPEND, 0)
	must(t, err)
	defer a.Close()
	for i := range lines {
		if _, err := a.WriteString(line(i)); err != nil {
			t.Error(err)
			break
		}
	}
	stop.Store(true)
	<-stores
	must(t, unix.Munmap(all))
	got := read(t, path)
	for i := range lines {
		want := []byte(line(i))
		if stored[i] != 0 {
			want[0] = stored[i]
		}
		if l := got[min(i*length, len(got)):min((i+1)*length, len(got))]; l != string(want) {
			t.Fatalf("U18: line %d is %q, want %q", i, l, want)
		}
	}
}

// U17: a large AIO append, which the kernel splits into concurrent requests, is stored in order.
func TestAppendInPieces(t *testing.T) { mount(t).client(t, "^TestClientAppendInPieces$") }

func TestClientAppendInPieces(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	const rounds, length = 10, 8*conn.MaxIO + 4096
	path := filepath.Join(clientDir, "f")
	fd, err := unix.Open(path, unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644)
	must(t, err)
	defer unix.Close(fd)
	data, err := unix.Mmap(-1, 0, length, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	must(t, err)
	var want []byte
	for round := range rounds {
		for at := 0; at < length; at += 8 {
			binary.NativeEndian.PutUint64(data[at:], uint64(round*length+at))
		}
		want = append(want, data...)
		if written, err := writeAsync(fd, data); written != length {
			t.Fatalf("%d bytes were written, want %d: %v", written, length, err)
		}
	}
	if got := read(t, path); got != string(want) {
		at := 0
		for at < min(len(got), len(want)) && got[at] == want[at] {
			at++
		}
		t.Errorf("file has %d bytes, want %d; first difference at %d", len(got), len(want), at)
	}
}

// writeAsync writes buffers with one request of io_submit(2), and waits for the result.
func writeAsync(fd int, buffers ...[]byte) (int, error) {
	var queue uintptr
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, 1, uintptr(unsafe.Pointer(&queue)), 0); errno != 0 {
		return 0, errno
	}
	defer unix.Syscall(unix.SYS_IO_DESTROY, queue, 0, 0)
	vectors := make([]unix.Iovec, len(buffers))
	for i, buffer := range buffers {
		vectors[i].Base = &buffer[0]
		vectors[i].SetLen(len(buffer))
	}
	const pwritev = 8    // IOCB_CMD_PWRITEV
	request := &struct { // struct iocb of linux/aio_abi.h
		_                       [2]uint64
		operation, _            uint16
		fd                      uint32
		vectors                 *unix.Iovec
		count, offset, _, flags uint64
	}{operation: pwritev, fd: uint32(fd), vectors: &vectors[0], count: uint64(len(vectors))}
	defer runtime.KeepAlive(request)
	if _, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, queue, 1, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return 0, errno
	}
	var event struct { // struct io_event
		_      [2]uint64
		result [2]int64
	}
	errno := unix.EINTR
	for errno == unix.EINTR {
		_, _, errno = unix.Syscall6(unix.SYS_IO_GETEVENTS, queue, 1, 1, uintptr(unsafe.Pointer(&event)), 0, 0)
	}
	if errno != 0 {
		return 0, errno
	}
	if event.result[0] < 0 {
		return 0, unix.Errno(-event.result[0])
	}
	return int(event.result[0]), nil
}
