package proc

import (
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// WriteFlags returns the flags of pwritev2(2) for each of the caller's writes that may have caused a
// WRITE of a file at an offset. appends says whether the descriptor has O_APPEND.
//
// The result is empty if the call is unknown or is no write. It can have several elements for
// io_submit(2) and io_uring(7), which take many writes at once.
func (in Syscall) WriteFlags(ino uint64, offset int64, appends bool) (flags []uint32) {
	var queued []queuedWrite
	switch {
	case in.number == unix.SYS_PWRITEV2:
		given := uint32(in.args[5])
		if Appends(given, appends) != appends && in.isOtherFile(int32(in.args[0]), ino) {
			return nil // the caller of an asynchronous write has gone on to another file
		}
		return []uint32{given}
	case slices.Contains(plainWrites, in.number):
		return []uint32{0}
	case in.number == unix.SYS_IO_SUBMIT:
		queued = in.submittedWrites()
	case in.worker || in.EntersRing():
		queued = in.ringWrites()
	}
	for _, w := range queued {
		if !slices.Contains(flags, w.flags) && (Appends(w.flags, appends) || w.mayCover(offset)) && in.mayBeFile(w.fd, ino) {
			flags = append(flags, w.flags)
		}
	}
	return flags
}

// EntersRing reports whether the call is io_uring_enter(2).
func (in Syscall) EntersRing() bool { return in.number == unix.SYS_IO_URING_ENTER }

// plainWrites are the calls that write to a file and take no flags for the write.
var plainWrites = []int64{
	unix.SYS_WRITE, unix.SYS_PWRITE64, unix.SYS_WRITEV, unix.SYS_PWRITEV,
	unix.SYS_SENDFILE, unix.SYS_SPLICE, unix.SYS_COPY_FILE_RANGE,
}

// Writes reports whether the call is one of those that write to a file. io_uring also truncates files,
// but only in its workers.
func (in Syscall) Writes() bool {
	return in.WritesSynchronously() || in.number == unix.SYS_IO_SUBMIT || in.EntersRing()
}

// WritesSynchronously is Writes without the calls for asynchronous I/O.
func (in Syscall) WritesSynchronously() bool {
	return slices.Contains(plainWrites, in.number) || in.number == unix.SYS_PWRITEV2
}

// WritesPlainly reports whether the call is write(2) or writev(2) on a file.
func (in Syscall) WritesPlainly(ino uint64) bool {
	return (in.number == unix.SYS_WRITE || in.number == unix.SYS_WRITEV) && in.mayBeFile(int32(in.args[0]), ino)
}

// Appends reports whether a write with the flags of pwritev2(2) goes to the end of the file.
func Appends(flags uint32, descriptorAppends bool) bool {
	return flags&unix.RWF_APPEND != 0 || descriptorAppends && flags&unix.RWF_NOAPPEND == 0
}

// A queuedWrite is a write in the caller's memory. A negative field is unknown.
type queuedWrite struct {
	fd             int32
	offset, length int64
	flags          uint32
}

func (w queuedWrite) mayCover(offset int64) bool {
	return w.offset < 0 || w.offset <= offset && (w.length < 0 || offset-w.offset < w.length)
}

// mayBeFile reports whether a descriptor of the caller may belong to an inode.
func (in Syscall) mayBeFile(fd int32, ino uint64) bool {
	return fd < 0 || in.inodeOf(fd) == strconv.FormatUint(ino, 10)
}

// isOtherFile reports whether a descriptor of the caller is known not to belong to an inode.
func (in Syscall) isOtherFile(fd int32, ino uint64) bool {
	found := in.inodeOf(fd)
	return found != "" && found != strconv.FormatUint(ino, 10)
}

// inodeOf returns the inode number of a descriptor of the caller in decimal, or "".
func (in Syscall) inodeOf(fd int32) string {
	return statusField(procFile(in.thread, fmt.Sprint("fdinfo/", fd)), "ino")
}

const (
	// entrySize is the size of both struct iocb and struct io_uring_sqe.
	entrySize = 64
	// maxEntries bounds the work for one request. It is the size of the largest ring.
	maxEntries = 32768
)

// submittedWrites returns the writes among the arguments of io_submit(2).
func (in Syscall) submittedWrites() (writes []queuedWrite) {
	const pointerSize = 8
	for pointer := range slices.Chunk(in.memory(in.args[2], pointerSize*min(in.args[1], maxEntries)), pointerSize) {
		if w, ok := parseControlBlock(in.memory(binary.LittleEndian.Uint64(pointer), entrySize)); ok {
			writes = append(writes, w)
		}
	}
	return writes
}

// parseControlBlock decodes a struct iocb of linux/aio_abi.h, if that is a write.
func parseControlBlock(b []byte) (w queuedWrite, ok bool) {
	const opWrite, opWriteVector = 1, 8
	if len(b) < entrySize {
		return w, false
	}
	op := binary.LittleEndian.Uint16(b[16:])
	w = queuedWrite{
		flags:  binary.LittleEndian.Uint32(b[12:]),
		fd:     int32(binary.LittleEndian.Uint32(b[20:])),
		length: int64(binary.LittleEndian.Uint64(b[32:])),
		offset: int64(binary.LittleEndian.Uint64(b[40:])),
	}
	if op == opWriteVector {
		w.length = -1
	}
	return w, op == opWrite || op == opWriteVector
}

// ringWrites returns the writes in the submission queues of the caller's process. An entry stays there
// until the process reuses its slot. So the result includes writes that have finished, and may lack
// one that has not.
func (in Syscall) ringWrites() (writes []queuedWrite) {
	const entriesOffset = " 10000000 " // IORING_OFF_SQES
	maps, _ := os.ReadFile(dirOf(in.thread) + "/maps")
	budget := uint64(maxEntries * entrySize)
	for line := range strings.Lines(string(maps)) {
		if !strings.HasSuffix(line, " anon_inode:[io_uring]\n") || !strings.Contains(line, entriesOffset) ||
			strings.Contains(line, "/") { // a file with such a name
			continue
		}
		var start, end uint64
		_, _ = fmt.Sscanf(line, "%x-%x", &start, &end)
		length := min(end-start, budget)
		budget -= length
		for entry := range slices.Chunk(in.memory(start, length), entrySize) {
			if w, ok := parseRingEntry(entry); ok {
				writes = append(writes, w)
			}
		}
	}
	return writes
}

// parseRingEntry decodes a struct io_uring_sqe of linux/io_uring.h, if that is a write.
func parseRingEntry(b []byte) (w queuedWrite, ok bool) {
	const opWriteVector, opWriteFixed, opWrite, opWriteVectorFixed = 2, 5, 23, 61
	const registeredFile = 1 << 0
	if len(b) < entrySize {
		return w, false
	}
	w = queuedWrite{
		fd:     int32(binary.LittleEndian.Uint32(b[4:])),
		offset: int64(binary.LittleEndian.Uint64(b[8:])),
		length: int64(binary.LittleEndian.Uint32(b[24:])),
		flags:  binary.LittleEndian.Uint32(b[28:]),
	}
	if b[1]&registeredFile != 0 {
		w.fd = -1
	}
	vector := b[0] == opWriteVector || b[0] == opWriteVectorFixed
	if vector {
		w.length = -1
	}
	return w, vector || b[0] == opWrite || b[0] == opWriteFixed
}
