package main

import (
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"dfs/internal/linux/execpath"
)

// becomeFlusher marks the process as part of the I/O path (PR_SET_IO_FLUSHER in prctl(2)), which
// exempts it from global dirty page throttling. Otherwise a node deadlocks when the dirty pages
// belong to a loop-mounted image on its own mount.
//
// Only new threads inherit the flag, so the process re-executes itself once; call this before any
// side effect. Without CAP_SYS_RESOURCE, as in most containers, it does nothing.
func becomeFlusher() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if on, err := unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0); err != nil || on != 0 {
		return
	}
	path, err := execpath.Get()
	if err != nil || unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0) != nil {
		return
	}
	_ = syscall.Exec(path, os.Args, os.Environ()) // on failure, continue without the flag
}
