package proc

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Syscall is the system call in which a thread waits for a reply, from proc_pid_syscall(5). FUSE does
// not say why the kernel sends a request. The methods are all that the mount decides from it.
//
// If the call is unknown, all predicates but MayRename and Faults are false. The package comment lists the
// consequences.
type Syscall struct {
	thread uint32
	number int64 // -1 if unknown
	args   [6]uint64
	worker bool // the thread never runs a program, like the workers of io_uring
	faults bool
}

// syscallTimeout bounds the wait for a caller that was preempted after it queued its request.
const syscallTimeout = 2 * time.Second

// maxRunBeforeWait is more processor time than a thread needs between sending a request and waiting
// for the reply. A thread that runs for longer has sent an asynchronous request.
const maxRunBeforeWait = 10 * time.Millisecond

// SyscallOf returns the system call in which a thread waits for a reply.
func SyscallOf(thread uint32) Syscall {
	start := time.Now()
	var ranBefore time.Duration
	for {
		text := syscallFile.read(thread)
		waited := time.Since(start)
		switch {
		case text != "running\n" || waited > syscallTimeout:
			return parseSyscall(thread, text)
		case waited < time.Millisecond:
			_, _, _ = unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		default:
			ran := processorTime(thread)
			ranBefore = cmp.Or(ranBefore, ran)
			if ran-ranBefore > maxRunBeforeWait {
				return parseSyscall(thread, text)
			}
			time.Sleep(time.Millisecond)
		}
	}
}

// visibleThreads caches IsHidden. A slot has the latest thread whose call was known.
var visibleThreads [256]atomic.Uint32

// IsHidden reports whether SyscallOf cannot read the calls of a thread that waits for a reply. A thread
// that was visible lately counts as visible, so a program that opens many files costs one look.
func IsHidden(thread uint32) bool {
	slot := &visibleThreads[int(thread)%len(visibleThreads)]
	if thread == 0 || slot.Load() != thread && !SyscallOf(thread).Known() {
		return true
	}
	slot.Store(thread)
	return false
}

// processorTime returns the sum of utime and stime in proc_pid_stat(5) for one thread.
func processorTime(thread uint32) time.Duration {
	const utime, stime, tick = 14, 15, 10 * time.Millisecond
	stat := procFile(thread, fmt.Sprint("task/", thread, "/stat"))
	return time.Duration(statField(stat, utime)+statField(stat, stime)) * tick
}

// pwritev2Of32Bits has the number of pwritev2(2) for the 32-bit programs of each architecture.
var pwritev2Of32Bits = map[string]int64{"amd64": 379, "arm64": 393}

// amd64PathCalls maps the calls that newer architectures lack to the equivalents that take a directory
// descriptor first.
var amd64PathCalls = map[int64]int64{
	2:  unix.SYS_OPENAT,     // open
	21: unix.SYS_FACCESSAT,  // access
	82: unix.SYS_RENAMEAT,   // rename
	83: unix.SYS_MKDIRAT,    // mkdir
	84: unix.SYS_UNLINKAT,   // rmdir
	85: unix.SYS_OPENAT,     // creat, whose mode has none of the flags that EntersDirectory tests
	86: unix.SYS_LINKAT,     // link
	87: unix.SYS_UNLINKAT,   // unlink
	88: unix.SYS_SYMLINKAT,  // symlink
	89: unix.SYS_READLINKAT, // readlink
	90: unix.SYS_FCHMODAT,   // chmod
	92: unix.SYS_FCHOWNAT,   // chown
	94: unix.SYS_FCHOWNAT,   // lchown
}

func parseSyscall(thread uint32, text string) Syscall {
	in := Syscall{thread: thread, number: -1}
	words := strings.Fields(text)
	var registers [len(in.args) + 2]uint64 // the last two are the stack pointer and the program counter
	if len(words) != 1+len(registers) {
		in.worker = text == "-1 0x0 0x0\n"
		in.faults = strings.HasPrefix(text, "-1 ") && !in.worker
		return in
	}
	number, err := strconv.ParseInt(words[0], 10, 64)
	if err != nil {
		return in
	}
	for i := range registers {
		registers[i], _ = strconv.ParseUint(words[1+i], 0, 64)
	}
	copy(in.args[:], registers[:])
	switch addresses := registers[6] | registers[7]; {
	case addresses == 0: // the other registers are those of the thread that has created this one
		in.worker = true
	case addresses <= math.MaxUint32 && strconv.IntSize == 64: // a 32-bit program numbers its calls differently
		if number == pwritev2Of32Bits[runtime.GOARCH] {
			in.number = unix.SYS_PWRITEV2
		}
	case amd64PathCalls[number] != 0 && runtime.GOARCH == "amd64":
		in.number = amd64PathCalls[number]
		in.args = [6]uint64{0, in.args[0], in.args[1]}
	default:
		in.number = number
	}
	return in
}

// AccessMode returns the R_OK, W_OK and X_OK bits that the caller tests, or 0 in other calls.
func (in Syscall) AccessMode() uint64 {
	if in.number == unix.SYS_FACCESSAT || in.number == unix.SYS_FACCESSAT2 {
		return in.args[2]
	}
	return 0
}

// Chowns reports whether the call is chown(2) or one of its variants.
func (in Syscall) Chowns() bool {
	return in.number == unix.SYS_FCHOWN || in.number == unix.SYS_FCHOWNAT
}

// ReadsLink reports whether the caller asks for the text of the symbolic link with this name,
// rather than following the link on the way to another one.
func (in Syscall) ReadsLink(name string) bool {
	if in.number != unix.SYS_READLINKAT {
		return false
	}
	path, ok := in.path()
	return ok && (path == "" || path[strings.LastIndexByte(path, '/')+1:] == name)
}

// EntersDirectory reports whether the caller follows symbolic links to a directory that becomes, or
// may become, its working directory.
func (in Syscall) EntersDirectory() bool {
	if in.number == unix.SYS_OPENAT {
		return in.args[2]&(unix.O_DIRECTORY|unix.O_PATH) != 0 && in.args[2]&unix.O_NOFOLLOW == 0
	}
	return in.number == unix.SYS_CHDIR
}

// Climbs reports whether the path of the call contains "..", or cannot be read.
func (in Syscall) Climbs() bool {
	path, ok := in.path()
	return !ok || slices.Contains(strings.Split(path, "/"), "..")
}

// path returns the path argument of faccessat(2) or readlinkat(2). It touches only pages that the kernel
// has just read the path from.
func (in Syscall) path() (_ string, ok bool) {
	const portion = 256 // divides the page size
	var path []byte
	for len(path) < unix.PathMax {
		addr := in.args[1] + uint64(len(path))
		buf := in.memory(addr, portion-addr%portion)
		if buf == nil {
			break
		}
		text, _, ended := bytes.Cut(buf, []byte{0})
		path = append(path, text...)
		if ended {
			return string(path), true
		}
	}
	return "", false
}

// memory returns a range of the caller's memory, or nil unless all of the range can be read.
func (in Syscall) memory(addr, length uint64) []byte {
	if length == 0 {
		return nil
	}
	buf := make([]byte, length)
	local := unix.Iovec{Base: &buf[0]}
	local.SetLen(len(buf))
	remote := unix.RemoteIovec{Base: uintptr(addr), Len: len(buf)}
	n, err := unix.ProcessVMReadv(int(in.thread), []unix.Iovec{local}, []unix.RemoteIovec{remote}, 0)
	if err != nil || n < len(buf) {
		return nil
	}
	return buf
}

// Known reports whether the system call could be read.
func (in Syscall) Known() bool { return in.number >= 0 }

// MayRename reports whether the call is rename(2), one of its variants, or unknown.
func (in Syscall) MayRename() bool {
	return !in.Known() || in.number == unix.SYS_RENAMEAT || in.number == unix.SYS_RENAMEAT2
}

// HidesAttrs reports whether the call is one of the common calls that walk a path, and return no
// attributes to the program.
func (in Syscall) HidesAttrs() bool {
	switch in.number {
	case unix.SYS_OPENAT, unix.SYS_OPENAT2, unix.SYS_FACCESSAT, unix.SYS_FACCESSAT2, unix.SYS_READLINKAT,
		unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2, unix.SYS_UNLINKAT, unix.SYS_MKDIRAT, unix.SYS_MKNODAT,
		unix.SYS_LINKAT, unix.SYS_SYMLINKAT, unix.SYS_FCHMODAT, unix.SYS_FCHOWNAT, unix.SYS_UTIMENSAT,
		unix.SYS_TRUNCATE, unix.SYS_CHDIR, unix.SYS_EXECVE:
		return true
	}
	return false
}

// WaitsForOFDLock reports whether the call is fcntl(2) with F_OFD_SETLKW.
func (in Syscall) WaitsForOFDLock() bool {
	return in.number == unix.SYS_FCNTL && uint32(in.args[1]) == unix.F_OFD_SETLKW
}

// HoldsInodeLock reports whether the call is one of those that ask for a file's attributes while they
// hold the lock of its inode.
func (in Syscall) HoldsInodeLock() bool {
	switch in.number {
	case unix.SYS_LSEEK, unix.SYS_UTIMENSAT, unix.SYS_SETXATTR, unix.SYS_LSETXATTR, unix.SYS_FSETXATTR,
		unix.SYS_REMOVEXATTR, unix.SYS_LREMOVEXATTR, unix.SYS_FREMOVEXATTR:
		return true
	}
	return false
}

// Truncates reports whether the call is ftruncate(2).
func (in Syscall) Truncates() bool { return in.number == unix.SYS_FTRUNCATE }

// Faults reports whether the thread is in no system call, but in a page fault of its program.
func (in Syscall) Faults() bool { return in.faults }

// DiscardsSyncResult reports whether the call is one of those that sync a filesystem, but do not tell the
// program whether that has succeeded: sync(2), a remount, or an unmount of an overlay.
func (in Syscall) DiscardsSyncResult() bool {
	switch in.number {
	case unix.SYS_SYNC, unix.SYS_MOUNT, unix.SYS_FSCONFIG, unix.SYS_UMOUNT2:
		return true
	}
	return false
}
