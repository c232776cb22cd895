package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/linux/mountpoint"

	"github.com/spf13/cobra"
)

// completionTimeout bounds the wait for a mount, which blocks while it has no quorum.
const completionTimeout = 2 * time.Second

// completeTimes makes the shell complete the named flags of cmd with times and snapshots.
func completeTimes(cmd *cobra.Command, flags ...string) {
	complete := func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
		defer cancel()
		found := make(chan []string, 1)
		go func() { found <- snapshotsNear(ctx, args) }()
		var times []string
		select {
		case times = <-found:
		case <-ctx.Done():
		}
		times = append(times, "-10m", "-1h", "-1d", "-1w", time.Now().Format(time.DateOnly))
		return slices.DeleteFunc(times, func(t string) bool { return !strings.HasPrefix(t, prefix) }),
			cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveKeepOrder
	}
	for _, flag := range flags {
		_ = cmd.RegisterFlagCompletionFunc(flag, complete) // fails only if the flag does not exist
	}
}

// snapshotsNear lists the snapshots that contain the first of paths that is in a mount, or else
// the working directory, or else the first dfs mount of the machine.
func snapshotsNear(ctx context.Context, paths []string) []string {
	paths = append(slices.Clone(paths), ".")
	mounts, _ := mountpoint.List()
	for _, m := range mounts {
		if m.Type == mountpoint.Type {
			paths = append(paths, m.Path)
		}
	}
	for _, path := range paths {
		if target, err := mountcall.Resolve(path); err == nil {
			return history.SnapshotNames(ctx, target, history.SnapshotOptions{Above: true})
		}
	}
	return nil
}
