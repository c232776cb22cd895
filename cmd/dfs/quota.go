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
	"dfs/internal/node/config"

	"github.com/spf13/cobra"
)

func newQuota(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "quota [DIR]",
		Short: "Show or change directory quotas",
		Long: `Show the limits and usage of all quotas, or of those at, below and directly above DIR.

A file is charged to the nearest ancestor with a quota. Bytes are current file sizes without holes;
history has its own budget, which dfs retention shows. Names, symlinks and extended attributes may
take as many bytes again. Exceeding a limit fails with "disk quota exceeded" on every node. df shows
the quota of the directory that it is given.

Files cannot be renamed or linked across quota boundaries; mv copies them instead.`,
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
			if all = relevantQuotas(dir, all); len(all) == 0 {
				e.say("no directory has a quota; see: dfs quota set --help")
				return nil
			}
			e.print("%s", quotasText(all))
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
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
		all, more = append(all, resp.Quotas.Quotas...), resp.Quotas.More
		if more {
			req.Quota = all[len(all)-1].Quota
		}
	}
	return all, nil
}

// relevantQuotas returns the quotas at or below dir and the one that applies to dir. An empty dir
// selects all.
func relevantQuotas(dir string, all []control.Quota) []control.Quota {
	below := func(path, top string) bool {
		return path == top || strings.HasPrefix(path, strings.TrimSuffix(top, "/")+"/")
	}
	limits := ""
	for _, q := range all {
		if below(dir, q.Path) && len(q.Path) > len(limits) {
			limits = q.Path
		}
	}
	return slices.DeleteFunc(all, func(q control.Quota) bool {
		return dir != "" && q.Path != limits && !below(q.Path, dir)
	})
}

func newQuotaSet(e *env) *cobra.Command {
	var size bytesFlag
	var files uint64
	var history budgetFlag
	cmd := &cobra.Command{
		Use:   "set DIR",
		Short: "Set the quota of a directory",
		Long: `Limit the bytes or the number of files in a directory tree. Limits that are not given stay
unchanged. Existing files are counted, and are kept even if they exceed the limit.`,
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
			if _, err := e.askNode(cmd.Context(), at.data, control.Request{
				Command: control.CommandLimit, Ino: at.ino, Limits: q.Limits,
			}); err != nil {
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
		Short:   "Remove the quota of a directory",
		Example: "  dfs quota remove /mnt/dfs/home/ann",
		Args:    needArgs("a directory"),
		RunE: func(cmd *cobra.Command, args []string) error {
			at, err := e.quotaDir(cmd.Context(), args[0])
			if err == nil {
				_, err = e.askNode(cmd.Context(), at.data, control.Request{Command: control.CommandLimit, Ino: at.ino})
			}
			if err == nil {
				e.say("removed the quota of %s", args[0])
			}
			return err
		},
	}
}

func (e *env) quotaDir(ctx context.Context, dir string) (mountDir, error) {
	at, err := e.findDir(ctx, dir)
	if err == nil && isHistorical(at.ino) {
		err = hint.Add(errs.New(errs.ReadOnly, "%s is a read-only historical path", dir),
			"name the directory as it is now")
	}
	return at, err
}

// quotaOf returns the quota of a directory, which is empty if there is none.
func (e *env) quotaOf(ctx context.Context, at mountDir) (control.Quota, error) {
	resp, err := e.askNode(ctx, at.data, control.Request{Command: control.CommandQuotas, Ino: at.ino})
	if err != nil || len(resp.Quotas.Quotas) == 0 {
		return control.Quota{}, err
	}
	return resp.Quotas.Quotas[0], nil
}

// awaitCount waits until the existing files are charged to the quota, then prints its usage.
func (e *env) awaitCount(ctx context.Context, at mountDir) error {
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
			e.say("the limit is set; existing files are still being counted")
			return nil
		case <-tick.C:
		}
	}
}

// quotasText formats quotas as a table.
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
			path += fmt.Sprintf(" (metadata: %s of %s)", bytesText(int64(q.Metadata)),
				bytesText(int64(q.MetadataLimit)))
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\n", bytesText(int64(q.Used.Bytes)), bytes, q.Used.Files, files, path)
	}
	w.Flush()
	return b.String()
}

// bytesFlag is a flag such as 10GiB.
type bytesFlag config.Size

// Set implements pflag.Value.
func (b *bytesFlag) Set(text string) error { return (*config.Size)(b).UnmarshalText([]byte(text)) }

// String implements pflag.Value. Zero is empty, so the help shows no default.
func (b *bytesFlag) String() string {
	if *b == 0 {
		return ""
	}
	return config.Size(*b).String()
}

// Type implements pflag.Value.
func (b *bytesFlag) Type() string { return "size" }
