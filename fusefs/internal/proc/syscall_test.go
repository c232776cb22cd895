package proc

import (
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// Registers that do not describe a native call lead to no guess.
func TestMisleadingCallers(t *testing.T) {
	const native, narrow, worker = "0x7ffc00000000 0x401000", "0xffd00000 0xf7f00000", "0x0 0x0"
	parse := func(number int64, addresses string) Syscall {
		return parseSyscall(0, fmt.Sprintln(number, "0x3 0x1000 0x2 0x0 0x0 0x10", addresses))
	}
	if parse(unix.SYS_FACCESSAT, native).AccessMode() != unix.W_OK {
		t.Error("a native call is not recognized")
	}
	if parse(unix.SYS_FACCESSAT, worker).Known() {
		t.Error("a worker of io_uring has the call of its creator")
	}
	if parse(unix.SYS_READLINKAT, native).ReadsLink("name") {
		t.Error("a path that cannot be read names the link")
	}
	if !parseSyscall(0, "-1 "+native+"\n").Faults() || parseSyscall(0, "-1 "+worker+"\n").Faults() ||
		parseSyscall(0, "").Faults() {
		t.Error("a page fault is not told from a worker or a hidden thread")
	}
	if strconv.IntSize == 64 {
		if parse(unix.SYS_FACCESSAT, narrow).Known() {
			t.Error("a 32-bit program has a native call")
		}
		flags := parse(pwritev2Of32Bits[runtime.GOARCH], narrow).WriteFlags(1, 0, false)
		if !slices.Equal(flags, []uint32{unix.RWF_APPEND}) {
			t.Errorf("pwritev2 of a 32-bit program has the flags %#x", flags)
		}
	}
}

// The caller controls its registers and its memory.
func FuzzCaller(f *testing.F) {
	f.Add([]byte("209 0x3 0xffffffffffffffff 0x2 0x0 0x0 0x10 0x7ffc00000000 0x401000\n"))
	f.Add(slices.Repeat([]byte{23}, entrySize))
	f.Fuzz(func(t *testing.T, b []byte) {
		parseSyscall(0, string(b)).WriteFlags(1, 0, false)
		_, isBlock := parseControlBlock(b)
		_, isEntry := parseRingEntry(b)
		if (isBlock || isEntry) && len(b) < entrySize {
			t.Error("a truncated write was accepted")
		}
	})
}
