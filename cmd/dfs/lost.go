package main

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"dfs/fusefs"
	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"github.com/spf13/cobra"
)

func newLost(e *env) *cobra.Command {
	var null bool
	cmd := &cobra.Command{
		Use:   "lost [PATH]",
		Short: "List the files whose contents are lost",
		Long: `List the files at or below PATH whose contents were given up with their last replica. PATH is the
current directory by default, and may be in history.

Such a file keeps its name, owner and permissions. It shows a size of 1 byte and the year 1970,
and opening it for reading fails with "Input/output error". Delete it, or overwrite it from a backup.

The exit code is 1 if a directory or a file could not be checked.`,
		Example: `  dfs lost /mnt/dfs
  dfs lost --null /mnt/dfs | xargs -0 rm`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			top := append(args, ".")[0]
			_, err := await(ctx, e, guessNode(top), func() (any, error) { return nil, checkKnown(ctx, top) })
			if err == nil { // a long walk is no sign of an outage
				_, err = abandon(ctx, func() (any, error) { return nil, e.lost(ctx, top, null) })
			}
			return err
		},
	}
	cmd.Flags().BoolVarP(&null, "null", "0", false, "end each path with a NUL byte, and do not quote it")
	return cmd
}

// checkKnown fails unless a path is in a mount, and at a moment whose names are known.
func checkKnown(ctx context.Context, path string) error {
	t, err := mountcall.Resolve(path)
	if err == nil && t.Time != "" {
		if _, err := mountcall.ResolveTime(ctx, t, t.Time); errs.KindOf(err) == errs.IO {
			return err
		}
	}
	return err
}

func (e *env) lost(ctx context.Context, top string, null bool) (failure error) {
	if info, err := os.Stat(top); err == nil && info.IsDir() && !os.IsPathSeparator(top[len(top)-1]) {
		top += "/" // follows a symbolic link
	}
	err := filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		lost := false
		if err == nil && entry.Type().IsRegular() {
			lost, err = isLost(path, entry)
		}
		switch {
		case errors.Is(err, fs.ErrNotExist) && path != top: // it was removed meanwhile
		case err != nil:
			e.say("%v", err)
			failure = hint.Add(errs.New(errs.IO, "the list is incomplete"), "run dfs lost as root, with all groups up")
		case lost && null:
			e.print("%s\x00", path)
		case lost:
			e.print("%s\n", describe.Path(path))
		}
		return ctx.Err()
	})
	return cmp.Or(err, failure)
}

// isLost reports whether a regular file is lost. It opens only files that have the size of one.
func isLost(path string, entry fs.DirEntry) (bool, error) {
	info, err := entry.Info()
	if err != nil || info.Size() != fusefs.LostSize || info.Sys().(*syscall.Stat_t).Blocks != 0 {
		return false, err
	}
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err == nil {
		return false, f.Close()
	}
	if errors.Is(err, syscall.EIO) {
		return true, nil
	}
	return false, err
}
