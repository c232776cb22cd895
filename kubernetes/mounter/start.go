package mounter

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"dfs/fusefs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
)

// A container's end kills the processes in its cgroups, and takes away its root directory and its resolv.conf. So a
// mounter that is to outlive the plugin's pod gets the host's mount namespace, cgroups of its own, and a copy of the
// name servers. The pod must already share the host's network and process IDs.

// cgroupName is the name of the mounter's cgroup, at the top of each hierarchy.
const cgroupName = "dfs-csi"

// cpuWeights gives that cgroup ten times the default weight, in versions 1 and 2. By default the whole mounter would
// count as one thread beside all pods, although those wait for it in each call to a volume.
var cpuWeights = map[string]string{"cpu.shares": "10240", "cpu.weight": "1000"}

// Start starts the mounter and its keeper in the background, unless one of them runs. The caller must be the program in
// the shared directory. With onHost, it moves into the mounter's cgroups first.
func Start(ctx context.Context, state State, onHost bool) error {
	log, err := os.OpenFile(state.file(logName), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	if err := unix.Flock(int(log.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == unix.EWOULDBLOCK { // they inherit the lock
		return nil
	} else if err != nil {
		return errs.Wrap(errs.IO, err, "lock %s", log.Name())
	}
	if onHost {
		if err := leaveCgroups(); err != nil {
			return errs.Wrap(errs.IO, err, "leave the cgroups of the pod")
		}
	}
	// Children inherit this from the thread. Without it, an image that is loop-mounted from a volume can deadlock.
	runtime.LockOSThread()
	_ = unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0)
	return watchdog.StartKeeper(ctx, watchdog.Service{
		Path: state.file(programName), Args: []string{programName, "mounter", "--state", string(state)},
		Source: state.file(clientsName), Final: []int{0}, Pause: fusefs.OrphanDelay,
	}, log)
}

// leaveCgroups moves this process into the cgroup cgroupName of every hierarchy, of version 1 or 2.
func leaveCgroups() error {
	mounts, err := mountpoint.List()
	if err != nil {
		return err
	}
	moved := false
	for _, m := range mounts {
		const top = "/sys/fs/cgroup"
		if m.Type != "cgroup" && m.Type != "cgroup2" || m.Path != top && filepath.Dir(m.Path) != top {
			continue
		}
		dir := filepath.Join(m.Path, cgroupName)
		if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		for _, name := range []string{"cpuset.cpus", "cpuset.mems"} { // version 1 admits no process while they are empty
			if all, err := os.ReadFile(filepath.Join(m.Path, name)); err == nil && m.Type == "cgroup" {
				_ = os.WriteFile(filepath.Join(dir, name), all, 0) // the next write reports a failure
			}
		}
		for name, weight := range cpuWeights { // a hierarchy has at most one of these files
			_ = os.WriteFile(filepath.Join(dir, name), []byte(weight), 0)
		}
		if err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), fmt.Append(nil, os.Getpid()), 0); err != nil {
			return err
		}
		moved = true
	}
	if !moved {
		return errors.New("the host has no cgroups in /sys/fs/cgroup")
	}
	return nil
}

// runOnHost runs a command in the namespaces of enterHost, and returns its output.
func runOnHost(cmd *exec.Cmd) (output []byte, err error) {
	var thread sync.WaitGroup
	thread.Go(func() {
		runtime.LockOSThread()              // for ever, so that the thread ends with the goroutine
		if unix.Gettid() == unix.Getpid() { // but the main thread would stay, and /proc/self shows its mounts
			defer runtime.UnlockOSThread()
			output, err = runOnHost(cmd)
		} else if err = enterHost(); err == nil {
			output, err = cmd.CombinedOutput()
		}
	})
	thread.Wait()
	return output, err
}

// enterHost moves the calling thread into the mount and cgroup namespaces of process 1.
func enterHost() error {
	const advice = "the plugin's pod needs hostPID and a privileged container"
	if os.Getpid() == 1 {
		return hint.Add(errs.New(errs.NotPermitted, "the host's processes are not visible"), advice)
	}
	enter := func(namespace string) error {
		host, err := os.Open("/proc/1/ns/" + namespace)
		if err != nil {
			return err
		}
		defer host.Close()
		return unix.Setns(int(host.Fd()), 0)
	}
	// setns(2) refuses a thread that shares its root directory.
	if err := errors.Join(unix.Unshare(unix.CLONE_FS), enter("cgroup"), enter("mnt")); err != nil {
		return hint.Add(errs.Wrap(errs.NotPermitted, err, "enter the namespaces of the host"), advice)
	}
	return nil
}

// useResolver makes this process ask the name servers in a file like /etc/resolv.conf, in turn, while that has any.
func useResolver(path string) {
	var turn atomic.Uint32
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(
		ctx context.Context, network, address string,
	) (net.Conn, error) {
		text, _ := os.ReadFile(path) // a new plugin replaces it
		if servers := nameServers(string(text)); len(servers) > 0 {
			address = servers[int(turn.Add(1))%len(servers)]
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}}
}

// nameServers returns the addresses, with ports, in a text in the format of resolv.conf(5).
func nameServers(text string) (all []string) {
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) >= 2 && words[0] == "nameserver" && net.ParseIP(words[1]) != nil {
			all = append(all, net.JoinHostPort(words[1], "53"))
		}
	}
	return all
}
