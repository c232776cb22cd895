package posix

import (
	"encoding/binary"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"

	"golang.org/x/sys/unix"
)

// A transfer reads or writes buf. flags are those of preadv2(2).
type transfer func(fd int, buf []byte, offset int64, flags int) (int, error)

// atPosition is the offset that stands for the descriptor's file position.
const atPosition = -1

// A way is one path on which bytes travel through the kernel.
type way struct {
	read, write transfer
	hasFlags    bool
	needsOffset bool // atPosition is not allowed
}

var ways = map[string]way{
	"plain":    {read: plainly(unix.Read, unix.Pread), write: plainly(unix.Write, unix.Pwrite)},
	"vector":   {read: inPieces(unix.Preadv2), write: inPieces(unix.Pwritev2), hasFlags: true},
	"sendfile": {read: readBySendfile, write: writeBySendfile},
	"splice":   {read: readBySplice, write: writeBySplice},
	"aio": {
		read: throughAIO(aioContext, aioRead), write: throughAIO(aioContext, aioWrite),
		hasFlags: true, needsOffset: true,
	},
	"uring": {
		read: throughRing(plainRing, uringRead, 0), write: throughRing(plainRing, uringWrite, 0), hasFlags: true,
	},
	"uring-worker": {
		read:  throughRing(plainRing, uringRead, uringEntryAsync),
		write: throughRing(plainRing, uringWrite, uringEntryAsync), hasFlags: true,
	},
	"uring-polled": {
		read: throughRing(polledRing, uringRead, 0), write: throughRing(polledRing, uringWrite, 0), hasFlags: true,
	},
	"mmap": {read: readByMapping, write: writeByMapping, needsOffset: true},
}

// get reads B bytes at offset A with the flags C.
func get(r *request, out *reply) error {
	buf := make([]byte, r.B)
	n, err := ways[r.Way].read(r.FD, buf, r.A, int(r.C))
	out.N = int64(max(n, 0))
	out.Data = buf[:out.N]
	return err
}

// put writes Data at offset A with the flags C.
func put(r *request, out *reply) error {
	n, err := ways[r.Way].write(r.FD, r.Data, r.A, int(r.C))
	out.N = int64(max(n, 0))
	return err
}

// putFromBadAddress is put with a buffer that the kernel cannot read, except for the first piece if there
// are over two. The way must not touch the buffer.
func putFromBadAddress(r *request, out *reply) error {
	buf, err := unix.Mmap(-1, 0, len(r.Data), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return err
	}
	defer unix.Munmap(buf)
	readable := 0
	if len(buf) > 2*piece {
		readable = copy(buf, r.Data[:piece])
	}
	if err := unix.Mprotect(buf[readable:], unix.PROT_NONE); err != nil {
		return err
	}
	r.Data = buf
	return put(r, out)
}

// copyBetween copies B bytes from offset A of FD to offset C of FD2 with copy_file_range(2).
func copyBetween(r *request, out *reply) error {
	n, err := unix.CopyFileRange(r.FD, offsetPointer(r.A), r.FD2, offsetPointer(r.C), int(r.B), 0)
	out.N = int64(n)
	return err
}

func offsetPointer(offset int64) *int64 {
	if offset == atPosition {
		return nil
	}
	return &offset
}

func plainly(call func(int, []byte) (int, error), callAt func(int, []byte, int64) (int, error)) transfer {
	return func(fd int, buf []byte, offset int64, _ int) (int, error) {
		if offset == atPosition {
			return call(fd, buf)
		}
		return callAt(fd, buf, offset)
	}
}

// inPieces passes up to 300 buffers, which is more than one direct FUSE request holds.
func inPieces(call func(int, [][]byte, int64, int) (int, error)) transfer {
	return func(fd int, buf []byte, offset int64, flags int) (int, error) {
		return call(fd, slices.Collect(slices.Chunk(buf, 32+len(buf)/300)), offset, flags)
	}
}

// withPipe calls use with a pipe that has room for any transfer of the tests.
func withPipe(use func(out, in int) (int, error)) (int, error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return 0, err
	}
	defer unix.Close(ends[0])
	defer unix.Close(ends[1])
	if _, err := unix.FcntlInt(uintptr(ends[0]), unix.F_SETPIPE_SZ, 1<<20); err != nil {
		return 0, err
	}
	return use(ends[0], ends[1])
}

func readBySplice(fd int, buf []byte, offset int64, _ int) (int, error) {
	return withPipe(func(out, in int) (int, error) {
		n, err := unix.Splice(fd, offsetPointer(offset), in, nil, len(buf), 0)
		if n <= 0 {
			return 0, err
		}
		return unix.Read(out, buf)
	})
}

func writeBySplice(fd int, buf []byte, offset int64, _ int) (int, error) {
	return withPipe(func(out, in int) (int, error) {
		if _, err := unix.Write(in, buf); err != nil {
			return 0, err
		}
		n, err := unix.Splice(out, nil, fd, offsetPointer(offset), len(buf), 0)
		return int(n), err
	})
}

func readBySendfile(fd int, buf []byte, offset int64, _ int) (int, error) {
	memory, err := unix.MemfdCreate("sendfile", unix.MFD_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(memory)
	if _, err := unix.Sendfile(memory, fd, offsetPointer(offset), len(buf)); err != nil {
		return 0, err
	}
	return unix.Pread(memory, buf, 0)
}

func writeBySendfile(fd int, buf []byte, offset int64, _ int) (int, error) {
	memory, err := unix.MemfdCreate("sendfile", unix.MFD_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(memory)
	if _, err := unix.Pwrite(memory, buf, 0); err != nil {
		return 0, err
	}
	if offset != atPosition {
		if _, err := unix.Seek(fd, offset, unix.SEEK_SET); err != nil {
			return 0, err
		}
	}
	return unix.Sendfile(fd, memory, nil, len(buf))
}

// mapped is the agent's mapping, from the call "store" until the call "unmap".
var mapped []byte

// accessMapping maps a whole file, and passes the part after offset to access. SIGBUS becomes EFAULT.
func accessMapping(fd, protection int, offset int64, access func([]byte) int) (n int, err error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Size <= offset {
		return 0, err
	}
	mapped, err = unix.Mmap(fd, 0, int(st.Size), protection, unix.MAP_SHARED)
	if err != nil {
		return 0, err
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if recover() != nil {
			err = unix.EFAULT
		}
	}()
	return access(mapped[offset:]), nil
}

// store stores Data at offset A, as far as the file reaches, and leaves the pages dirty.
func store(r *request, out *reply) error {
	n, err := accessMapping(r.FD, unix.PROT_READ|unix.PROT_WRITE, r.A, func(m []byte) int { return copy(m, r.Data) })
	out.N = int64(n)
	return err
}

// unmap writes back the agent's mapping, and removes it.
func unmap(*request, *reply) error {
	if mapped == nil {
		return nil
	}
	err := errors.Join(unix.Msync(mapped, unix.MS_SYNC), unix.Munmap(mapped))
	mapped = nil
	return err
}

func readByMapping(fd int, buf []byte, offset int64, _ int) (int, error) {
	n, err := accessMapping(fd, unix.PROT_READ, offset, func(m []byte) int { return copy(buf, m) })
	return n, errors.Join(err, unmap(nil, nil))
}

func writeByMapping(fd int, buf []byte, offset int64, _ int) (int, error) {
	n, err := accessMapping(fd, unix.PROT_READ|unix.PROT_WRITE, offset, func(m []byte) int { return copy(m, buf) })
	return n, errors.Join(err, unmap(nil, nil))
}

// getdents reads up to B bytes of a directory from offset A. N is the offset after the last name.
func getdents(r *request, out *reply) error {
	if _, err := unix.Seek(r.FD, r.A, unix.SEEK_SET); err != nil {
		return err
	}
	buf := make([]byte, r.B)
	n, err := unix.Getdents(r.FD, buf)
	const offsetAt, lengthAt, nameAt = 8, 16, 19 // in struct linux_dirent64
	for rest := buf[:max(n, 0)]; len(rest) > 0; rest = rest[binary.NativeEndian.Uint16(rest[lengthAt:]):] {
		out.N = int64(binary.NativeEndian.Uint64(rest[offsetAt:]))
		out.Names = append(out.Names, unix.ByteSliceToString(rest[nameAt:]))
	}
	return err
}

// burst creates the directory Path with enough files to begin a burst (docs/consistency.md).
func burst(r *request, _ *reply) error {
	err := unix.Mkdir(r.Path, 0o777)
	for i := 0; i < 48 && err == nil; i++ {
		err = unix.Mknod(fmt.Sprint(r.Path, "/filler", i), unix.S_IFREG|0o666, 0)
	}
	return err
}
