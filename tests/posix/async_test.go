package posix

import (
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file has as much of io_uring(7) and io_submit(2) as it takes to run one operation at a time.

// Constants of linux/io_uring.h.
const (
	uringRead, uringWrite, uringRename = 22, 23, 35

	uringSetupPoll                 = 1 << 1
	uringEnterWait, uringEnterWake = 1 << 0, 1 << 1
	uringEntryAsync                = 1 << 4
	uringEntriesOffset             = 0x10000000
)

// uringParams is struct io_uring_params.
type uringParams struct {
	_, _, flags, _, idleMillis uint32
	_                          [5]uint32
	submissions, completions   struct {
		head, tail, _, _, _, entries uint32
		_                            [4]uint32
	}
}

// uringEntry is struct io_uring_sqe.
type uringEntry struct {
	op, flags       uint8
	_               uint16
	fd              int32
	offset, address uint64
	length, opFlags uint32
	_               [4]uint64
}

// A uring has one submission entry and two completion entries.
type uring struct {
	fd     uintptr
	params uringParams
	rings  []byte
	entry  *uringEntry
}

// A kernel thread takes the entries of polledRing, so its operations belong to no system call.
var (
	plainRing  = sync.OnceValues(func() (*uring, error) { return newUring(0) })
	polledRing = sync.OnceValues(func() (*uring, error) { return newUring(uringSetupPoll) })
)

func newUring(flags uint32) (*uring, error) {
	u := &uring{params: uringParams{flags: flags, idleMillis: 1}}
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, 1, uintptr(unsafe.Pointer(&u.params)), 0)
	if errno != 0 {
		return nil, errno
	}
	u.fd = fd
	entries, err := unix.Mmap(int(fd), uringEntriesOffset, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	u.entry = (*uringEntry)(unsafe.Pointer(&entries[0]))
	u.rings, err = unix.Mmap(int(fd), 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	return u, err
}

func (u *uring) word(offset uint32) *atomic.Uint32 {
	return (*atomic.Uint32)(unsafe.Pointer(&u.rings[offset]))
}

// runInRing submits an entry and returns its result.
func runInRing(ring func() (*uring, error), e uringEntry) (int, error) {
	u, err := ring()
	if err != nil {
		return 0, err
	}
	*u.entry = e
	u.word(u.params.submissions.tail).Add(1)
	head := u.word(u.params.completions.head)
	for head.Load() == u.word(u.params.completions.tail).Load() {
		waiting := u.word(u.params.submissions.tail).Load() - u.word(u.params.submissions.head).Load()
		_, _, errno := unix.Syscall6(unix.SYS_IO_URING_ENTER, u.fd, uintptr(waiting), 1,
			uringEnterWait|uringEnterWake, 0, 0)
		if errno != 0 && errno != unix.EINTR {
			return 0, errno
		}
	}
	const completionSize, resultOffset = 16, 8
	result := u.word(u.params.completions.entries + head.Load()%2*completionSize + resultOffset).Load()
	head.Add(1)
	*u.entry = uringEntry{} // TestMixedAppendFlags covers the entries that other programs leave behind
	return countOrErrno(int(int32(result)))
}

func countOrErrno(result int) (int, error) {
	if result < 0 {
		return 0, syscall.Errno(-result)
	}
	return result, nil
}

// pinned returns the address of a buffer, which stays valid until p is unpinned.
func pinned(p *runtime.Pinner, buf []byte) uint64 {
	p.Pin(&buf[0])
	return uint64(uintptr(unsafe.Pointer(&buf[0])))
}

func throughRing(ring func() (*uring, error), op, entryFlags uint8) transfer {
	return func(fd int, buf []byte, offset int64, flags int) (int, error) {
		var p runtime.Pinner
		defer p.Unpin()
		return runInRing(ring, uringEntry{
			op: op, flags: entryFlags, fd: int32(fd), offset: uint64(offset), address: pinned(&p, buf),
			length: uint32(len(buf)), opFlags: uint32(flags),
		})
	}
}

// leaveAppend creates a ring that looks as if it had appended to FD.
func leaveAppend(r *request, _ *reply) error {
	u, err := newUring(0)
	if err == nil {
		*u.entry = uringEntry{op: uringWrite, fd: int32(r.FD), length: 1, opFlags: unix.RWF_APPEND}
	}
	return err
}

// renameInRing is the call "rename", made by a worker thread of io_uring.
func renameInRing(r *request, _ *reply) error {
	var p runtime.Pinner
	defer p.Unpin()
	here := int32(unix.AT_FDCWD)
	_, err := runInRing(plainRing, uringEntry{
		op: uringRename, opFlags: uint32(r.A),
		fd: here, address: pinned(&p, []byte(r.Path+"\x00")),
		length: uint32(here), offset: pinned(&p, []byte(r.Path2+"\x00")),
	})
	return err
}

// Operations of linux/aio_abi.h.
const aioRead, aioWrite = 0, 1

// aioBlock is struct iocb on a little-endian machine.
type aioBlock struct {
	_               uint64
	_, flags        uint32
	op, _           uint16
	fd              uint32
	address, length uint64
	offset          int64
	_               [2]uint64
}

var aioContext = sync.OnceValues(newAIOContext)

func newAIOContext() (id uintptr, errno syscall.Errno) {
	_, _, errno = unix.Syscall(unix.SYS_IO_SETUP, 1, uintptr(unsafe.Pointer(&id)), 0)
	return id, errno
}

func throughAIO(context func() (uintptr, syscall.Errno), op uint16) transfer {
	return func(fd int, buf []byte, offset int64, flags int) (int, error) {
		id, errno := context()
		if errno != 0 {
			return 0, errno
		}
		var p runtime.Pinner
		defer p.Unpin()
		block := &aioBlock{
			flags: uint32(flags), op: op, fd: uint32(fd), address: pinned(&p, buf), length: uint64(len(buf)),
			offset: offset,
		}
		_, _, errno = unix.Syscall(unix.SYS_IO_SUBMIT, id, 1, uintptr(unsafe.Pointer(&block)))
		if errno != 0 {
			return 0, errno
		}
		var event struct{ _, _, result, _ int64 }
		for {
			_, _, errno = unix.Syscall6(unix.SYS_IO_GETEVENTS, id, 1, 1, uintptr(unsafe.Pointer(&event)), 0, 0)
			if errno == 0 {
				return countOrErrno(int(event.result))
			}
			if errno != unix.EINTR {
				return 0, errno
			}
		}
	}
}
