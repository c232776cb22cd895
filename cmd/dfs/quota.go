package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/node"

	"github.com/spf13/cobra"
)

func newQuota(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "quota [DIR]",
		Short: "Show or change how much directories may hold",
		Long: `Show the directories that may only hold so many bytes or files, and how much they do: all of them, or those below DIR and the one
that limits it.

A file counts for the nearest directory above it that has a quota. Bytes are those of the files as they are now, without holes; history
has a budget of its own, which dfs retention shows. Names, symlinks and extended attributes may take as many bytes again.
Exceeding a limit fails with "disk quota exceeded", on every node. df shows the quota of the directory that it is given.

As on other filesystems a file cannot be renamed or linked to where it would count for another directory. mv copies it then.`,
		Example: `  dfs quota
  dfs quota set /mnt/dfs/home/ann --size 10GiB --files 100000
  dfs quota remove /mnt/dfs/home/ann`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			return needArgs("a directory")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			dir := ""
			if len(args) > 0 {
				at, err := e.quotaDir(cmd.Context(), args[0])
				if err != nil {
					return err
				}
				dir, data = at.path, at.data
			}
			all, err := e.allQuotas(cmd.Context(), data)
			if err != nil {
				return err
			}
			if all = about(dir, all); len(all) == 0 {
				e.say("no directory has a quota; see: dfs quota set --help")
				return nil
			}
			e.print("%s", quotasText(all))
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node that is asked (default: the one mounted here)")
	cmd.AddCommand(newQuotaSet(e), newQuotaRemove(e))
	return cmd
}

// allQuotas asks a node for all quotas.
func (e *env) allQuotas(ctx context.Context, data string) (all []control.Quota, err error) {
	for req, more := (control.Request{Command: control.CommandQuotas}), true; more; {
		resp, err := e.askNode(ctx, data, req)
		if err != nil {
			return nil, err
		}
		if all, more = append(all, resp.Quotas.Quotas...), resp.Quotas.More; more {
			req.Quota = all[len(all)-1].Quota
		}
	}
	return all, nil
}

// about returns the quotas of what is at or below a directory, or all if it is nothing, and the one that limits it.
func about(dir string, all []control.Quota) []control.Quota {
	below := func(path, top string) bool {
		return path == top || strings.HasPrefix(path, strings.TrimSuffix(top, "/")+"/")
	}
	limits := ""
	for _, q := range all {
		if below(dir, q.Path) && len(q.Path) > len(limits) {
			limits = q.Path
		}
	}
	return slices.DeleteFunc(all, func(q control.Quota) bool { return dir != "" && q.Path != limits && !below(q.Path, dir) })
}

func newQuotaSet(e *env) *cobra.Command {
	var size bytesFlag
	var files uint64
	var history budgetFlag
	cmd := &cobra.Command{
		Use:   "set DIR",
		Short: "Limit what a directory may hold",
		Long: `Limit how many bytes, or files of all types, a directory may hold with everything below it. What a flag does not name stays as
it is. What is there already is counted first, and stays even if it is too much.`,
		Example: `  dfs quota set /mnt/dfs/home/ann --size 10GiB --files 100000
  dfs quota set /mnt/dfs/home/ann --files 0      # as many as there is room for
  dfs quota set /mnt/dfs/db --history 50GiB`,
		Args: needArgs("a directory"),
		RunE: func(cmd *cobra.Command, args []string) error {
			given := cmd.Flags().Changed
			if !given("size") && !given("files") && !given("history") {
				return usageError("for example: "+firstExample(cmd), "dfs quota set needs --size, --files or --history")
			}
			at, err := e.quotaDir(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			q, err := e.quotaOf(cmd.Context(), at)
			if err != nil {
				return err
			}
			if given("size") {
				q.Limits.Bytes = uint64(size)
			}
			if given("files") {
				q.Limits.Files = files
			}
			if given("history") {
				q.Limits.History = uint64(history)
			}
			if q.Limits == (control.Limits{}) {
				return usageError("dfs quota remove "+hint.Quote(args[0]), "that is no limit")
			}
			if _, err := e.askNode(cmd.Context(), at.data, control.Request{Command: control.CommandLimit, Ino: at.ino, Limits: q.Limits}); err != nil {
				return err
			}
			return e.awaitCount(cmd.Context(), at)
		},
	}
	cmd.Flags().Var(&size, "size", "bytes in files, such as 10GiB; 0 for no limit")
	cmd.Flags().Uint64Var(&files, "files", 0, "files and directories, DIR included; 0 for no limit")
	cmd.Flags().Var(&history, "history", "budget for old versions: a size, unlimited, or default (4 times --size)")
	return cmd
}

func newQuotaRemove(e *env) *cobra.Command {
	return &cobra.Command{
		Use:     "remove DIR",
		Short:   "Take the limit off a directory",
		Example: "  dfs quota remove /mnt/dfs/home/ann",
		Args:    needArgs("a directory"),
		RunE: func(cmd *cobra.Command, args []string) error {
			at, err := e.quotaDir(cmd.Context(), args[0])
			if err == nil {
				_, err = e.askNode(cmd.Context(), at.data, control.Request{Command: control.CommandLimit, Ino: at.ino})
			}
			if err == nil {
				e.say("%s may hold what there is room for", args[0])
			}
			return err
		},
	}
}

func (e *env) quotaDir(ctx context.Context, dir string) (place, error) {
	at, err := e.findDir(ctx, dir)
	if err == nil && isPast(at.ino) {
		err = hint.Add(errs.New(errs.ReadOnly, "%s is in the past, which does not change", dir), "name the directory as it is now")
	}
	return at, err
}

// quotaOf returns the quota of a directory, which is empty if there is none.
func (e *env) quotaOf(ctx context.Context, at place) (control.Quota, error) {
	resp, err := e.askNode(ctx, at.data, control.Request{Command: control.CommandQuotas, Ino: at.ino})
	if err != nil || len(resp.Quotas.Quotas) == 0 {
		return control.Quota{}, err
	}
	return resp.Quotas.Quotas[0], nil
}

// awaitCount waits until everything in a directory is counted, and prints how much that is.
func (e *env) awaitCount(ctx context.Context, at place) error {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		q, err := e.quotaOf(ctx, at)
		if err != nil {
			return err
		}
		if !q.Counting {
			e.print("%s", quotasText([]control.Quota{q}))
			return nil
		}
		select {
		case <-ctx.Done():
			e.say("the limit is set; what was there before is still being counted")
			return nil
		case <-tick.C:
		}
	}
}

// quotasText is quotas for people.
func quotasText(all []control.Quota) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "BYTES\tLIMIT\tFILES\tLIMIT\tDIRECTORY")
	for _, q := range all {
		bytes, files := "-", "-"
		if q.Limits.Bytes > 0 {
			bytes = bytesText(int64(q.Limits.Bytes))
		}
		if q.Limits.Files > 0 {
			files = fmt.Sprint(q.Limits.Files)
		}
		path := q.Path
		if q.Counting {
			path += " (still being counted)"
		}
		if q.Metadata > q.MetadataLimit/2 {
			path += fmt.Sprintf(" (metadata: %s of %s)", bytesText(int64(q.Metadata)), bytesText(int64(q.MetadataLimit)))
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\n", bytesText(int64(q.Used.Bytes)), bytes, q.Used.Files, files, path)
	}
	w.Flush()
	return b.String()
}

// bytesFlag is a flag such as 10GiB.
type bytesFlag node.Size

// Set reads it.
func (b *bytesFlag) Set(text string) error { return (*node.Size)(b).UnmarshalText([]byte(text)) }

// String prints it; none is nothing, so that the help does not call it the default.
func (b *bytesFlag) String() string {
	if *b == 0 {
		return ""
	}
	return node.Size(*b).String()
}

// Type names it in the help.
func (b *bytesFlag) Type() string { return "size" }
