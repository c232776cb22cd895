package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"dfs/tests/delay"
)

// The comparison runs in a sandbox: it is the first process of new PID, mount and network namespaces.
// The servers can therefore use their standard ports and directories, and the kernel removes their
// processes and mounts however the comparison ends.

// address is an address of the sandbox's loopback interface. MooseFS and GlusterFS refuse 127.0.0.1.
const address = "198.51.100.1"

const sandboxVariable = "DFS_PEERS_SANDBOX"

func inSandbox() bool { return os.Getpid() == 1 && os.Getenv(sandboxVariable) != "" }

// runInSandbox runs this program again in a sandbox, with a temporary directory below dir.
func runInSandbox(ctx context.Context, dir string) error {
	if os.Geteuid() != 0 {
		return errors.New("the servers and their mounts need root")
	}
	top, err := os.MkdirTemp(dir, "dfs-peers-")
	if err == nil {
		top, err = filepath.Abs(top)
	}
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "/proc/self/exe", append(os.Args[1:], "--dir", top)...)
	cmd.Env = append(os.Environ(), sandboxVariable+"=1")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNET, Unshareflags: unix.CLONE_NEWNS, Pdeathsig: unix.SIGKILL,
	}
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(unix.SIGTERM) }, time.Minute
	return errors.Join(cmd.Run(), os.RemoveAll(top))
}

// setUpSandbox configures the new namespaces.
func setUpSandbox(dir string, roundTrip time.Duration) error {
	s := site{ctx: context.Background(), dir: dir}
	if err := unix.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	s.replace("/run")
	s.run("ip", "link", "set", "lo", "up")
	s.run("ip", "address", "add", address+"/24", "dev", "lo")
	if roundTrip > 0 {
		s.do(func() error { return delay.Packets(roundTrip, address) })
	}
	return s.err
}

// processes returns the IDs of all processes in the sandbox.
func processes() (pids []int) {
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// killAll kills the other processes in the sandbox, which fails all requests to their mounts.
func killAll() {
	if inSandbox() {
		unix.Kill(-1, unix.SIGKILL)
	}
}
