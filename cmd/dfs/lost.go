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

type lostFlags struct{ null, partlyLost, allRanges bool }

func newLost(e *env) *cobra.Command {
	var f lostFlags
	cmd := &cobra.Command{
		Use:   "lost [PATH]",
		Short: "List the files whose contents are lost",
		Long: `List the files at or below PATH whose contents were given up with their last replica. PATH is the
current directory by default, and may be in history.

Such a file keeps its name, owner and permissions. It shows a size of 1 byte and the year 1970,
and opening it for reading fails with "Input/output error". Delete it, or overwrite it from a backup.

A large file may have lost only the parts that one group stored. The lost ranges then follow its
path, as offsets of their first and last bytes. Reading those bytes fails with "Input/output error",
and the other bytes are intact. Overwriting a range repairs it. --null leaves such files out unless
you add --partly-lost, so that a script does not delete what remains of them.

The exit code is 1 if a directory or a file could not be checked.`,
		Example: `  dfs lost /mnt/dfs
  dfs lost --null /mnt/dfs | xargs -0 rm`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			top := append(args, ".")[0]
			_, err := await(ctx, e, guessNode(top), func() (any, error) { return nil, checkKnown(ctx, top) })
			if err == nil { // a long walk is no sign of an outage
				_, err = abandon(ctx, func() (any, error) { return nil, e.lost(ctx, top, f) })
			}
			return err
		},
	}
	cmd.Flags().BoolVarP(&f.null, "null", "0", false, "end each path with a NUL byte, do not quote it, and list no ranges")
	cmd.Flags().BoolVar(&f.partlyLost, "partly-lost", false, "with --null, also list the files that have lost only ranges")
	cmd.Flags().BoolVar(&f.allRanges, "all-ranges", false, "list every lost range of a file, and not only the first ones")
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

func (e *env) lost(ctx context.Context, top string, f lostFlags) (failure error) {
	if info, err := os.Stat(top); err == nil && info.IsDir() && !os.IsPathSeparator(top[len(top)-1]) {
		top += "/" // follows a symbolic link
	}
	leftOut := 0
	err := filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		lost := false
		var ranges []mountcall.Range
		if err == nil && entry.Type().IsRegular() {
			lost, ranges, err = findLoss(path, entry)
		}
		switch {
		case errors.Is(err, fs.ErrNotExist) && path != top: // it was removed meanwhile
		case err != nil:
			e.say("%v", err)
			failure = hint.Add(errs.New(errs.IO, "the list is incomplete"), "run dfs lost as root, with all groups up")
		case len(ranges) > 0 && f.null && !f.partlyLost:
			leftOut++
		case lost && f.null:
			e.print("%s\x00", path)
		case lost:
			e.print("%s\n", describe.Path(path))
			e.printRanges(ranges, f.allRanges)
		}
		return ctx.Err()
	})
	if leftOut > 0 {
		e.say("left out %s with only some lost ranges; see --partly-lost", describe.Count(leftOut, "file"))
	}
	return cmp.Or(err, failure)
}

// shownRanges is the number of lost ranges of a file that dfs lost lists by default. The loss of a group
// leaves a large file with a gap every few MiB.
const shownRanges = 10

func (e *env) printRanges(ranges []mountcall.Range, all bool) {
	var total int64
	for i, r := range ranges {
		total += r.Len
		if all || i < shownRanges {
			e.print("    bytes %d-%d\n", r.Off, r.Off+r.Len-1)
		}
	}
	if !all && len(ranges) > shownRanges {
		e.print("    ... %d ranges and %s in all; see --all-ranges\n", len(ranges), describe.Bytes(total))
	}
}

// findLoss reports whether a regular file has lost any contents. ranges is nil if it has lost them all.
// findLoss opens only the files that have data, or the size of a lost file.
func findLoss(path string, entry fs.DirEntry) (lost bool, ranges []mountcall.Range, _ error) {
	info, err := entry.Info()
	if err != nil {
		return false, nil, err
	}
	hasData := info.Sys().(*syscall.Stat_t).Blocks != 0
	if !hasData && info.Size() != fusefs.LostSize {
		return false, nil, nil
	}
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if !hasData && errors.Is(err, syscall.EIO) {
		return true, nil, nil
	}
	if err != nil {
		return false, nil, err
	}
	defer f.Close()
	ranges, err = mountcall.LostRanges(f)
	switch {
	case !errors.Is(err, syscall.ENOTTY):
		return len(ranges) > 0, ranges, err
	case isInDFS(path):
		return false, nil, errs.New(errs.NotSupported,
			"%s: the mount is too old to list lost ranges; upgrade it, or use another mount", describe.Path(path))
	}
	return false, nil, nil // another filesystem is mounted below PATH
}

func isInDFS(path string) bool {
	_, err := mountcall.Resolve(path)
	return err == nil
}
