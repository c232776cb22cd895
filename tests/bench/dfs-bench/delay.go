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

// enterNamespace gives the process a network namespace of its own, for an option. A new namespace
// applies to one thread only, so that thread executes this program again.
func enterNamespace(option string) error {
	pid := fmt.Sprint(os.Getpid())
	if os.Getenv(namespaceVariable) == pid {
		return nil
	}
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return usageError("run it as root", "%s needs a network namespace: %v", option, err)
	}
	if err := os.Setenv(namespaceVariable, pid); err != nil {
		return err
	}
	return unix.Exec("/proc/self/exe", os.Args, os.Environ())
}

// slowClients implements --client-link.
func slowClients(megabitsPerSecond int) error {
	if err := enterNamespace("--client-link"); err != nil {
		return err
	}
	return delay.SlowLink(megabitsPerSecond)
}

// addRoundTrip implements --round-trip.
func (e *env) addRoundTrip() error {
	if e.roundTrip <= 0 {
		return nil
	}
	if err := enterNamespace("--round-trip"); err != nil {
		return err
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
