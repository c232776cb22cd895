package proc

import (
	"bytes"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Syscall is the system call in which a thread waits for a reply, from proc_pid_syscall(5). FUSE does
// not say why the kernel sends a request. The methods are all that the mount decides from it.
//
// The call is unknown if the node may not trace the caller, and all predicates are then false.
// Neither access control nor the immutability of history depends on it.
type Syscall struct {
	thread uint32
	number int64 // -1 if unknown
	args   [3]uint64
}

// syscallTimeout bounds the wait for a caller that was preempted after it queued its request.
const syscallTimeout = 2 * time.Second

// SyscallOf returns the system call in which a thread waits for a reply.
func SyscallOf(thread uint32) Syscall {
	start := time.Now()
	for {
		text := syscallFile.read(thread)
		waited := time.Since(start)
		switch {
		case text != "running\n" || waited > syscallTimeout:
			return parseSyscall(thread, text)
		case waited < time.Millisecond:
			_, _, _ = unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		default:
			time.Sleep(time.Millisecond)
		}
	}
}

// amd64PathCalls maps open(2), access(2), rename(2), readlink(2), chown(2) and lchown(2), which newer
// architectures lack, to the equivalents that take a directory descriptor first.
var amd64PathCalls = map[int64]int64{
	2: unix.SYS_OPENAT, 21: unix.SYS_FACCESSAT, 82: unix.SYS_RENAMEAT, 89: unix.SYS_READLINKAT,
	92: unix.SYS_FCHOWNAT, 94: unix.SYS_FCHOWNAT,
}

func parseSyscall(thread uint32, text string) Syscall {
	in := Syscall{thread: thread, number: -1}
	words := strings.Fields(text)
	if len(words) <= len(in.args) {
		return in
	}
	in.number, _ = strconv.ParseInt(words[0], 10, 64)
	for i := range in.args {
		in.args[i], _ = strconv.ParseUint(words[1+i], 0, 64)
	}
	if at, ok := amd64PathCalls[in.number]; ok && runtime.GOARCH == "amd64" {
		in.number, in.args = at, [3]uint64{0, in.args[0], in.args[1]}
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
	path := in.path()
	return path == "" || path[strings.LastIndexByte(path, '/')+1:] == name
}

// EntersDirectory reports whether the caller follows symbolic links to a directory that becomes, or
// may become, its working directory.
func (in Syscall) EntersDirectory() bool {
	if in.number == unix.SYS_OPENAT {
		return in.args[2]&(unix.O_DIRECTORY|unix.O_PATH) != 0 && in.args[2]&unix.O_NOFOLLOW == 0
	}
	return in.number == unix.SYS_CHDIR
}

// Climbs reports whether the path of the call contains "..".
func (in Syscall) Climbs() bool { return slices.Contains(strings.Split(in.path(), "/"), "..") }

// path returns the path argument of faccessat(2) or readlinkat(2), or "" if it cannot be read. It
// touches only pages that the kernel has just read the path from.
func (in Syscall) path() string {
	const chunk = 256 // divides the page size
	var path []byte
	for addr := uintptr(in.args[1]); len(path) < unix.PathMax; {
		buf := make([]byte, chunk-addr%chunk)
		local := unix.Iovec{Base: &buf[0]}
		local.SetLen(len(buf))
		remote := unix.RemoteIovec{Base: addr, Len: len(buf)}
		_, err := unix.ProcessVMReadv(int(in.thread), []unix.Iovec{local}, []unix.RemoteIovec{remote}, 0)
		if err != nil {
			break
		}
		text, _, ended := bytes.Cut(buf, []byte{0})
		path = append(path, text...)
		if ended {
			return string(path)
		}
		addr += uintptr(len(buf))
	}
	return ""
}

// Known reports whether the system call could be read.
func (in Syscall) Known() bool { return in.number >= 0 }

// Renames reports whether the call is rename(2) or one of its variants.
func (in Syscall) Renames() bool {
	return in.number == unix.SYS_RENAMEAT || in.number == unix.SYS_RENAMEAT2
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

// Reads reports whether the call is read(2), one of its variants, or a copy within the kernel.
func (in Syscall) Reads() bool {
	switch in.number {
	case unix.SYS_READ, unix.SYS_PREAD64, unix.SYS_READV, unix.SYS_PREADV, unix.SYS_PREADV2,
		unix.SYS_SENDFILE, unix.SYS_SPLICE, unix.SYS_COPY_FILE_RANGE:
		return true
	}
	return false
}
