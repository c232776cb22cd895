package fusefs

import (
	"bytes"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// intent is the system call behind a request, from proc_pid_syscall(5). FUSE does not say why the
// kernel resolves a path, and history needs to know in three places: access(2) with W_OK, chdir(2)
// to a relative time, and readlink(2) as opposed to following a link.
//
// The intent is unknown if the node may not trace the caller; all predicates are then false.
// Neither access control nor the immutability of history depends on it.
type intent struct {
	thread uint32
	number int64 // -1 if unknown
	args   [3]uint64
}

// intentTimeout bounds the wait for a caller that was preempted after it queued its request.
const intentTimeout = 2 * time.Second

// readIntent returns the system call in which a thread waits for a reply.
func readIntent(thread uint32) intent {
	start := time.Now()
	for {
		text := procFile(thread, "syscall")
		waited := time.Since(start)
		switch {
		case text != "running\n" || waited > intentTimeout:
			return parseIntent(thread, text)
		case waited < time.Millisecond:
			_, _, _ = unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		default:
			time.Sleep(time.Millisecond)
		}
	}
}

// amd64PathCalls maps open(2), access(2) and readlink(2), which newer architectures lack, to the
// equivalents that take a directory descriptor first.
var amd64PathCalls = map[int64]int64{2: unix.SYS_OPENAT, 21: unix.SYS_FACCESSAT, 89: unix.SYS_READLINKAT}

func parseIntent(thread uint32, text string) intent {
	in := intent{thread: thread, number: -1}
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

// accessMode returns the R_OK, W_OK and X_OK bits that the caller tests, or 0 in other calls.
func (in intent) accessMode() uint64 {
	if in.number == unix.SYS_FACCESSAT || in.number == unix.SYS_FACCESSAT2 {
		return in.args[2]
	}
	return 0
}

// readsLink reports whether the caller asks for the text of the symbolic link with this name,
// rather than following the link on the way to another one.
func (in intent) readsLink(name string) bool {
	if in.number != unix.SYS_READLINKAT {
		return false
	}
	path := in.path()
	return path == "" || path[strings.LastIndexByte(path, '/')+1:] == name
}

// entersDirectory reports whether the caller follows symbolic links to a directory that becomes, or
// may become, its working directory.
func (in intent) entersDirectory() bool {
	if in.number == unix.SYS_OPENAT {
		return in.args[2]&(unix.O_DIRECTORY|unix.O_PATH) != 0 && in.args[2]&unix.O_NOFOLLOW == 0
	}
	return in.number == unix.SYS_CHDIR
}

// climbs reports whether the path of the call contains "..".
func (in intent) climbs() bool { return slices.Contains(strings.Split(in.path(), "/"), "..") }

// path returns the path argument of faccessat(2) or readlinkat(2), or "" if it cannot be read. It
// touches only pages that the kernel has just read the path from.
func (in intent) path() string {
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
