package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"

	"github.com/spf13/cobra"
)

// duOrders has the size by which each value of --sort orders the lines.
var duOrders = map[string]func(history.Space) int64{
	"live":      func(s history.Space) int64 { return s.Live },
	"history":   func(s history.Space) int64 { return s.History },
	"snapshots": func(s history.Space) int64 { return s.Snapshots },
	"total":     func(s history.Space) int64 { return s.Live + s.History },
}

// duFlags are the flags of dfs du.
type duFlags struct {
	history.DuOptions
	summarize, total, exact, asJSON bool
	order                           string
	threshold                       bytesFlag
}

func newDu(e *env) *cobra.Command {
	var f duFlags
	cmd := &cobra.Command{
		Use:   "du [PATH...]",
		Short: "Show the space of files and of their history, by directory",
		Long: `Show how much each directory stores, with everything below it. The default is the working
directory. Sizes are bytes of one replica, before compression.

  LIVE       the data of the current files, without holes
  HISTORY    replaced and deleted data and metadata that is still retained
  SNAPSHOTS  the part of HISTORY that snapshots hold
  SAVED      the part of LIVE and HISTORY that takes no space, because cold data is compressed

A deleted file counts for the directory that it was last in, and a deleted directory has a line of
its own. Data that copies, restores or hard links share counts once for each PATH, and is not history
while any current file has it. Directories that you may not list are left out, and so is the history
of files that you may not read.`,
		Example: `  dfs du -d 1 --sort history /mnt/dfs/home    # whose history fills the disk
  dfs du -s /mnt/dfs/db /mnt/dfs/logs
  dfs du -a -t 100MiB --sort history /mnt/dfs`,
		RunE: func(cmd *cobra.Command, args []string) error {
			switch given := cmd.Flags().Changed("max-depth"); {
			case f.order != "" && duOrders[f.order] == nil:
				return usageError("use live, history, snapshots or total", "cannot sort by %q", f.order)
			case given && f.Depth < 0:
				return usageError("leave it out to list all levels", "--max-depth must not be negative")
			case f.summarize && f.Depth != 0:
				return usageError("leave out one of them", "--summarize is --max-depth 0")
			case !given && !f.summarize:
				f.Depth = -1
			}
			if len(args) == 0 {
				args = []string{"."}
			}
			return e.du(cmd.Context(), args, f)
		},
	}
	flags := cmd.Flags()
	flags.IntVarP(&f.Depth, "max-depth", "d", 0, "list only this many levels below PATH (default all)")
	flags.BoolVarP(&f.summarize, "summarize", "s", false, "list only each PATH")
	flags.BoolVarP(&f.Files, "all", "a", false, "list files as well as directories")
	flags.BoolVarP(&f.total, "total", "c", false, "end with the sum of all PATHs")
	flags.StringVar(&f.order, "sort", "", "list the largest first, by live, history, snapshots or total")
	flags.VarP(&f.threshold, "threshold", "t", "omit what is smaller than this: in total, or by --sort")
	flags.BoolVarP(&f.exact, "bytes", "b", false, "print sizes in bytes")
	flags.BoolP("human-readable", "h", false, "print sizes with units, which is the default")
	flags.Bool("help", false, "help for du")
	flags.BoolVar(&f.asJSON, "json", false, "print JSON")
	orders := cobra.FixedCompletions(slices.Sorted(maps.Keys(duOrders)), cobra.ShellCompDirectiveNoFileComp)
	_ = cmd.RegisterFlagCompletionFunc("sort", orders) // the flag exists
	return cmd
}

// du measures each path. Like du(1), it prints what it can before it fails.
func (e *env) du(ctx context.Context, paths []string, f duFlags) error {
	lines := []history.Space{}
	sum := history.Space{Path: "total"}
	hidden := 0
	var last error // the earlier failures are already reported
	measured := false
	for _, path := range paths {
		var closed int
		some, err := await(ctx, e, guessNode(path), func() (some []history.Space, err error) {
			some, closed, err = measure(ctx, path, f.DuOptions)
			return some, err
		})
		if err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if last != nil {
				report(e.stderr, last)
			}
			last = err
			continue
		}
		measured = true
		top := some[len(some)-1]
		sum.Live += top.Live
		sum.History += top.History
		sum.Snapshots += top.Snapshots
		sum.Saved += top.Saved
		lines = append(lines, some...)
		hidden += closed
	}
	if !measured {
		return last
	}
	size := duOrders[cmp.Or(f.order, "total")]
	lines = slices.DeleteFunc(lines, func(s history.Space) bool { return size(s) < int64(f.threshold) })
	if f.order != "" {
		slices.SortStableFunc(lines, func(a, b history.Space) int {
			return cmp.Or(cmp.Compare(size(b), size(a)), a.Depth-b.Depth)
		})
	}
	if f.total {
		lines = append(lines, sum)
	}
	if hidden == 1 {
		e.say("1 directory that you may not list is not counted")
	} else if hidden > 1 {
		e.say("%d directories that you may not list are not counted", hidden)
	}
	if f.asJSON {
		return cmp.Or(e.printJSON(lines), last)
	}
	e.print("%s", duText(lines, f.exact))
	return last
}

// measure is history.Du with paths that start as the user has written it.
func measure(ctx context.Context, path string, opts history.DuOptions) ([]history.Space, int, error) {
	t, err := mountcall.Resolve(path)
	if err != nil {
		return nil, 0, err
	}
	all, hidden, err := history.Du(ctx, t, opts)
	for i, s := range all {
		all[i].Path = path
		if s.Depth > 0 {
			below, _ := filepath.Rel(t.Path, s.Path)
			all[i].Path = strings.TrimSuffix(path, "/") + "/" + below
		}
	}
	return all, hidden, err
}

func duText(lines []history.Space, exact bool) string {
	text := describe.Bytes
	width := len("1023.9 MiB")
	if exact {
		text = func(n int64) string { return strconv.FormatInt(n, 10) }
		width = 14
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%*s  %*s  %*s  %*s  PATH\n", width, "LIVE", width, "HISTORY", width, "SNAPSHOTS", width, "SAVED")
	for _, s := range lines {
		fmt.Fprintf(&b, "%*s  %*s  %*s  %*s  %s\n", width, text(s.Live), width, text(s.History),
			width, text(s.Snapshots), width, text(s.Saved), markDeleted(s.Path, s.Deleted))
	}
	return b.String()
}

func markDeleted(path string, deleted bool) string {
	if deleted {
		return describe.Path(path) + " (deleted)"
	}
	return describe.Path(path)
}
