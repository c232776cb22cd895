package main

import (
	"context"
	"path/filepath"
	"slices"

	"dfs/internal/api/mountcall"
	"dfs/internal/client/dial"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"

	"github.com/spf13/cobra"
)

// dirOrMount resolves the directory in args or, if there is none, the mount that contains the working
// directory, or else the only one on this machine.
func (e *env) dirOrMount(ctx context.Context, args []string) (mountcall.Target, error) {
	if len(args) > 0 {
		return await(ctx, e, guessNode(args[0]), func() (mountcall.Target, error) { return mountcall.ResolveDir(args[0]) })
	}
	if guessNode(".") != "" {
		t, err := e.dirOrMount(ctx, []string{"."})
		return mountcall.Target{Mount: t.Mount, Path: "."}, err
	}
	mounts, err := mountpoint.List()
	if err != nil {
		return mountcall.Target{}, err
	}
	mounts = slices.DeleteFunc(mounts, func(m mountpoint.Mount) bool { return m.Type != mountpoint.Type })
	isClient := func(m mountpoint.Mount) bool { return dial.IsEnrolled(m.Source) }
	if nodes := slices.DeleteFunc(slices.Clone(mounts), isClient); len(nodes) > 0 {
		mounts = nodes
	}
	if len(mounts) == 0 {
		return mountcall.Target{}, hint.Add(errNotMounted{}, "mount one with dfs up MOUNT or dfs mount")
	}
	if slices.ContainsFunc(mounts, func(m mountpoint.Mount) bool { return m.Source != mounts[0].Source }) {
		return mountcall.Target{}, usageError("cd to one, or name it: "+hint.Quote(mounts[0].Path),
			"there are %d dfs mounts here: which one is meant?", len(mounts))
	}
	return e.dirOrMount(ctx, []string{mounts[0].Path})
}

// placeIn returns the absolute form of the path of a quota or a rule.
func placeIn(m mountcall.Mount, path string) string {
	if path == ".." { // it need not be the parent, and is not in this mount
		return m.Dir + "/.."
	}
	return filepath.Join(m.Dir, path)
}

// optionalArgs accepts up to one argument for each name.
func optionalArgs(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		return needArgs(names[:min(len(names), len(args))]...)(cmd, args)
	}
}

// completeOneDir completes a single argument with directories.
func completeOneDir(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return nil, cobra.ShellCompDirectiveFilterDirs
}
