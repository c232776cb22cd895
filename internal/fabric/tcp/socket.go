package tcp

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxIovecs is IOV_MAX, the maximum number of buffers per writev(2).
const maxIovecs = 1024

// directMax limits one direct read into a region, and thus how long the registry's lock is held.
const directMax = 1 << 20

// socket is a connected TCP or Unix socket that bypasses the runtime's netpoller. Callers wait for
// it in their own system calls, so incoming data wakes only the thread that handles it. The runtime
// would wake a second thread to look for more work.
type socket struct {
	fd int

	mu     sync.RWMutex // read-locked during reads and writes of fd
	closed bool

	// writeTimeoutMs limits how long a write to a Unix socket may make no progress. It is -1 for
	// TCP, where TCP_USER_TIMEOUT applies.
	writeTimeoutMs int

	iov [maxIovecs]unix.Iovec // scratch space for write, which never runs concurrently (K1)
}

// detach takes over the socket of nc and closes nc. If nc has none, it returns nil and leaves nc
// untouched.
func detach(nc net.Conn, deadAfter time.Duration) *socket {
	rc := rawConn(nc)
	if rc == nil {
		return nil
	}
	fd := -1
	err := error(nil)
	cerr := rc.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) })
	if cerr != nil || err != nil {
		return nil
	}
	_ = nc.Close() // the duplicate keeps the connection open
	s := &socket{fd: fd, writeTimeoutMs: -1}
	if _, local := nc.(*net.UnixConn); local {
		s.writeTimeoutMs = int(deadAfter.Milliseconds())
	}
	return s
}

// Close shuts the connection down. After it returns, no system call on the socket accesses memory.
// The caller must call free once no goroutine is waiting on the descriptor.
func (s *socket) Close() error {
	err := unix.Shutdown(s.fd, unix.SHUT_RDWR) // wakes goroutines blocked in await
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	return err
}

// free releases the descriptor after Close.
func (s *socket) free() { _ = unix.Close(s.fd) }

// write sends as much of b as it can without blocking, or all of b if wait is set.
func (s *socket) write(b *batch, wait bool) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for !b.done() {
		if s.closed {
			return net.ErrClosed
		}
		iov, size := s.gather(b)
		raceRelease()
		n, _, errno := syscall.RawSyscall(unix.SYS_WRITEV,
			uintptr(s.fd), uintptr(unsafe.Pointer(&iov[0])), uintptr(len(iov)))
		switch errno {
		case 0:
			b.advance(int(n))
		case syscall.EINTR:
			continue
		case syscall.EAGAIN:
		default:
			return os.NewSyscallError("writev", errno)
		}
		if errno == 0 && int(n) == size {
			continue
		}
		if !wait {
			return nil
		}
		if !s.await(unix.POLLOUT, s.writeTimeoutMs) {
			return os.NewSyscallError("writev", syscall.ETIMEDOUT)
		}
	}
	return nil
}

// await blocks until the socket is ready for the poll(2) events or is shut down. It returns false
// on timeout. A negative timeoutMs means no timeout.
func (s *socket) await(events int16, timeoutMs int) bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(s.fd), Events: events}}, timeoutMs)
	return n > 0 || err != nil // the next read or write reports any error
}

// gather returns iovecs for the unsent part of b, up to maxIovecs, and their total size.
func (s *socket) gather(b *batch) (iov []unix.Iovec, size int) {
	k := min(len(b.pieces)-b.sent, maxIovecs)
	for i := range k {
		p := b.unsent(i)
		raceReads(p)
		s.iov[i].Base = unsafe.SliceData(p)
		s.iov[i].SetLen(len(p))
		size += len(p)
	}
	return s.iov[:k], size
}

// read passes available input to d without blocking. Large payloads go directly into their regions,
// and everything else through buf. It returns the number of bytes read and whether the socket is
// drained.
func (s *socket) read(d *decoder, buf []byte) (n int, drained bool, err error) {
	direct, n, drained, err := s.receive(d, buf)
	if err != nil {
		return 0, false, err
	}
	return direct + n, drained, d.consume(buf[:n])
}

// readInto performs one non-blocking read. It returns 0 if no input is pending.
func (s *socket) readInto(p []byte) (int, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return 0, net.ErrClosed
	}
	iov := unix.Iovec{Base: unsafe.SliceData(p)}
	iov.SetLen(len(p))
	return s.readv([]unix.Iovec{iov})
}

// readv is a non-blocking readv(2). It returns 0 if no input is pending. The caller holds s.mu.
func (s *socket) readv(iov []unix.Iovec) (int, error) {
	got, _, errno := syscall.RawSyscall(unix.SYS_READV, uintptr(s.fd), uintptr(unsafe.Pointer(&iov[0])), uintptr(len(iov)))
	switch {
	case errno == syscall.EINTR || errno == syscall.EAGAIN:
		return 0, nil
	case errno != 0:
		return 0, os.NewSyscallError("readv", errno)
	case got == 0:
		return 0, io.EOF
	}
	raceAcquire()
	return int(got), nil
}

// receive performs one non-blocking readv under the registry's lock (K3). It returns the number of
// bytes read into a region (direct) and into buf (n).
func (s *socket) receive(d *decoder, buf []byte) (direct, n int, drained bool, err error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	d.regions.mu.RLock()
	defer d.regions.mu.RUnlock()
	if s.closed {
		return 0, 0, false, net.ErrClosed
	}
	mem := d.direct()
	if len(mem) > directMax {
		mem = mem[:directMax]
	}
	var iov [2]unix.Iovec
	k := 0
	if len(mem) > 0 {
		iov[0].Base = unsafe.SliceData(mem)
		iov[0].SetLen(len(mem))
		k = 1
	}
	// Read the following frames into buf, unless the payload extends beyond mem.
	if len(mem) == 0 || len(mem) == d.remaining {
		iov[k].Base = unsafe.SliceData(buf)
		iov[k].SetLen(len(buf))
		k++
	}
	got, err := s.readv(iov[:k])
	if got == 0 {
		return 0, 0, err == nil, err
	}
	drained = uint64(got) < uint64(iov[0].Len)+uint64(iov[1].Len)
	direct = min(got, len(mem))
	raceWrites(mem[:direct])
	d.advance(direct)
	return direct, got - direct, drained, nil
}
