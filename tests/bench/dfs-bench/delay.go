package main

import (
	"fmt"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"dfs/tests/delay"
)

// namespaceVariable holds the ID of the process that has made itself a network namespace.
const namespaceVariable = "DFS_BENCH_NAMESPACE"

// addRoundTrip implements --round-trip. A new network namespace applies to one thread only, so that
// thread executes this program again.
func (e *env) addRoundTrip() error {
	if e.roundTrip <= 0 {
		return nil
	}
	if pid := fmt.Sprint(os.Getpid()); os.Getenv(namespaceVariable) != pid {
		runtime.LockOSThread()
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return usageError("run it as root", "--round-trip needs a network namespace: %v", err)
		}
		if err := os.Setenv(namespaceVariable, pid); err != nil {
			return err
		}
		return unix.Exec("/proc/self/exe", os.Args, os.Environ())
	}
	if err := delay.Packets(e.roundTrip); err != nil {
		return err
	}
	measured, err := delay.RoundTrip()
	if err != nil {
		return err
	}
	e.progress(fmt.Sprint("an idle round trip takes ", measured.Round(10*time.Microsecond)))
	return nil
}
