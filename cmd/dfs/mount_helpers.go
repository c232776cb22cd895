package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/client/dial"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/rpc"
)

// helpers has the names under which mount(8) and umount(8) run this program. They take the type from
// /etc/fstab or the command line, where it is dfs, or from the kernel, which calls it fuse.dfs or
// fuseblk.dfs.
var helpers = map[string]func(ctx context.Context, args []string) int{
	"mount.dfs": mountHelper, "mount.fuse.dfs": mountHelper, "mount.fuseblk.dfs": mountHelper,
	"umount.fuse.dfs": umountHelper, "umount.fuseblk.dfs": umountHelper,
}

// The exit codes of mount(8) and umount(8).
const (
	incorrectInvocation = 1
	mountFailure        = 32
)

func mountHelper(ctx context.Context, args []string) int {
	defaults := "bg" // a machine may boot before its cluster
	if os.Geteuid() == 0 {
		// For mount(8), suid and dev are the defaults. It passes nosuid and nodev to a helper, but
		// drops suid and dev, so their absence is the only way in which it asks for them.
		defaults += ",suid,dev"
	}
	args = append([]string{"mount", "-o", defaults}, args...)
	switch run(ctx, args, os.Stdin, os.Stdout, os.Stderr) {
	case exitOK:
		return exitOK
	case exitUsage:
		return incorrectInvocation
	}
	return mountFailure
}

// umountSyncTimeout bounds the delay of a shutdown while the cluster is down.
const umountSyncTimeout = 10 * time.Second

// umountHelper makes the changes through a client durable, and leaves the rest to umount(8). The kernel does not
// wait for a FUSE server when it unmounts, so a machine that shuts down could stop its network first.
func umountHelper(ctx context.Context, args []string) int {
	if len(args) == 0 {
		return incorrectInvocation
	}
	path := args[0] // as in the mount table
	hurried := slices.ContainsFunc(args[1:], func(flag string) bool { return flag == "-f" || flag == "-l" })
	if m, _ := mountpoint.At(path); !hurried && dial.IsEnrolled(m.Source) {
		ctx, cancel := context.WithTimeout(ctx, umountSyncTimeout)
		defer cancel()
		if _, err := control.Sync.Call(ctx, m.Source, rpc.None{}); err != nil && ctx.Err() != nil {
			fmt.Fprintf(os.Stderr, "dfs: warning: the last changes to %s may not be durable: no node answers\n", path)
		}
	}
	args = append([]string{"umount", "--internal-only"}, args...)
	if os.Getuid() == 0 && strings.HasPrefix(path, "/") {
		args = append(args, "--no-canonicalize") // that would wait for a mount whose cluster is down
	}
	err := syscall.Exec("/bin/umount", args, os.Environ()) // a set-user-ID umount(8) passes no PATH
	report(os.Stderr, fmt.Errorf("execute /bin/umount: %w", err))
	return mountFailure
}
