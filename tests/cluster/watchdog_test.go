package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
)

// pid returns the process that holds the data directory of node n, or 0.
func (c *cluster) pid(n int) int {
	pid, _ := control.Holder(c.data(n))
	return pid
}

// helpers returns the running watchdog processes whose parent is pid.
func helpers(pid int) (found []int) {
	all, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, path := range all {
		stat, _ := os.ReadFile(path)
		f := strings.Fields(string(stat))
		if len(f) > 3 && f[1] == "("+watchdog.Name+")" && f[2] != "Z" && f[3] == strconv.Itoa(pid) {
			helper, _ := strconv.Atoi(f[0])
			found = append(found, helper)
		}
	}
	return found
}

func exited(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err != nil || strings.Contains(string(stat), ") Z ")
}

// A node has exactly one watchdog, also after a reload and after the watchdog is killed.
func TestNodeKeepsWatchdog(t *testing.T) {
	c := start(t)
	c.dfs("node", "reload", "--data", c.data(1))
	node := c.pid(1)
	first := helpers(node)
	if len(first) != 1 {
		t.Fatalf("helpers after a reload: %v", first)
	}
	if err := unix.Kill(first[0], unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	var second []int
	waitFor(t, "a new watchdog", func() bool {
		second = helpers(node)
		return len(second) == 1 && !slices.Equal(first, second)
	})
	c.write(1, "file", "the mount still works")
	c.dfs("dev", "kill", c.dir, "1")
	c.dfs("dev", "restart", c.dir, "1")
	waitFor(t, "the watchdog to exit", func() bool { return exited(second[0]) })
}

// U12: a node that continues its mount after a kill still accepts the file handles of NFS clients, and gives out the
// same handles as the other nodes.
func TestFileHandlesAfterKill(t *testing.T) {
	c := start(t)
	c.write(1, "file", "text")
	run(t, c.path(1), "sync", "file", ".")
	handleOn := func(n int) unix.FileHandle {
		h, _, err := unix.NameToHandleAt(unix.AT_FDCWD, filepath.Join(c.path(n), "file"), 0)
		check(t, err)
		return h
	}
	handle := handleOn(1)
	before, err := unix.Open(c.path(1), unix.O_PATH|unix.O_CLOEXEC, 0)
	check(t, err)
	defer unix.Close(before)

	c.dfs("dev", "kill", c.dir, "1")
	c.dfs("dev", "restart", c.dir, "1")
	root, err := unix.Openat(before, ".", unix.O_RDONLY|unix.O_CLOEXEC, 0) // fails on a mount that was replaced
	check(t, err)
	defer unix.Close(root)
	fd, err := unix.OpenByHandleAt(root, handle, unix.O_RDONLY|unix.O_CLOEXEC)
	check(t, err)
	file := os.NewFile(uintptr(fd), "file")
	defer file.Close()
	if text, err := io.ReadAll(file); string(text) != "text" {
		t.Errorf("the handle leads to %q, %v", text, err)
	}
	for _, n := range []int{1, 2} {
		if now := handleOn(n); !slices.Equal(now.Bytes(), handle.Bytes()) {
			t.Errorf("node %d gives the handle %x, want %x", n, now.Bytes(), handle.Bytes())
		}
	}
}

// A stop signal unmounts even before the new binary can handle it. A crash does not.
func TestSignalDuringReload(t *testing.T) {
	own, _, install := installed(t)
	c := startProgram(t, own)
	c.program = binary
	for i, tc := range []struct {
		signal unix.Signal
		want   mountpoint.State
	}{{unix.SIGTERM, mountpoint.Free}, {unix.SIGINT, mountpoint.Free}, {unix.SIGKILL, mountpoint.Stale}} {
		n, started := i+1, filepath.Join(t.TempDir(), "started")
		const script = "#!/bin/sh\ncase \"$*\" in *--succession) exec '%s' \"$@\";; esac\n: >'%s'\nexec sleep 120\n"
		install(fmt.Appendf(nil, script, binary, started))
		node := c.pid(n)
		reload := exec.Command(binary, "node", "reload", "--data", c.data(n))
		if err := reload.Start(); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the new binary", func() bool { _, err := os.Stat(started); return err == nil })
		processes := append(helpers(node), node)
		if err := errors.Join(reload.Process.Kill(), unix.Kill(node, tc.signal)); err != nil {
			t.Fatal(err)
		}
		_ = reload.Wait()
		for _, pid := range processes {
			waitFor(t, "the node and its helper to exit", func() bool { return exited(pid) })
		}
		if got := mountpoint.StateOf(c.path(n)); got != tc.want {
			t.Errorf("%v: the mount point is in state %v, want %v", tc.signal, got, tc.want)
		}
		c.dfs("dev", "restart", c.dir, strconv.Itoa(n))
	}
}

// A mount whose terminal or pipeline goes away shuts down as after SIGTERM. Under nohup it stays.
func TestHangUp(t *testing.T) {
	for _, disposition := range []string{"--default-signal=HUP", "--ignore-signal=HUP"} {
		dir := t.TempDir()
		mount, data := filepath.Join(dir, "mount"), filepath.Join(dir, "data")
		check(t, os.Mkdir(mount, 0o700))
		t.Cleanup(func() { mountpoint.Detach(mount) })
		up := exec.CommandContext(t.Context(), "env", disposition, binary, "up", mount, "--data", data, "--log-level", "info")
		log, err := up.StderrPipe()
		check(t, errors.Join(err, up.Start()))
		waitFor(t, "the mount", func() bool { return mountpoint.StateOf(mount) == mountpoint.Live })
		check(t, log.Close())
		if disposition == "--ignore-signal=HUP" {
			check(t, up.Process.Signal(unix.SIGHUP))
			run(t, mount, "sh", "-c", "mkfifo $(seq 200) && sync .")
			check(t, up.Process.Signal(unix.SIGTERM))
		}
		waitFor(t, "the process to exit", func() bool { return up.Process.Signal(unix.SIGHUP) != nil || exited(up.Process.Pid) })
		if err := up.Wait(); err != nil || mountpoint.StateOf(mount) != mountpoint.Free {
			t.Errorf("env %s: dfs up ended with %v, and its mount point is in state %v", disposition, err, mountpoint.StateOf(mount))
		}
	}
}
